//! Tests backups, and tests that `raftctl recover` lets the remaining nodes continue after the permanent loss of a
//! majority.

use std::path::Path;

use harness::chat::cluster::Cluster;

use crate::{TIMEOUT, assert_all_deliver, delivered_texts, start_cluster};

/// Returns the exit code of raftctl and its combined output.
pub(crate) fn run_raftctl(args: &[&str]) -> (Option<i32>, String) {
    let output = processes::run_raftctl(processes::raftctl(args)).unwrap();
    (output.status.code(), output.text())
}

fn run_raftctl_recover(folder: &Path, voters: &str) -> String {
    let folder = folder.to_str().unwrap();
    let (code, output) = run_raftctl(&["recover", folder, "--voters", voters]);
    assert_eq!(code, Some(2), "{output}");
    assert!(output.contains("must never be started again"), "{output}");
    let (code, output) = run_raftctl(&["--json", "recover", folder, "--voters", voters, "--yes"]);
    assert_eq!(code, Some(0), "{output}");
    let output: serde_json::Value = serde_json::from_str(&output).unwrap();
    output["cluster"].as_str().unwrap().to_owned()
}

/// Recovers `survivors` as a new cluster. Checks that they keep their history and refuse the other nodes.
fn check_recovery(mut cluster: Cluster, survivors: &[u64]) {
    assert_all_deliver(&cluster, "before");
    let before = delivered_texts(&cluster.node(survivors[0]).unwrap());
    assert_eq!(before.len(), cluster.ids().len());
    cluster.kill(&cluster.ids()).unwrap();

    let voters: Vec<_> = survivors.iter().map(u64::to_string).collect();
    let mut clusters = Vec::new();
    let lost = survivors.len() as u64 + 1;
    let old = cluster.node_args_mut(lost).unwrap().clone();
    let peers: Vec<_> = old.peers.split(',').map(str::to_owned).collect();
    let peers = peers[..survivors.len()].join(",");
    for id in survivors {
        let spec = cluster.node_args_mut(*id).unwrap();
        clusters.push(run_raftctl_recover(&spec.data_folder, &voters.join(",")));
        spec.peers = peers.clone();
        cluster.start(*id).unwrap();
    }
    assert!(clusters.iter().all(|id| *id == clusters[0]), "{clusters:?}");
    let leader = cluster.wait_leader(TIMEOUT).unwrap();
    assert!(survivors.contains(&leader));
    assert_all_deliver(&cluster, "after");
    for node in cluster.running_nodes() {
        let now = delivered_texts(&node);
        assert_eq!(now[..before.len()], before, "all that it had is there");
    }

    // A node that was excluded by the recovery restarts with its old data folder and list of peers.
    let returned = cluster.start(lost).unwrap();
    returned
        .wait_log(&["belongs to", "cluster"], TIMEOUT)
        .unwrap();
    for id in survivors {
        let node = cluster.node(*id).unwrap();
        node.wait_log(&["belongs to", "cluster"], TIMEOUT).unwrap();
    }
    // The excluded node may deliver its own old messages, but none from after the recovery.
    let delivered = delivered_texts(&returned);
    assert!(
        delivered.iter().all(|text| text.starts_with("before")),
        "{delivered:?}"
    );
    cluster.kill(&[lost]).unwrap();
    assert_all_deliver(&cluster, "without the dead");

    // The recovered cluster can be restarted like any other.
    cluster.stop_all().unwrap();
    for id in survivors {
        cluster.start(*id).unwrap();
    }
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "again");
    cluster.stop_all().unwrap();
    for id in survivors {
        let data = cluster.node_args_mut(*id).unwrap().data_folder.clone();
        let (code, output) = run_raftctl(&["log", "verify", data.to_str().unwrap()]);
        assert_eq!(code, Some(0), "{output}");
    }
}

#[test]
fn one_of_three_nodes_continues_after_recovery() {
    let (cluster, _) = start_cluster("recover-one", 3);
    check_recovery(cluster, &[1]);
}

#[test]
fn two_of_five_nodes_continue_after_recovery() {
    let (cluster, _) = start_cluster("recover-two", 5);
    check_recovery(cluster, &[1, 2]);
}

#[test]
fn a_backup_of_a_running_node_holds_what_was_acknowledged() {
    let (mut cluster, leader) = start_cluster("backup", 3);
    assert_all_deliver(&cluster, "before");
    let index = cluster
        .node(leader)
        .unwrap()
        .send_and_wait("the last", TIMEOUT)
        .unwrap();

    let data = cluster.node_args_mut(leader).unwrap().data_folder.clone();
    let to = cluster.folder.join("copy");
    let data = data.to_str().unwrap();
    let to = to.to_str().unwrap();

    let (code, output) = run_raftctl(&["log", "status", data]);
    assert_eq!(code, Some(0), "{output}");
    let pid = cluster.node(leader).unwrap().pid();
    assert!(
        output.contains(&format!("by process {pid}")) || output.contains("in use         yes"),
        "{output}"
    );

    let (code, output) = run_raftctl(&["backup", data, to]);
    assert_eq!(code, Some(0), "{output}");
    let at = index.to_string();
    let (_, entries) = run_raftctl(&["log", "entries", to, "--from", &at]);
    assert!(entries.contains("the last"), "{entries}");
    let (code, output) = run_raftctl(&["log", "verify", to]);
    assert_eq!(code, Some(0), "{output}");

    // The cluster refuses a node that starts on the backup.
    cluster.kill(&[leader]).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    cluster.node_args_mut(leader).unwrap().data_folder = to.into();
    let copy = cluster.start(leader).unwrap();
    let refused = copy.wait(TIMEOUT, "that it is refused", |printed| {
        let mut reasons = printed.log_lines.iter().filter(|line| {
            line.contains("another process runs as node") || line.contains("old copy")
        });
        reasons.next().cloned()
    });
    refused.unwrap();
}
