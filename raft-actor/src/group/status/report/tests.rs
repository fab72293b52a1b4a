//! Tests whom a simulated node asks for a summary, and how long it waits.

use std::time::{Duration, SystemTime};

use raft_net::Frame;
use tokio::sync::oneshot::{self, Receiver};

use crate::errors::NodeEnded;
use crate::group::StatusReport;
use crate::group::view::tests::follower_view;
use crate::message::reply::Reply;
use crate::messages::GetReport;
use crate::monitoring::{NodeResources, UnhealthyReason};
use crate::simulation::{Node, Output};
use crate::{ClusterReport, NodeId};

const ONLINE: NodeId = NodeId(2);
const OFFLINE: NodeId = NodeId(3);

fn node_with_an_offline_peer() -> Node {
    let mut node = Node::from_view(&mut follower_view(NodeId(1)));
    node.connect_peer(ONLINE);
    node
}

/// Requests a report after `ms` milliseconds. Returns the peers that were asked, and the receiver of the report.
fn ask(node: &mut Node, ms: u64) -> (Vec<NodeId>, Receiver<Result<ClusterReport, NodeEnded>>) {
    let (caller, report) = oneshot::channel();
    let reply = Reply::for_caller(caller, || Err(NodeEnded));
    let group = node.group();
    group.view.now.instant += Duration::from_millis(ms);
    let time = SystemTime::UNIX_EPOCH;
    group.start_report(
        GetReport::cluster(),
        super::exchange::ReportCaller { time, reply },
    );
    group.on_resources_measured(NodeResources::default());
    let asked = node
        .outputs()
        .into_iter()
        .filter_map(|output| match output {
            Output::Frame {
                to,
                frame: Frame::Manage { request: 0, data },
            } if *data == [1, 16] => Some(to),
            _ => None,
        });
    (asked.collect(), report)
}

#[actix::test]
async fn only_connected_peers_are_asked_and_only_their_answers_count() {
    let mut node = node_with_an_offline_peer();
    let (asked, mut report) = ask(&mut node, 0);
    assert_eq!(asked, [ONLINE]);
    let answer = node.group().summary().encode();
    node.group().on_summary(OFFLINE, &answer);
    assert!(report.try_recv().is_err());
    node.group().on_summary(ONLINE, &answer);
    let members = report.try_recv().unwrap().unwrap().members;
    assert!(members[1].details.is_some() && members[2].details.is_none());

    assert_eq!(ask(&mut node, 899).0, []);
    assert_eq!(ask(&mut node, 1).0, [ONLINE]);
    node.connect_peer(OFFLINE);
    assert_eq!(ask(&mut node, 0).0, [ONLINE, OFFLINE]);
    assert_eq!(ask(&mut node, 0).0, []);
    node.group().record_disconnected(OFFLINE, "it was stopped");
    assert!(ask(&mut node, 0).0.contains(&ONLINE));
}

#[actix::test]
async fn only_one_report_waits_for_a_silent_peer() {
    let mut node = node_with_an_offline_peer();
    let (_, mut first) = ask(&mut node, 0);
    ask(&mut node, 399);
    assert!(first.try_recv().is_err());
    ask(&mut node, 1);
    let silent = first.try_recv().unwrap().unwrap().members.remove(1);
    assert_eq!(silent.unhealthy, Some(UnhealthyReason::Silent));
    assert_eq!(silent.unreachable_for, Some(Duration::from_millis(400)));

    let (asked, mut later) = ask(&mut node, 1000);
    assert_eq!(asked, [ONLINE]);
    assert!(later.try_recv().is_ok());
}

#[actix::test]
async fn the_time_without_progress_survives_a_new_connection_but_not_a_restart_of_the_peer() {
    let mut node = node_with_an_offline_peer();
    let group = node.group();
    let peer = group.view.peers.get_mut(&ONLINE).unwrap();
    peer.record.record_start(1);
    group.record_progress(ONLINE, &StatusReport::default());

    let record = &mut group.view.peers.get_mut(&ONLINE).unwrap().record;
    for (starts, is_kept) in [(1, true), (2, false)] {
        record.record_start(starts);
        assert_eq!(record.replication.is_some(), is_kept);
    }
}
