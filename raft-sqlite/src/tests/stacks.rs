//! SQLite's large stacks. Each test changes or measures a whole process.

use std::{fs, process, thread};

use test_support::process::{assert_passes, child_command, child_command_in, is_child};
use test_support::wait_until;

use super::Barrier;
use super::replica::{Command, Replica};
use crate::pool::MAX_READS;

#[test]
fn a_read_can_exit_the_process() {
    if !is_child() {
        assert_eq!(child_command().output().unwrap().status.code(), Some(3));
        return;
    }

    let replica = Replica::new();
    let exit = |_: &_| -> Result<(), _> {
        // The exit runs no destructors.
        fs::remove_dir_all(replica.folder.path()).unwrap();
        process::exit(3)
    };
    replica.machine.reader().read(exit).unwrap();
}

fn data_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmData:"))
        .unwrap();
    line.trim_suffix("kB").trim().parse::<u64>().unwrap() >> 10
}

#[test]
fn idle_threads_keep_no_stack() {
    if !is_child() {
        return assert_passes(&mut child_command());
    }

    let replica = Replica::new();
    let all_reading = Barrier::new(MAX_READS);
    let measured = Barrier::new(MAX_READS + 1);
    thread::scope(|scope| {
        for _ in 0..MAX_READS {
            let reader = replica.machine.reader();
            let all_reading = &all_reading;
            let measured = &measured;
            scope.spawn(move || {
                let wait = |_: &_| {
                    all_reading.wait();
                    Ok(())
                };
                reader.read(wait).unwrap();
                measured.wait();
                measured.wait();
            });
        }

        measured.wait();
        wait_until("the release of the stacks", || data_mib() < 200);
        measured.wait();
    });
}

#[test]
fn a_long_pattern_works_if_a_large_stack_is_not_allowed() {
    if !is_child() {
        let limited = ["sh", "-c", r#"ulimit -d 250000 && exec "$0" "$@""#];
        return assert_passes(&mut child_command_in(&limited));
    }

    let sql =
        "SELECT printf('%.*c', 25000, 'a') LIKE replace(printf('%.*c', 24999, 'x'), 'x', '%a')";
    let mut replica = Replica::new();
    replica.apply(1, &[Command::sql(sql)])[0].as_ref().unwrap();
    assert_eq!(replica.query(sql).unwrap(), "1");
}
