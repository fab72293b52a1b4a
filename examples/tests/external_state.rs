//! Three processes of `shared_state` and `actor_state`, which keep their state outside the library.

use std::collections::HashMap;
use std::fs::{self, File};

use processes::{Cluster, Node};
use serde_json::Value;
use test_support::{TIMEOUT, http};

const VISITS_PER_ROUND: u64 = 20;
const FLAGS: [&str; 3] = [
    "--snapshot-every-entries=15",
    "--snapshot-margin-entries=0",
    "--keep-log=0s",
];

/// Visits one page through each node at the same time. Each answer must have the exact count. `count` is the number of
/// visits that each page has had.
fn visit(cluster: &Cluster, count: &mut u64) {
    cluster.wait_until_ready().unwrap();

    let counts = *count + 1..=*count + VISITS_PER_ROUND;
    std::thread::scope(|scope| {
        for port in cluster.http_ports() {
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
    *count += VISITS_PER_ROUND;
}

/// Returns the count of each page in the folder of `node`.
fn extract(program: &str, node: &Node) -> Vec<Value> {
    let file = node.data.with_extension("state");
    let mut command = processes::command(program);
    command.arg("--from").arg(&node.data);
    command.arg("--extract").arg(&file);
    let output = processes::run("the extraction", command, TIMEOUT).unwrap();
    output.successful().unwrap();

    let pages: HashMap<String, Value> =
        raft_actor::read_snapshot(&mut File::open(file).unwrap()).unwrap();
    pages.values().map(|page| page["count"].clone()).collect()
}

fn check_counts(program: &str) {
    let cluster = Cluster::new(program, 3).unwrap();
    let mut cluster = cluster.with_http().args(&FLAGS).start().unwrap();
    let mut count = 0;
    visit(&cluster, &mut count);

    for node in 0..3 {
        cluster[node].stop().unwrap();
        cluster[node].start().unwrap();
        visit(&cluster, &mut count);
    }

    cluster.restart().unwrap();
    visit(&cluster, &mut count);

    cluster[0].stop().unwrap();
    fs::remove_dir_all(&cluster[0].data).unwrap();
    cluster[0].start().unwrap();
    visit(&cluster, &mut count);
    let log = cluster[0].log();
    assert!(log.contains("restored a snapshot"), "{log}");

    // After its own read, the node has the writes of the other nodes too.
    http::send(cluster[0].http_port, "POST /visits", &[], "last").unwrap();
    cluster[0].stop().unwrap();
    let mut counts = extract(program, &cluster[0]);
    counts.sort_by_key(Value::as_u64);
    assert_eq!(counts, [1, count, count, count]);
}

#[test]
fn a_state_behind_a_lock_survives_restarts_and_a_lost_folder() {
    check_counts(env!("CARGO_BIN_EXE_shared_state"));
}

#[test]
fn a_state_in_an_actor_survives_restarts_and_a_lost_folder() {
    check_counts(env!("CARGO_BIN_EXE_actor_state"));
}
