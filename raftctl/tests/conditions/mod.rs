//! Puts a cluster into each condition, and finds the same words in the JSON, in raftctl and on the dashboard.

mod cluster;
mod databases;
mod peers;
mod state;
mod views;

use std::fs;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use raft_actor::{MemoryDisk, Position, SnapshotPolicy};
use test_support::write_private;

use self::cluster::Scenario;
use self::views::eventually;
pub(crate) use self::views::expect_condition;
use crate::common::told;

const SECRET: &str = "9f2c41d07be35a86c1f4e0d29b7a6358";
const OTHER_SECRET: &str = "04be7719a3c25df8e6019c4b72ad83f5";

/// Waits until the status of the nodes `urls` contains `text`. Returns the status.
#[track_caller]
fn wait_for_status(urls: &str, text: &str) -> String {
    eventually(|| {
        let (_, status, _) = told(&["--node", urls, "status"]);
        if status.contains(text) {
            Ok(status)
        } else {
            Err(format!("{text:?} is missing in:\n{status}"))
        }
    })
}

#[test]
fn one_url_shows_the_warning_of_another_node_which_changes_the_exit_code_only_on_request() {
    let cluster = Scenario::start();
    let exit_code =
        |flags: &[&str]| told(&[&["--node", cluster.url(2), "status"], flags].concat()).0;
    let expect_code = |flags: &[&str], code| {
        eventually(|| {
            (exit_code(flags) == code)
                .then_some(())
                .ok_or(format!("{flags:?}"))
        });
    };
    cluster.expect("healthy", "healthy");
    expect_code(&["--fail-on=wait"], 0);

    let saved = cluster.data_dir(3).join("set-aside/entry-1");
    fs::create_dir_all(saved).unwrap();
    let (_, status) = cluster.expect("healthy", "healthy, 1 warning");
    assert!(
        status.contains(" Node 3 has a warning.\nWarning from node 3: "),
        "{status}"
    );

    expect_code(&[], 0);
    expect_code(&["--fail-on=today"], 0);
    assert_eq!(exit_code(&["--fail-on=wait"]), 3);
}

#[test]
fn a_stopped_node_is_unreachable_and_its_last_warnings_are_dropped() {
    let mut cluster = Scenario::start();
    let saved = cluster.data_dir(3).join("set-aside/entry-1");
    fs::create_dir_all(saved).unwrap();
    wait_for_status(cluster.url(2), "Warning from node 3");

    cluster.stop(3);
    cluster.expect("unreachable", "unreachable for ");
    let status = wait_for_status(cluster.url(2), " s: start it again, and read its log");
    assert!(!status.contains("arning"), "{status}");
}

#[test]
fn another_secret_is_named_and_nothing_advises_a_recovery() {
    let mut cluster = Scenario::start_with(|config, _| config.cluster_secret(SECRET));
    cluster.restart(3, |config| config.cluster_secret(OTHER_SECRET));
    let (code, _) = cluster.expect("other_secret", "another secret");
    assert!(code >= 3);

    let [ours, theirs] = [SECRET, OTHER_SECRET].map(|secret| {
        let secret = raft_net::ClusterSecret::Text(secret.to_owned());
        secret.fingerprints().unwrap().concat()
    });
    wait_for_status(&cluster.urls(), &format!("{ours} on nodes 1 and 2"));
    wait_for_status(&cluster.urls(), &format!("{theirs} on node 3"));

    let status = wait_for_status(
        &cluster.urls(),
        "Node 1 is running, so keep all data folders",
    );
    assert!(status.contains("\nNode 3 reports: no leader"), "{status}");
    assert!(!status.contains("recover"), "{status}");
}

#[test]
fn a_certificate_from_another_ca_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let [ours, theirs] = ["ours", "theirs"].map(|name| {
        let ca = format!("{}/{name}", folder.path().display());
        assert_eq!(told(&["cert", "ca", "--out", &ca]).0, 0);
        for node in ["node-1", "node-2", "node-3"] {
            assert_eq!(
                told(&["cert", "node", "--ca", &ca, "--name", node, "--out", &ca]).0,
                0
            );
        }
        ca
    });
    let with_files = |config: raft_actor::Config, ca: &str, id: u64| {
        let [certificate, key] = ["pem", "key"].map(|kind| format!("{ca}/node-{id}.{kind}"));
        config.tls(format!("{ca}/ca.pem"), certificate, key)
    };

    let mut cluster = Scenario::start_with(move |config, id| with_files(config, &ours, id));
    cluster.restart(3, |config| with_files(config, &theirs, 3));
    let (_, status) = cluster.expect("certificate_refused", "certificate refused");
    let cause = "the certificate of node 3 was issued by a CA that is not trusted";
    assert!(status.contains(cause), "{status}");

    let status = wait_for_status(
        cluster.url(3),
        "Node 1 is running, so keep all data folders",
    );
    assert!(!status.contains("recover"), "{status}");
}

#[test]
fn an_apply_that_hangs_is_named_with_its_entry() {
    let cluster = Scenario::start();
    cluster.faults(3).hangs.store(true, SeqCst);
    let index = cluster.apply("hangs");
    cluster.apply("waits");
    wait_for_status(
        cluster.url(2),
        &format!("`apply` has been stuck at entry {index} for "),
    );
    let (code, status) = cluster.expect("stuck", &format!("stuck at entry {index}"));
    assert!(
        code >= 3 && status.contains("(StateMachineStuck, urgency: now)"),
        "{status}"
    );

    cluster.faults(3).hangs.store(false, SeqCst);
    let status = wait_for_status(cluster.url(2), "are needed.\n\n");
    assert!(!status.contains("stuck"), "{status}");
}

#[test]
fn a_read_that_hangs_is_not_blamed_on_a_command() {
    let cluster = Scenario::start();
    let (_release, released) = std::sync::mpsc::channel::<()>();
    let node = cluster.raft(3).clone();
    let read = async move { node.read(move |_: &cluster::Machine| released.recv()).await };
    cluster.runtime.spawn(read);

    cluster.expect("stuck", "stuck for ");
}

#[test]
fn a_stuck_subscriber_is_named_with_its_cursor_and_a_slow_one_is_not() {
    let cluster = Scenario::start();
    for _ in 0..100 {
        cluster.apply("one batch");
    }

    let raft = cluster.raft(1);
    let subscribe = raft.updates(Position::Cursor("slow".to_owned()));
    let mut updates = cluster.runtime.block_on(subscribe).unwrap();
    cluster.runtime.spawn(async move {
        while updates.recv().await.is_ok() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });

    let raft = cluster.raft(3);
    let subscribe = raft.updates(Position::Cursor("mailer".to_owned()));
    let _never_read = cluster.runtime.block_on(subscribe).unwrap();

    let (_, status) = cluster.expect("healthy", "healthy, 1 warning");
    assert!(
        status.contains("the cursor \"mailer\" has been stuck at entry "),
        "{status}"
    );
    assert!(!status.contains("\"slow\""), "{status}");
}

#[test]
fn a_slow_node_is_catching_up() {
    let cluster = Scenario::start();
    cluster.faults(3).delay_ms.store(1000, SeqCst);
    for _ in 0..100 {
        cluster.apply("slow");
    }
    cluster.expect("catching_up", "catching up");
}

#[test]
fn a_disk_that_hangs_is_named() {
    let disks = [(); 3].map(|()| MemoryDisk::new());
    let disk = disks[2].clone();
    let cluster =
        Scenario::start_with(move |config, id| config.memory(disks[id as usize - 1].clone()));

    disk.hold();
    cluster.apply("not synced");
    cluster.expect("no_progress", "disk stuck for ");
    disk.release();
}

#[test]
fn a_snapshot_shows_its_progress_and_its_restore_causes_no_warning() {
    const RATE: u64 = 128 << 10;
    let mut cluster = Scenario::start_with(|config, _| {
        let policy = SnapshotPolicy {
            margin_entries: 0,
            ..SnapshotPolicy::default()
        };
        config
            .max_snapshot_bytes_per_second(RATE)
            .snapshots(policy)
            .keep_log(Duration::ZERO)
    });
    cluster.stop(3);

    // The leader keeps entries for a follower that has answered recently.
    eventually(|| {
        let members = cluster.runtime.block_on(cluster.raft(1).members());
        let members = members.map_err(|it| it.to_string())?.members;
        let is_offline = members[2].progress.as_ref().is_some_and(|it| !it.active);
        is_offline.then_some(()).ok_or(format!("{members:?}"))
    });
    for _ in 0..20 {
        cluster.apply("x".repeat(RATE as usize));
    }
    for id in [1, 2] {
        cluster.wait_until_applied(id);
        assert_eq!(told(&["--node", cluster.url(id), "snapshot"]).0, 0);
    }

    cluster.restart(3, |config| config);
    cluster.faults(3).hangs.store(true, SeqCst);
    cluster.expect("snapshot", "snapshot ");
    cluster.expect("snapshot", "restoring a snapshot");

    let status = eventually(|| {
        let status = wait_for_status(cluster.url(2), "has been restoring a snapshot for ");
        let (_, rest) = status.split_once("a snapshot for ").unwrap();
        let seconds: u64 = rest.split(' ').next().unwrap().parse().unwrap();
        if seconds > 11 {
            Ok(status)
        } else {
            Err(status)
        }
    });
    assert!(!status.contains("Warning"), "{status}");
}

#[test]
fn a_node_with_other_responses_is_outvoted() {
    let mut cluster = Scenario::start();
    cluster.faults(3).response.store(7, SeqCst);
    cluster.apply("differs");
    cluster.expect("unreachable", "stopped, outvoted");

    cluster.restart(3, |config| config);
    cluster.expect("outvoted", "outvoted");
}

#[test]
fn a_node_with_another_state_differs() {
    let cluster = Scenario::start();
    cluster.faults(3).hidden_state.store(7, SeqCst);
    told(&["--node", cluster.url(1), "compare"]);
    cluster.expect("in_minority", "differs");
}

#[test]
fn a_program_that_is_too_old_is_named() {
    let mut cluster = Scenario::start();
    wait_for_status(cluster.url(3), "Version in use: machine 1");

    cluster.stop(3);
    cluster.faults(3).version.store(0, SeqCst);
    cluster.restart(3, |config| config);
    cluster.expect("program_too_old", "program too old");
}

#[test]
fn waiting_for_a_secret_tells_each_step_of_a_replacement_from_the_one_before() {
    let folder = tempfile::tempdir().unwrap();
    let base = folder.path().to_owned();
    let file = move |id: u64| format!("{}/{id}.secret", base.display());
    for id in 1..=3 {
        write_private(file(id), SECRET);
    }
    let file_of_node = file.clone();
    let cluster =
        Scenario::start_with(move |config, id| config.cluster_secret_file(file_of_node(id)));
    let wait = |timeout| {
        told(&[
            "--node",
            cluster.url(1),
            "secret",
            "--wait-for",
            &file(1),
            "--timeout",
            timeout,
        ])
    };

    for secrets in [
        &[SECRET, OTHER_SECRET][..],
        &[OTHER_SECRET, SECRET],
        &[OTHER_SECRET],
    ] {
        for id in [1, 2] {
            write_private(file(id), secrets.join("\n"));
        }
        wait_for_status(cluster.url(1), "on nodes 1 and 2");
        let (code, _, error) = wait("0s");
        assert!(code == 1 && error.contains(" on node 3"), "{error}");

        write_private(file(3), secrets.join("\n"));
        let (code, output, error) = wait("50s");
        assert!(
            code == 0 && output.ends_with(" on all nodes\n"),
            "{output}{error}"
        );
    }
}
