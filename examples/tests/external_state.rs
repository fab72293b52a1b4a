//! Three processes of `shared_state` and `actor_state`, which keep their state outside the library.

use std::collections::HashMap;
use std::fs::{self, File};

use processes::{Capture, Process, Signal};
use serde_json::Value;
use tempfile::TempDir;
use test_support::{TIMEOUT, free_ports, http, wait_until};

use crate::patient_command;

const VISITS_PER_ROUND: u64 = 20;

struct Cluster {
    program: &'static str,
    processes: Vec<Process>,
    addresses: Vec<String>,
    http_ports: Vec<u16>,
    /// The number of visits of each node's page.
    count: u64,
    folder: TempDir,
}

impl Cluster {
    fn start(program: &'static str) -> Self {
        let ports = free_ports(3).unwrap();
        let mut cluster = Self {
            program,
            processes: Vec::new(),
            addresses: ports
                .iter()
                .map(|port| format!("127.0.0.1:{port}"))
                .collect(),
            http_ports: free_ports(3).unwrap(),
            count: 0,
            folder: TempDir::new().unwrap(),
        };
        cluster.restart_all();
        cluster
    }

    fn spawn(&self, node: usize) -> Process {
        let mut command = patient_command(self.program);
        command
            .current_dir(&self.folder)
            .args(["--at", &self.addresses[node]])
            .args(["--cluster-start", &self.addresses.join(",")])
            .arg(format!("--http=127.0.0.1:{}", self.http_ports[node]))
            .arg(format!("--data={node}"))
            .args([
                "--snapshot-every-entries=15",
                "--snapshot-margin-entries=0",
                "--keep-log=0s",
            ]);
        Process::start("a node", command, Capture::in_memory().ok()).unwrap()
    }

    /// Kills all nodes, and starts them.
    fn restart_all(&mut self) {
        self.processes.clear();
        self.processes = (0..3).map(|node| self.spawn(node)).collect();
    }

    fn stop(&self, node: usize) {
        let process = &self.processes[node];
        process.signal(Signal::TERM);
        let status = process.wait(TIMEOUT).unwrap();
        assert!(status.success(), "{}", process.read_log());
    }

    /// Visits one page through each node at the same time. Each answer must have the exact count.
    fn visit(&mut self) {
        for (process, port) in self.processes.iter().zip(&self.http_ports) {
            wait_until("readiness", || {
                assert_eq!(process.exit_status(), None, "{}", process.read_log());
                http::get(*port, "/readyz").is_ok()
            });
        }

        let counts = self.count + 1..=self.count + VISITS_PER_ROUND;
        std::thread::scope(|scope| {
            for &port in &self.http_ports {
                let counts = counts.clone();
                scope.spawn(move || {
                    for count in counts {
                        let response = http::send(port, "POST /visits", &[], port.to_string());
                        assert_eq!(
                            response.unwrap().text().unwrap(),
                            format!("visits: {count}\n")
                        );
                    }
                });
            }
        });
        self.count += VISITS_PER_ROUND;
    }

    /// Returns the count of each page in the folder of `node`.
    fn extract(&self, node: usize) -> Vec<Value> {
        let file = self.folder.path().join(format!("{node}.state"));
        let mut command = processes::command(self.program);
        command
            .current_dir(&self.folder)
            .arg(format!("--from={node}"))
            .arg("--extract")
            .arg(&file);
        let output = processes::run("the extraction", command, TIMEOUT).unwrap();
        assert!(output.status.success(), "{}", output.stderr);

        let pages: HashMap<String, Value> =
            raft_actor::read_snapshot(&mut File::open(file).unwrap()).unwrap();
        pages.values().map(|page| page["count"].clone()).collect()
    }
}

fn check_counts(program: &'static str) {
    let mut cluster = Cluster::start(program);
    cluster.visit();

    for node in 0..3 {
        cluster.stop(node);
        cluster.processes[node] = cluster.spawn(node);
        cluster.visit();
    }

    cluster.restart_all();
    cluster.visit();

    cluster.stop(0);
    fs::remove_dir_all(cluster.folder.path().join("0")).unwrap();
    cluster.processes[0] = cluster.spawn(0);
    cluster.visit();
    let log = cluster.processes[0].read_log();
    assert!(log.contains("restored a snapshot"), "{log}");

    // After its own read, the node has the writes of the other nodes too.
    http::send(cluster.http_ports[0], "POST /visits", &[], "last").unwrap();
    cluster.stop(0);
    let mut counts = cluster.extract(0);
    counts.sort_by_key(Value::as_u64);
    assert_eq!(counts, [1, cluster.count, cluster.count, cluster.count]);
}

#[test]
fn a_state_behind_a_lock_survives_restarts_and_a_lost_folder() {
    check_counts(env!("CARGO_BIN_EXE_shared_state"));
}

#[test]
fn a_state_in_an_actor_survives_restarts_and_a_lost_folder() {
    check_counts(env!("CARGO_BIN_EXE_actor_state"));
}
