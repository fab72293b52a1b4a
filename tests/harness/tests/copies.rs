//! Tests nodes that start on copies of data folders. While the original runs, a copy must exit and leave the cluster
//! undisturbed. If the original does not run, the copy counts as a node that has moved.

use harness::chat::cluster::Cluster;
use harness::chat::node::{Node, NodeArgs};
use processes::Signal;
use test_support::copy_folder_linking_tables;
use test_support::free_ports;

use crate::recovery::run_raftctl;
use crate::{TIMEOUT, assert_all_deliver, delivered_texts, new_cluster, start_cluster};

/// Returns unused addresses, in the order in which `start` assigns the ids.
fn new_addresses(count: usize) -> Vec<String> {
    let mut addresses: Vec<_> = free_ports(count)
        .unwrap()
        .into_iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    addresses.sort();
    addresses
}

/// Lets the node run `start` with this list.
fn use_start_list(args: &mut NodeArgs, list: &[String]) {
    args.peers = list.join(",");
    args.address_and_join_list = Some((list[args.id as usize - 1].clone(), None));
}

/// Creates a cluster whose nodes run `start`, without starting them.
fn listed_cluster(name: &str) -> Cluster {
    let mut cluster = new_cluster(name, 3);
    give_new_addresses(&mut cluster);
    cluster
}

fn give_new_addresses(cluster: &mut Cluster) {
    let list = new_addresses(3);
    for id in cluster.ids() {
        use_start_list(cluster.node_args_mut(id).unwrap(), &list);
    }
}

fn use_tls(cluster: &mut Cluster) {
    let certs = cluster.folder.join("certs").display().to_string();
    let create = |args: &[&str]| {
        let (code, output) = run_raftctl(&[&["cert"], args, &["--out", &certs]].concat());
        assert_eq!(code, Some(0), "{output}");
    };
    create(&["ca"]);
    for id in cluster.ids() {
        let name = format!("n{id}.example");
        create(&["node", "--ca", &certs, "--name", &name]);
        cluster.node_args_mut(id).unwrap().extra_args.extend([
            format!("--own-tls-name={name}"),
            format!("--tls-ca={certs}/ca.pem"),
            format!("--tls-cert={certs}/{name}.pem"),
            format!("--tls-key={certs}/{name}.key"),
        ]);
    }
}

/// Copies the folder of node `id`, and returns the arguments of a node that uses the copy. A running node is paused
/// meanwhile, so that the copy is consistent, like a snapshot of a volume.
fn copy_node(cluster: &mut Cluster, id: u64) -> NodeArgs {
    let original = cluster.node_args_mut(id).unwrap().clone();
    let copy = NodeArgs {
        data_folder: cluster.folder.join(format!("copy{id}")),
        log_path: cluster.folder.join(format!("copy{id}.log")),
        sender_name: format!("copy{id}"),
        ..original.clone()
    };
    let running = cluster.node(id).ok();
    running.iter().for_each(|node| node.signal(Signal::STOP));
    copy_folder_linking_tables(&original.data_folder, &copy.data_folder).unwrap();
    running.iter().for_each(|node| node.signal(Signal::CONT));
    copy
}

/// Starts a copy, and sends it a message that must never reach the originals.
fn start_copy(args: &NodeArgs) -> Node {
    let copy = Node::start(args.clone()).unwrap();
    copy.send("by a copy");
    copy
}

fn assert_exits_with_advice(copy: &Node) {
    let code = copy.wait_exit(TIMEOUT).unwrap().code();
    let log = copy.output.lock().log_text();
    assert_eq!(code, Some(2), "{log}");
    let reason = format!(
        "refuses this node: node {} is already running",
        copy.args.id
    );
    assert!(log.contains(&reason), "{log}");
    assert!(log.contains("`raftctl restore`"), "{log}");
}

/// Asserts that the originals have kept their connections, and have only their own messages. Then restarts each of
/// them, which fails if a peer has recorded the start count of a copy.
fn assert_undisturbed(cluster: &mut Cluster) {
    assert_all_deliver(cluster, "after");
    for node in cluster.running_nodes() {
        let log = node.output.lock().log_text();
        assert!(!log.contains("lost the connection"), "{log}");
        assert!(!log.contains("ERROR"), "{log}");
        assert!(!delivered_texts(&node).contains(&"by a copy".to_owned()));
    }
    for id in cluster.ids() {
        cluster.kill(&[id]).unwrap();
        cluster.start(id).unwrap();
        assert_node_commits(cluster, id);
    }
}

/// Waits for a leader first, because a message that is sent during an election can have an unknown outcome.
fn assert_node_commits(cluster: &Cluster, id: u64) {
    cluster.wait_leader(TIMEOUT).unwrap();
    let node = cluster.node(id).unwrap();
    node.send_and_wait("again", TIMEOUT).unwrap();
}

/// Starts copies of all nodes twice, so that they have started more often than the originals.
fn check_copies_of_all_nodes(mut cluster: Cluster) {
    cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "before");
    let list = new_addresses(3);
    let mut copies = [1, 2, 3].map(|id| copy_node(&mut cluster, id));
    for copy in &mut copies {
        use_start_list(copy, &list);
    }
    for _ in 0..2 {
        let running = copies.each_ref().map(start_copy);
        running.iter().for_each(assert_exits_with_advice);
    }
    assert_undisturbed(&mut cluster);
}

#[test]
fn copies_of_all_nodes_exit() {
    check_copies_of_all_nodes(listed_cluster("copies"));
}

#[test]
fn copies_of_all_nodes_exit_with_tls() {
    let mut cluster = listed_cluster("copies-tls");
    use_tls(&mut cluster);
    check_copies_of_all_nodes(cluster);
}

/// The copy lacks entries that the original has acknowledged. That must not count as a loss on the original's disk.
#[test]
fn a_copy_of_the_leader_or_a_follower_that_advertises_another_address_exits() {
    let (mut cluster, leader) = start_cluster("copy-advertised", 3);
    assert_all_deliver(&cluster, "before");
    let copies = [leader, leader % 3 + 1].map(|id| copy_node(&mut cluster, id));
    cluster.wait_leader(TIMEOUT).unwrap();
    assert_all_deliver(&cluster, "between");
    for (mut copy, address) in copies.into_iter().zip(new_addresses(2)) {
        copy.extra_args.extend([
            format!("--listen={address}"),
            format!("--advertise={address}"),
        ]);
        assert_exits_with_advice(&start_copy(&copy));
    }
    assert_undisturbed(&mut cluster);
}

/// The copy of the only voter needs no other node to become a leader.
#[test]
fn copies_of_the_only_voter_and_of_its_learner_exit() {
    let mut cluster = new_cluster("copy-only-voter", 2);
    let addresses = new_addresses(4);
    let voter = cluster.node_args_mut(1).unwrap();
    voter.peers.clear();
    voter.address_and_join_list = Some((addresses[0].clone(), None));
    let learner = cluster.node_args_mut(2).unwrap();
    learner.address_and_join_list = Some((addresses[1].clone(), Some(addresses[0].clone())));
    learner.extra_args.extend(["--learner".into()]);
    cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "before");
    for (id, address) in [(1, &addresses[2]), (2, &addresses[3])] {
        let mut copy = copy_node(&mut cluster, id);
        copy.address_and_join_list.as_mut().unwrap().0 = address.clone();
        assert_exits_with_advice(&start_copy(&copy));
    }
    assert_undisturbed(&mut cluster);
}

/// Two copies elect a leader and commit while the originals are stopped. They reach the third original later.
#[test]
fn copies_that_have_a_leader_exit() {
    let (mut cluster, _) = start_cluster("copies-leading", 3);
    assert_all_deliver(&cluster, "before");
    cluster.stop_all().unwrap();
    let addresses = (1..).zip(new_addresses(3));
    let peers: Vec<_> = addresses.map(|(id, at)| format!("{id}={at}")).collect();
    let copies = [1, 2].map(|id| {
        let mut copy = copy_node(&mut cluster, id);
        copy.peers = peers.join(",");
        Node::start(copy).unwrap()
    });
    for copy in &copies {
        copy.send_and_wait("by a copy", TIMEOUT).unwrap();
    }
    copies.iter().for_each(|copy| copy.signal(Signal::STOP));
    cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "between");
    copies.iter().for_each(|copy| copy.signal(Signal::CONT));
    copies.iter().for_each(assert_exits_with_advice);
    assert_undisturbed(&mut cluster);
}

#[test]
fn stopped_nodes_can_move_alone_or_together() {
    let mut cluster = listed_cluster("moved");
    let leader = cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "before");
    cluster.stop(leader).unwrap();
    let args = cluster.node_args_mut(leader).unwrap();
    args.address_and_join_list = Some((new_addresses(1).remove(0), None));
    cluster.start(leader).unwrap();
    assert_node_commits(&cluster, leader);
    cluster.stop_all().unwrap();
    give_new_addresses(&mut cluster);
    cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "after");
}

/// A paused process keeps its connections open and answers nothing, like a host that has died.
#[test]
fn a_node_can_move_after_its_host_has_died() {
    let mut cluster = listed_cluster("host-died");
    let leader = cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "before");
    let dead = cluster.node(leader).unwrap();
    dead.signal(Signal::STOP);
    let moved = cluster.node_args_mut(leader).unwrap();
    moved.data_folder.set_extension("moved");
    copy_folder_linking_tables(&dead.args.data_folder, &moved.data_folder).unwrap();
    moved.address_and_join_list = Some((new_addresses(1).remove(0), None));
    cluster.start(leader).unwrap();
    assert_node_commits(&cluster, leader);
}

/// If the copies have started while the originals were stopped, the copies treat the originals as copies.
#[test]
fn a_copy_cannot_stop_an_original() {
    let mut cluster = listed_cluster("copy-refuses-original");
    cluster.start_all().unwrap();
    assert_all_deliver(&cluster, "before");
    cluster.kill(&[1, 2, 3]).unwrap();
    let list = new_addresses(3);
    let copies = [1, 2, 3].map(|id| {
        let mut args = copy_node(&mut cluster, id);
        use_start_list(&mut args, &list);
        Node::start(args).unwrap()
    });
    for copy in &copies {
        copy.send_and_wait("by a copy", TIMEOUT).unwrap();
    }

    // Node 1 finds the copy of node 3 through its list.
    cluster.node_args_mut(1).unwrap().peers += &format!(",{}", list[2]);
    cluster.start(2).unwrap();
    cluster.start(1).unwrap();
    let original = cluster.node(1).unwrap();
    let refused = original.wait(TIMEOUT, "a refusal", |output| {
        let is_refused = output.log_text().contains("node 1 is already running");
        is_refused.then_some(())
    });
    refused.unwrap();
    drop(copies);
    assert_node_commits(&cluster, 1);
}
