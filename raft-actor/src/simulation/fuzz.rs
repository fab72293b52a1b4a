//! The `make fuzz` target for the content of the frames `Manage` and `Managed`.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft_net::Frame;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot::Receiver;

use super::cluster::Cluster;
use super::{Node, Output, START_UNIX_TIME_MS, node_ended};
use crate::comparison::Compare;
use crate::errors::NodeEnded;
use crate::group::StatusReport;
use crate::group::event_loop::event::Event;
use crate::group::event_loop::leader_request::LeaderRequest as _;
use crate::group::integrity::compare::fuzz::check_comparison_message;
use crate::group::membership::requests::{LeaderAnswer, Op};
use crate::group::status::report::exchange::ReportCaller;
use crate::group::status::report::fuzz::check_summary;
use crate::group::view::messages::status_report::REPORT_INTERVAL;
use crate::members::GetMembers;
use crate::messages::GetReport;
use crate::monitoring::NodeResources;
use crate::{ClusterReport, NodeFailure, NodeId};

/// Separates the frames of an input. No MessagePack value begins with this byte.
const SEPARATOR: u8 = 0xc1;
const MAX_FRAMES: usize = 4;
const NODES: u64 = 3;

// The flags in the first byte of each frame. The two lowest bits select the receiver, and 0 is the leader.
const FROM_PREVIOUS_NODE: u8 = 4;
const IS_ANSWER: u8 = 8;
const STARTS_COMPARISON: u8 = 16;
const PROPOSES: u8 = 32;

/// Decodes frames, and delivers them to the nodes of a simulated cluster. Anything that decodes must survive a round
/// trip. The receiver must not fail, and must still be able to report on the cluster.
///
/// Each frame of the input is a byte of flags, followed by the data.
pub fn manage(data: &[u8]) {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("a runtime")
    });

    let frames: Vec<_> = data
        .splitn(MAX_FRAMES, |byte| *byte == SEPARATOR)
        .filter_map(<[u8]>::split_first)
        .collect();
    // A cluster takes much longer than the decoders, so it starts only if the last frame is valid.
    let mut is_valid = false;
    for (_, data) in &frames {
        is_valid = check_round_trips(data);
    }
    if !is_valid {
        return;
    }

    let _runtime = RUNTIME.enter();
    let mut cluster = Cluster::stopped(NODES);
    for id in cluster.ids() {
        cluster.start(id);
    }
    cluster.commit(1);

    let leader = cluster.leader().expect("a command was committed");
    for (flags, data) in frames {
        let to = (leader - 1 + u64::from(flags & 3)) % NODES + 1;
        deliver(&mut cluster, to, *flags, data);
        check_node(&mut cluster, to);

        cluster.run_for(REPORT_INTERVAL);
        for id in cluster.ids() {
            check_node(&mut cluster, id);
        }
    }
}

/// Returns whether any decoder accepts `data`.
fn check_round_trips(data: &[u8]) -> bool {
    let mut is_valid = check_summary(data) || check_comparison_message(data);

    if let Ok(request) = Op::decode(data) {
        let encoded = request.encode();
        assert_eq!(Op::decode(&encoded), Ok(request));
        is_valid = true;
    }
    if let Ok(answer) = LeaderAnswer::decode(data) {
        let encoded = answer.encode().expect("an answer can be encoded");
        assert_eq!(LeaderAnswer::decode(&encoded), Ok(answer));
        is_valid = true;
    }
    if let Some((report, _labels)) = StatusReport::decode(data) {
        let encoded = report.encode(None);
        let (decoded, _labels) = StatusReport::decode(&encoded).expect("an encoded report");
        assert_eq!(decoded, report);
        is_valid = true;
    }
    is_valid
}

fn deliver(cluster: &mut Cluster, to: u64, flags: u8, data: &[u8]) {
    let from = (to + u64::from(flags & FROM_PREVIOUS_NODE != 0)) % NODES + 1;
    let starts = cluster[from].starts();
    let now = cluster.now;
    let node = &mut cluster[to];

    if flags & STARTS_COMPARISON != 0 {
        node.compare(now, Compare::default());
    }

    let data = Bytes::copy_from_slice(data);
    let frame = if flags & IS_ANSWER != 0 {
        let request = ask_peers(node, now);
        Frame::Managed { request, data }
    } else {
        Frame::Manage { request: 1, data }
    };
    node.receive(now, NodeId(from), starts, vec![frame]);

    if flags & PROPOSES != 0 {
        let _outcome = node.propose(now, super::cluster::command(0));
        cluster.run_for(Duration::ZERO);
    }
}

/// Makes a node wait for summaries and for the leader, because it ignores answers otherwise. The requests are not
/// delivered. Returns the number of the request to the leader, or 0 if none was sent.
fn ask_peers(node: &mut Node, now: Duration) -> u64 {
    request_report(node, now, GetReport::cluster());
    node.request(now, node_ended, |reply| GetMembers.into_event(reply));

    let requests = node.outputs().into_iter().map(|output| match output {
        Output::Frame {
            frame: Frame::Manage { request, .. },
            ..
        } => request,
        _ => 0,
    });
    requests.max().unwrap_or(0)
}

fn request_report(
    node: &mut Node,
    now: Duration,
    request: GetReport,
) -> Receiver<Result<ClusterReport, NodeEnded>> {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(START_UNIX_TIME_MS);
    let event = |reply| Event::Report(request, ReportCaller { time, reply });
    let report = node.request(now, || Err(NodeEnded), event);
    node.group.on_resources_measured(NodeResources::default());
    report
}

fn check_node(cluster: &mut Cluster, id: u64) {
    let now = cluster.now;
    let node = &mut cluster[id];
    match node.failure() {
        None => {}
        // A peer may request the removal of any node.
        Some(NodeFailure::Removed { .. }) => return,
        Some(failure) => panic!("node {id} has failed: {failure}"),
    }

    let report = request_report(node, now, GetReport::local())
        .try_recv()
        .expect("a local report waits for no peer")
        .expect("the node is running");
    assert!(
        report
            .members
            .iter()
            .all(|member| cluster.ids().contains(&member.id.0)),
        "a frame has added a member"
    );
}
