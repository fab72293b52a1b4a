//! Runs the example `first` as three processes.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use test_support::{TIMEOUT, free_ports};

/// A process of the example, which is killed when this value is dropped.
struct ExampleProcess {
    process: Child,
    output_lines: Receiver<String>,
}

impl Drop for ExampleProcess {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl ExampleProcess {
    fn start(program: &Path, id: u32, base_port: u16, folder: &Path) -> Self {
        let mut command = Command::new(program);
        command
            .args([id.to_string(), base_port.to_string()])
            .current_dir(folder);
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (line, output_lines) = channel();
        std::thread::spawn(move || {
            for read in output.lines() {
                let Ok(read) = read else { return };
                if line.send(read).is_err() {
                    return;
                }
            }
        });
        Self {
            process,
            output_lines,
        }
    }

    /// Returns the next `count` output lines that report a delivered command.
    fn read_deliveries(&self, count: usize) -> Vec<String> {
        let mut delivered = Vec::new();
        while delivered.len() < count {
            let line = self
                .output_lines
                .recv_timeout(TIMEOUT)
                .expect("another line within a minute");
            if !line.starts_with("committed at") {
                delivered.push(line);
            }
        }
        delivered
    }
}

/// Returns the path of the example's executable, which Cargo builds together with the tests.
fn example_path() -> PathBuf {
    let folder = test_support::programs_dir();
    let program = folder.join(format!("examples/first{}", std::env::consts::EXE_SUFFIX));
    assert!(
        program.exists(),
        "the example is not built: run `cargo build -p raft-actor --example first`"
    );
    program
}

#[test]
fn three_example_processes_deliver_the_same_commands() {
    let base_port = free_ports(3).unwrap()[0] - 1;
    let program = example_path();
    let folder = tempfile::tempdir().unwrap();
    let start =
        || [1, 2, 3].map(|id| ExampleProcess::start(&program, id, base_port, folder.path()));
    let texts = |lines: &[String]| {
        let text = |line: &String| line.split_once(' ').unwrap().1.to_owned();
        let mut texts: Vec<_> = lines.iter().map(text).collect();
        texts.sort();
        texts
    };
    let hellos = ["hello from 1", "hello from 2", "hello from 3"];

    let nodes = start();
    let first = nodes.each_ref().map(|node| node.read_deliveries(3));
    assert_eq!(first[0], first[1]);
    assert_eq!(first[0], first[2]);
    assert_eq!(texts(&first[0]), hellos);
    // After a kill and a restart, each process delivers the same commands again, and then the new ones.
    drop(nodes);
    let nodes = start();
    let second = nodes.each_ref().map(|node| node.read_deliveries(6));
    assert_eq!(second[0], second[1]);
    assert_eq!(second[0], second[2]);
    assert_eq!(second[0][..3], first[0]);
    assert_eq!(texts(&second[0][3..]), hellos);
}

#[test]
fn the_reference_and_the_crates_readme_begin_with_the_example_of_the_readme() {
    let read =
        |path| std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let first_block = |text: String| {
        text.lines()
            .map(|line| line.trim_start_matches("//!").trim().to_owned())
            .skip_while(|line| !line.ends_with("no_run"))
            .skip(1)
            .take_while(|line| line != "```")
            .collect::<Vec<_>>()
    };
    let example = first_block(read("../README.md"));
    assert!(example.contains(&"struct Printer;".to_owned()));
    assert_eq!(first_block(read("src/lib.rs")), example);
    assert_eq!(first_block(read("README.md")), example);
}
