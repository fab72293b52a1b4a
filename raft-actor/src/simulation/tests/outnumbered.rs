//! An only member whose listed nodes belong to another cluster.

use super::database::Database;
use super::single::{SingleNode, config, enter_runtime};
use super::*;
use crate::errors::NodeEnded;
use crate::group::status::report::exchange::ReportCaller;
use crate::message::OnBusy;
use crate::message::reply::Reply;
use crate::messages::GetReport;
use crate::monitoring::{NodeResources, UnhealthyReason};

const OTHERS: [&str; 2] = ["127.0.0.1:7002", "127.0.0.1:7003"];

fn restart_with_list() -> SingleNode {
    let disk = SingleNode::with_database(config(), 1).0.crash();
    let mut config = config();
    config.join_addresses = OTHERS.map(str::to_owned).into();

    let mut single = SingleNode::start(config, disk, Database::default()).unwrap();
    single.settle();
    single
}

fn find_other_cluster(single: &mut SingleNode) {
    for address in OTHERS {
        single
            .node
            .handle_event(single.now, Event::OtherClusterFound(address.to_owned()));
    }
}

fn reason_in_report(single: &mut SingleNode) -> Option<UnhealthyReason> {
    let (caller, mut report) = tokio::sync::oneshot::channel();
    let caller = ReportCaller {
        time: std::time::SystemTime::UNIX_EPOCH,
        reply: Reply::for_caller(caller, || Err(NodeEnded)),
    };
    let group = single.node.group();
    group.start_report(GetReport::cluster(), caller);
    group.on_resources_measured(NodeResources::default());

    let mut report = report.try_recv().unwrap().unwrap();
    report.members.remove(0).unhealthy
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

    find_other_cluster(&mut single);
    assert_eq!(single.wait_for(ordinary), Err(ProposeError::Outnumbered));

    single.run_for(Duration::from_secs(5));
    assert!(waiting.try_recv().is_err());
    single.wait_for(waiting).unwrap();
}

#[test]
fn its_report_has_the_same_reason_before_and_after_it_has_applied_its_log() {
    let _runtime = enter_runtime();
    let mut single = restart_with_list();
    find_other_cluster(&mut single);
    let outnumbered = Some(UnhealthyReason::Outnumbered);
    assert!(!single.node.group().view.has_recent_state());
    assert_eq!(reason_in_report(&mut single), outnumbered);

    single.run_for(Duration::from_secs(3));
    assert!(single.node.group().view.has_recent_state());
    assert_eq!(reason_in_report(&mut single), outnumbered);
}
