//! An only member whose listed nodes belong to another cluster.

use super::database::Database;
use super::single::{SingleNode, config, enter_runtime};
use super::*;
use crate::message::OnBusy;

const OTHERS: [&str; 2] = ["127.0.0.1:7002", "127.0.0.1:7003"];

fn restart_with_list() -> SingleNode {
    let disk = SingleNode::new(config(), Database::default()).crash();
    let mut config = config();
    config.join_addresses = OTHERS.map(str::to_owned).into();

    let mut single = SingleNode::start(config, disk, Database::default()).unwrap();
    single.settle();
    single
}

#[test]
fn it_asks_the_listed_nodes_as_soon_as_it_starts() {
    let _runtime = enter_runtime();
    let outputs = restart_with_list().node.outputs();
    assert!(
        outputs
            .iter()
            .any(|it| matches!(it, Output::FindNodes { .. }))
    );
}

#[test]
fn a_proposal_that_the_library_would_repeat_waits_until_the_others_are_silent() {
    let _runtime = enter_runtime();
    let mut single = restart_with_list();
    let mut repeated = Propose::new("a");
    repeated.on_busy = OnBusy::Wait;
    let mut waiting = single.node.propose(single.now, repeated);
    let ordinary = single.propose(b"b");

    for address in OTHERS {
        single
            .node
            .handle_event(single.now, Event::OtherClusterFound(address.to_owned()));
    }
    assert_eq!(single.wait_for(ordinary), Err(ProposeError::Outnumbered));

    single.run_for(Duration::from_secs(5));
    assert!(waiting.try_recv().is_err());
    single.wait_for(waiting).unwrap();
}
