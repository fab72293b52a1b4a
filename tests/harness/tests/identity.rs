//! Tests nodes with a wrong id or data folder. Each must be refused and log the reason, while the cluster continues.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use harness::chat::cluster::Cluster;
use harness::chat::node::{Node, NodeArgs};
use test_support::copy_folder_linking_tables;
use test_support::free_ports;

use crate::membership::{voter_ids, wait_for_members};
use crate::{TIMEOUT, assert_all_deliver, delivered_texts, start_cluster, use_default_timeout};

/// Asserts that a refused node has not led, committed or delivered anything. If the node has exited, its exit code must
/// be nonzero. Call this after the other nodes have committed something.
fn assert_never_participated(node: &Node) {
    // The status request may fail, because the node may exit while it is being asked.
    let status = node.is_running().then(|| node.status(TIMEOUT));
    if let Some(Ok(status)) = status {
        assert_ne!(status.role, "leader", "{status:?}\n{}", node.log_tail(20));
        assert_eq!(
            (status.commit, status.applied),
            (0, 0),
            "{status:?}\n{}",
            node.log_tail(20)
        );
    } else {
        let code = node.wait_exit(TIMEOUT).unwrap().code();
        assert!(
            code.is_some_and(|code| code != 0),
            "{code:?}\n{}",
            node.log_tail(20)
        );
    }
    assert!(
        node.output.lock().deliveries.is_empty(),
        "{:?}",
        node.output.lock().deliveries
    );
}

fn start_node(cluster: &Cluster, spec: &NodeArgs, name: &str) -> Arc<Node> {
    let mut spec = spec.clone();
    spec.log_path = cluster.folder.join(format!("{name}.log"));
    Arc::new(Node::start(spec).unwrap())
}

fn use_other_listen_port(spec: &mut NodeArgs) {
    spec.extra_args
        .extend(["--listen".into(), test_support::free_address()]);
}

#[test]
fn an_unknown_node_is_refused_and_all_nodes_log_why() {
    let (mut cluster, _) = start_cluster("unknown", 3);
    let mut spec = cluster.node_args_mut(1).unwrap().clone();
    let port = free_ports(1).unwrap()[0];
    spec.id = 4;
    spec.sender_name = "n4".into();
    spec.peers = format!("{},4=127.0.0.1:{port}", spec.peers);
    spec.data_folder = cluster.folder.join("node4");
    let stranger = start_node(&cluster, &spec, "node4");
    stranger
        .wait_log(&["node 4 is not known", "list of peers"], TIMEOUT)
        .unwrap();
    for node in cluster.running_nodes() {
        node.wait_log(&["node 4 is not known", "list of peers"], TIMEOUT)
            .unwrap();
    }
    assert_all_deliver(&cluster, "after");
    assert_never_participated(&stranger);
}

/// Follows the advice in a refused node's log: moves its folder away, and joins again from the same address.
fn rejoin(cluster: &Cluster, refused: &Node) -> Arc<Node> {
    let log = refused.output.lock().log_text();
    let advice = "If that is lost, keep this folder, check that `raftctl status` shows a healthy majority without the \
                  node, and `join` again from the same address with an empty folder";
    assert!(log.contains(advice), "{log}");
    let old = &refused.args;
    assert_eq!(refused.wait_exit(TIMEOUT).unwrap().code(), Some(2));
    fs::rename(&old.data_folder, old.data_folder.with_extension("lost")).unwrap();
    let address = |id: u64| {
        let prefix = format!("{id}=");
        let mut all = old.peers.split(',');
        let found = all.find_map(|peer| peer.strip_prefix(&prefix));
        found.unwrap().to_owned()
    };
    let member = cluster.running_nodes()[0].args.id;
    let mut spec = old.clone();
    spec.address_and_join_list = Some((address(old.id), Some(address(member))));
    start_node(cluster, &spec, "joined")
}

/// Asserts that `joined` has replaced `old` as a voter and has the complete history.
fn assert_replaced(cluster: &Cluster, old: u64, joined: &Node) {
    joined.send_and_wait("again", TIMEOUT).unwrap();
    let member = &cluster.running_nodes()[0];
    let members = wait_for_members(member, "three voters", |it| voter_ids(it).len() == 3);
    let voters = voter_ids(&members);
    assert!(voters.contains(&4), "{voters:?}");
    assert!(!voters.contains(&old), "{voters:?}");
    let all = |node: &Node| {
        node.wait(TIMEOUT, "what was said again", |printed| {
            let texts: Vec<_> = printed.deliveries.iter().map(|d| d.text.clone()).collect();
            texts.contains(&"again".to_owned()).then_some(texts)
        })
    };
    assert_eq!(all(joined).unwrap(), all(member).unwrap());
}

#[test]
fn a_wiped_node_is_refused_and_the_others_continue() {
    let (mut cluster, leader) = start_cluster("wiped", 3);
    assert_all_deliver(&cluster, "before");

    cluster.kill(&[leader]).unwrap();
    fs::remove_dir_all(cluster.folder.join(format!("node{leader}"))).unwrap();
    let spec = cluster.node_args_mut(leader).unwrap().clone();
    let wiped = start_node(&cluster, &spec, "wiped");

    wiped
        .wait_log(
            &[&format!("node {leader} is known by data folder"), "wiped"],
            TIMEOUT,
        )
        .unwrap();
    for node in cluster.running_nodes() {
        node.wait_log(
            &[&format!("node {leader} is known by data folder")],
            TIMEOUT,
        )
        .unwrap();
    }

    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "two of three");
    assert_never_participated(&wiped);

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
    assert_all_deliver(&cluster, "before");

    cluster.kill(&[1, 2, 3]).unwrap();
    for id in [1, 2] {
        fs::remove_dir_all(cluster.folder.join(format!("node{id}"))).unwrap();
    }
    for id in cluster.ids() {
        use_default_timeout(cluster.node_args_mut(id).unwrap(), "--election-timeout");
    }

    let whole = cluster.start(3).unwrap();
    let wiped: Vec<_> = [1, 2]
        .map(|id| {
            let spec = cluster.node_args_mut(id).unwrap().clone();
            start_node(&cluster, &spec, &format!("wiped{id}"))
        })
        .into();

    for node in &wiped {
        node.wait_log(&["is known by data folder"], TIMEOUT)
            .unwrap();
    }
    // By the time the warning about a missing leader is logged, several election timeouts have passed.
    whole
        .wait_log(&["no leader has been known"], TIMEOUT)
        .unwrap();
    for node in &wiped {
        assert_never_participated(node);
    }
    assert_eq!(whole.status(TIMEOUT).unwrap().leader, None);
}

#[test]
fn a_folder_of_another_cluster_is_refused() {
    let (mut other, _) = start_cluster("cluster-a", 3);
    assert_all_deliver(&other, "of a");
    other.stop_all().unwrap();
    let (mut cluster, _) = start_cluster("cluster-b", 3);
    assert_all_deliver(&cluster, "of b");
    cluster.kill(&[3]).unwrap();
    let mut spec = cluster.node_args_mut(3).unwrap().clone();
    spec.data_folder = other.folder.join("node3");
    let stranger = start_node(&cluster, &spec, "stranger");
    stranger
        .wait_log(&["belongs to", "cluster"], TIMEOUT)
        .unwrap();
    for node in cluster.running_nodes() {
        node.wait_log(&["belongs to", "cluster"], TIMEOUT).unwrap();
    }
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "two of three");
    // The refused node may deliver the messages of its original cluster, but none from this cluster.
    let delivered = delivered_texts(&stranger);
    assert!(delivered.iter().all(|text| text.starts_with("of a")));
    drop(stranger);
    cluster.start(3).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
}

#[test]
fn the_same_id_with_another_folder_is_refused() {
    let (mut cluster, _) = start_cluster("same-id", 3);
    assert_all_deliver(&cluster, "before");
    let mut spec = cluster.node_args_mut(3).unwrap().clone();
    spec.data_folder = cluster.folder.join("another");
    use_other_listen_port(&mut spec);
    let second = start_node(&cluster, &spec, "second");
    second
        .wait_log(&["node 3 is known by data folder"], TIMEOUT)
        .unwrap();
    assert_all_deliver(&cluster, "after");
    assert_never_participated(&second);
}

#[test]
fn a_copy_of_a_running_nodes_folder_is_refused() {
    let (mut cluster, _) = start_cluster("copy", 3);
    assert_all_deliver(&cluster, "before");
    cluster.kill(&[3]).unwrap();
    let mut spec = cluster.node_args_mut(3).unwrap().clone();
    let copied = cluster.folder.join("copy");
    copy_folder_linking_tables(&spec.data_folder, &copied).unwrap();
    cluster.start(3).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "between");
    spec.data_folder = copied;
    use_other_listen_port(&mut spec);
    let second = start_node(&cluster, &spec, "second");
    let reason = second.wait_log(&["node 3 is already running"], TIMEOUT);
    reason.unwrap();
    assert_eq!(second.wait_exit(TIMEOUT).unwrap().code(), Some(2));
    // The original node and the cluster are unaffected.
    assert_all_deliver(&cluster, "after");
}

/// A folder is restored from a copy that was made before the node's last start.
#[test]
fn an_old_copy_of_a_folder_is_refused_and_the_node_can_rejoin() {
    let (mut cluster, leader) = start_cluster("old-copy", 3);
    assert_all_deliver(&cluster, "before");
    let victim = leader % 3 + 1;
    cluster.kill(&[victim]).unwrap();
    let data = cluster.node_args_mut(victim).unwrap().data_folder.clone();
    let copied = cluster.folder.join("copy");
    copy_folder_linking_tables(&data, &copied).unwrap();
    cluster.start(victim).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "between");
    cluster.kill(&[victim]).unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copied, &data).unwrap();
    let spec = cluster.node_args_mut(victim).unwrap().clone();
    let old = start_node(&cluster, &spec, "old");
    let refusal = old.wait_log(&["runs on an old copy of its data folder"], TIMEOUT);
    refusal.unwrap();
    assert_never_participated(&old);
    let log = old.output.lock().log_text();
    assert!(!log.contains("another process runs"), "{log}");
    let joined = rejoin(&cluster, &old);
    assert_replaced(&cluster, victim, &joined);
}

/// A node loses the end of its log, and its durability mark file (which records the last synced index) is rolled back
/// too. So only the leader can detect the loss.
#[test]
fn a_node_that_lost_acknowledged_entries_exits_and_the_others_continue() {
    let (mut cluster, leader) = start_cluster("lost-end", 3);
    assert_all_deliver(&cluster, "before");
    cluster.wait_converged(TIMEOUT).unwrap();
    let victim = leader % 3 + 1;
    let data = cluster.node_args_mut(victim).unwrap().data_folder.clone();
    let mark = data.join("mark");
    let log = newest_log_file(&data);
    let old_mark = fs::read(&mark).unwrap();
    let old_log = fs::read(&log).unwrap();
    assert_all_deliver(&cluster, "acknowledged");
    cluster.wait_converged(TIMEOUT).unwrap();
    cluster.kill(&[victim]).unwrap();
    let whole = cluster.folder.join("whole");
    copy_folder_linking_tables(&data, &whole).unwrap();
    assert_eq!(newest_log_file(&data), log);
    assert!(fs::read(&log).unwrap() != old_log, "the log has not grown");
    fs::write(&log, old_log).unwrap();
    fs::write(&mark, old_mark).unwrap();

    let spec = cluster.node_args_mut(victim).unwrap().clone();
    let damaged = start_node(&cluster, &spec, "damaged");
    let lost = [&*format!("node {victim} has lost synced writes")];
    damaged.wait_log(&lost, TIMEOUT).unwrap();
    assert_eq!(damaged.wait_exit(TIMEOUT).unwrap().code(), Some(2));
    cluster
        .node(leader)
        .unwrap()
        .wait_log(&lost, TIMEOUT)
        .unwrap();
    drop(damaged);
    assert_eq!(cluster.wait_leader(TIMEOUT).unwrap(), leader);
    assert_all_deliver(&cluster, "two of three");

    // The undamaged folder still works, but the node must start twice. The first time, it has the same start counter
    // as the process on the damaged folder had, so peers that saw that process mistake it for a copy.
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&whole, &data).unwrap();
    // The node either answers, or exits because it is refused.
    let _ = cluster.start(victim).unwrap().status(TIMEOUT);
    cluster.kill(&[victim]).unwrap();
    cluster.start(victim).unwrap();
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "after");
}

/// Returns the path of the newest segment or RocksDB write-ahead log in the data folder `data`.
fn newest_log_file(data: &Path) -> PathBuf {
    fs::read_dir(data.join("db"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| {
            path.extension()
                .is_some_and(|extension| extension == "log" || extension == "segment")
        })
        .max()
        .unwrap()
}
