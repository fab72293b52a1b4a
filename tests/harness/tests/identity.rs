//! Tests nodes with a wrong id or data folder. Each must be refused and log the reason, while the cluster continues.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::chat::cluster::Cluster;
use harness::chat::node::{Node, Spec};
use harness::crash::harm::copy;
use processes::free_ports;

use crate::{WAIT, check_cluster, start_cluster, texts};

/// Asserts that a refused node has not led, committed or delivered anything. If the node has exited, its exit code must
/// be nonzero. Call this after the other nodes have committed something.
fn assert_excluded(node: &Node) {
    // The node may exit during the request.
    let status = node.is_running().then(|| node.status(WAIT));
    if let Some(Ok(status)) = status {
        assert_ne!(status.role, "leader", "{status:?}\n{}", node.tail(20));
        assert_eq!(
            (status.commit, status.applied),
            (0, 0),
            "{status:?}\n{}",
            node.tail(20)
        );
    } else {
        let code = node.wait_exit(WAIT).unwrap().code();
        assert!(
            code.is_some_and(|code| code != 0),
            "{code:?}\n{}",
            node.tail(20)
        );
    }
    assert!(
        node.output.lock().deliveries.is_empty(),
        "{:?}",
        node.output.lock().deliveries
    );
}

fn start(cluster: &Cluster, spec: &Spec, name: &str) -> Arc<Node> {
    let mut spec = spec.clone();
    spec.log = cluster.folder.join(format!("{name}.log"));
    Arc::new(Node::start(spec).unwrap())
}

fn listen_elsewhere(spec: &mut Spec) {
    spec.args = vec![
        "--listen".into(),
        format!("127.0.0.1:{}", free_ports(1).unwrap()[0]),
    ];
}

#[test]
fn an_unknown_node_is_refused_on_both_sides() {
    let (mut cluster, _) = start_cluster("unknown", 3);
    let mut spec = cluster.spec(1).unwrap().clone();
    let port = free_ports(1).unwrap()[0];
    (spec.id, spec.name) = (4, "n4".into());
    spec.peers = format!("{},4=127.0.0.1:{port}", spec.peers);
    spec.data = cluster.folder.join("node4");
    let stranger = start(&cluster, &spec, "node4");
    stranger
        .logged(&["node 4 is not known", "list of peers"], WAIT)
        .unwrap();
    for node in cluster.running() {
        node.logged(&["node 4 is not known", "list of peers"], WAIT)
            .unwrap();
    }
    check_cluster(&cluster, "after");
    assert_excluded(&stranger);
}

/// Follows the advice in a refused node's log: moves its folder away, and joins again from the same address.
fn rejoin(cluster: &Cluster, refused: &Node) -> Arc<Node> {
    let log = refused.output.lock().log_text();
    let advice =
        "if that is lost, move this one away and `join` the cluster again from the same address";
    assert!(log.contains(advice), "{log}");
    let old = &refused.spec;
    assert_eq!(refused.wait_exit(WAIT).unwrap().code(), Some(2));
    fs::rename(&old.data, old.data.with_extension("lost")).unwrap();
    let address = |id: u64| {
        let prefix = format!("{id}=");
        let mut all = old.peers.split(',');
        let found = all.find_map(|peer| peer.strip_prefix(&prefix));
        found.unwrap().to_owned()
    };
    let member = cluster.running()[0].spec.id;
    let mut spec = old.clone();
    spec.at = Some((address(old.id), Some(address(member))));
    start(cluster, &spec, "joined")
}

/// Asserts that `joined` has replaced `old` as a voter and has the complete history.
fn assert_replaced(cluster: &Cluster, old: u64, joined: &Node) {
    joined.send_and_wait("again", WAIT).unwrap();
    let member = &cluster.running()[0];
    let deadline = Instant::now() + WAIT;
    let voters = loop {
        let members = member.members(WAIT).unwrap().members;
        let voters = members
            .iter()
            .filter(|m| m.role.as_deref() == Some("voter"));
        let voters: Vec<_> = voters.map(|member| member.id).collect();
        if voters.len() == 3 || Instant::now() > deadline {
            break voters;
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    assert!(voters.len() == 3 && voters.contains(&4), "{voters:?}");
    assert!(!voters.contains(&old), "{voters:?}");
    let all = |node: &Node| {
        node.wait(WAIT, "what was said again", |printed| {
            let texts: Vec<_> = printed.deliveries.iter().map(|d| d.text.clone()).collect();
            texts.contains(&"again".to_owned()).then_some(texts)
        })
    };
    assert_eq!(all(joined).unwrap(), all(member).unwrap());
}

#[test]
fn a_wiped_node_is_refused_and_the_others_continue() {
    let (mut cluster, leader) = start_cluster("wiped", 3);
    check_cluster(&cluster, "before");
    cluster.kill(&[leader]).unwrap();
    fs::remove_dir_all(cluster.folder.join(format!("node{leader}"))).unwrap();
    let spec = cluster.spec(leader).unwrap().clone();
    let wiped = start(&cluster, &spec, "wiped");
    wiped
        .logged(
            &[&format!("node {leader} is known by data folder"), "wiped"],
            WAIT,
        )
        .unwrap();
    for node in cluster.running() {
        node.logged(&[&format!("node {leader} is known by data folder")], WAIT)
            .unwrap();
    }
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "two of three");
    assert_excluded(&wiped);
    // The error shows only a prefix of the expected folder id.
    let log = wiped.output.lock().log_text();
    assert!(log.contains("…, but runs on data folder "), "{log}");
    assert!(!log.contains(&"0".repeat(24)), "{log}");
    let joined = rejoin(&cluster, &wiped);
    assert_replaced(&cluster, leader, &joined);
}

#[test]
fn a_wiped_majority_cannot_elect_a_leader() {
    // Two nodes with empty folders must not elect a leader that lacks the entries committed on the third node.
    let (mut cluster, _) = start_cluster("two-wiped", 3);
    check_cluster(&cluster, "before");
    cluster.kill(&[1, 2, 3]).unwrap();
    for id in [1, 2] {
        fs::remove_dir_all(cluster.folder.join(format!("node{id}"))).unwrap();
    }
    let whole = cluster.start(3).unwrap();
    let wiped: Vec<_> = [1, 2]
        .map(|id| {
            let spec = cluster.spec(id).unwrap().clone();
            start(&cluster, &spec, &format!("wiped{id}"))
        })
        .into();
    for node in &wiped {
        node.logged(&["is known by data folder"], WAIT).unwrap();
    }
    // By the time this warning is logged, several election timeouts have passed.
    whole.logged(&["no leader has been known"], WAIT).unwrap();
    for node in &wiped {
        assert_excluded(node);
    }
    assert_eq!(whole.status(WAIT).unwrap().leader, None);
}

#[test]
fn a_folder_of_another_cluster_is_refused() {
    let (mut other, _) = start_cluster("cluster-a", 3);
    check_cluster(&other, "of a");
    other.terminate().unwrap();
    let (mut cluster, _) = start_cluster("cluster-b", 3);
    check_cluster(&cluster, "of b");
    cluster.kill(&[3]).unwrap();
    let mut spec = cluster.spec(3).unwrap().clone();
    spec.data = other.folder.join("node3");
    let stranger = start(&cluster, &spec, "stranger");
    stranger.logged(&["belongs to", "cluster"], WAIT).unwrap();
    for node in cluster.running() {
        node.logged(&["belongs to", "cluster"], WAIT).unwrap();
    }
    check_cluster(&cluster, "two of three");
    // The node may deliver its own history, but nothing from this cluster.
    let delivered = texts(&stranger);
    assert!(delivered.iter().all(|text| text.starts_with("of a")));
    drop(stranger);
    cluster.start(3).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "after");
}

#[test]
fn the_same_id_with_another_folder_is_refused() {
    let (mut cluster, _) = start_cluster("same-id", 3);
    check_cluster(&cluster, "before");
    let mut spec = cluster.spec(3).unwrap().clone();
    spec.data = cluster.folder.join("another");
    listen_elsewhere(&mut spec);
    let second = start(&cluster, &spec, "second");
    second
        .logged(&["node 3 is known by data folder"], WAIT)
        .unwrap();
    check_cluster(&cluster, "after");
    assert_excluded(&second);
}

#[test]
fn a_copy_of_a_running_nodes_folder_is_refused() {
    let (mut cluster, _) = start_cluster("copy", 3);
    check_cluster(&cluster, "before");
    cluster.kill(&[3]).unwrap();
    let mut spec = cluster.spec(3).unwrap().clone();
    let copied = cluster.folder.join("copy");
    copy(&spec.data, &copied).unwrap();
    cluster.start(3).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "between");
    spec.data = copied;
    listen_elsewhere(&mut spec);
    let second = start(&cluster, &spec, "second");
    let reasons = ["another process runs as node 3", "old copy"];
    let is_named = |line: &&String| reasons.iter().any(|reason| line.contains(reason));
    second
        .wait(WAIT, "the reason", |printed| {
            printed.log.iter().find(is_named).cloned()
        })
        .unwrap();
    // The original node and the cluster are unaffected.
    check_cluster(&cluster, "after");
}

/// A folder is restored from a copy that was made before the node's last start.
#[test]
fn an_old_copy_of_a_folder_is_refused_and_the_node_can_rejoin() {
    let (mut cluster, leader) = start_cluster("old-copy", 3);
    check_cluster(&cluster, "before");
    let victim = leader % 3 + 1;
    cluster.kill(&[victim]).unwrap();
    let data = cluster.spec(victim).unwrap().data.clone();
    let copied = cluster.folder.join("copy");
    copy(&data, &copied).unwrap();
    cluster.start(victim).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "between");
    cluster.kill(&[victim]).unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copied, &data).unwrap();
    let spec = cluster.spec(victim).unwrap().clone();
    let old = start(&cluster, &spec, "old");
    let refusal = old.logged(&["runs on an old copy of its data folder"], WAIT);
    refusal.unwrap();
    assert_excluded(&old);
    let log = old.output.lock().log_text();
    assert!(!log.contains("another process runs"), "{log}");
    let joined = rejoin(&cluster, &old);
    assert_replaced(&cluster, victim, &joined);
}

/// The end of the log is lost and the mark file is rolled back with it, so only the leader can detect the loss.
#[test]
fn a_node_that_lost_acknowledged_entries_exits_and_the_others_continue() {
    let (mut cluster, leader) = start_cluster("lost-end", 3);
    check_cluster(&cluster, "before");
    cluster.converge(WAIT).unwrap();
    let victim = leader % 3 + 1;
    let data = cluster.spec(victim).unwrap().data.clone();
    let (mark, wal) = (data.join("mark"), newest_wal(&data));
    let (old_mark, old_len) = (fs::read(&mark).unwrap(), wal.metadata().unwrap().len());
    check_cluster(&cluster, "acknowledged");
    cluster.converge(WAIT).unwrap();
    cluster.kill(&[victim]).unwrap();
    let whole = cluster.folder.join("whole");
    copy(&data, &whole).unwrap();
    assert_eq!(newest_wal(&data), wal);
    let file = fs::File::options().write(true).open(&wal).unwrap();
    assert!(file.metadata().unwrap().len() > old_len);
    file.set_len(old_len).unwrap();
    fs::write(&mark, old_mark).unwrap();

    let spec = cluster.spec(victim).unwrap().clone();
    let damaged = start(&cluster, &spec, "damaged");
    let lost = [&*format!("node {victim} has lost synced writes")];
    damaged.logged(&lost, WAIT).unwrap();
    assert_eq!(damaged.wait_exit(WAIT).unwrap().code(), Some(2));
    cluster.node(leader).unwrap().logged(&lost, WAIT).unwrap();
    drop(damaged);
    assert_eq!(cluster.wait_leader(WAIT).unwrap(), leader);
    check_cluster(&cluster, "two of three");

    // The undamaged folder still works, but the node must start twice. The first time, it has the same start counter
    // as the process on the damaged folder had, so peers that saw that process mistake it for a copy.
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&whole, &data).unwrap();
    cluster.start(victim).unwrap().status(WAIT).unwrap();
    cluster.kill(&[victim]).unwrap();
    cluster.start(victim).unwrap();
    cluster.wait_leader(WAIT).unwrap();
    check_cluster(&cluster, "after");
}

/// The write-ahead log that is being written.
fn newest_wal(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("db")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let wals = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    wals.max().unwrap()
}
