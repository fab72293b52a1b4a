//! Tests which pace the background work gets.

mod links;

use raft_core::NodeId;
use raft_net::RoundTrip;

use super::*;
use crate::Consistency;
use crate::group::StatusReport;
use crate::group::commands::reads::ReadLimiter;
use crate::group::view::tests::cluster_views;
use crate::messages::ReadIndex;
use crate::shared::stop_failures::StopFailures;
use crate::simulation::Node;

const MIB: u64 = 1 << 20;
const FULL_SPEED: (Option<u64>, bool) = (None, false);
const WITH_CLIENTS: (Option<u64>, bool) = (Some(32 * MIB), true);

/// Returns a leader that serves.
fn leader() -> Node {
    let mut node = Node::from_view(&mut cluster_views()[0]);
    assert_eq!(node.group().view.why_not_serving(), None);
    node
}

/// Lets `time` pass. Returns the rate, and whether a comparison yields the processor.
fn pace_after(node: &mut Node, time: Duration) -> (Option<u64>, bool) {
    let group = node.group();
    group.view.now.instant += time;
    group.update_pace();
    let speed = group.memory.comparison_pace.get();
    assert_eq!(group.memory.transfer_rate.limit(), speed.bytes_per_second);
    (speed.bytes_per_second, speed.yields_processor)
}

fn read(node: &mut Node, read: ReadIndex) {
    let limiter = ReadLimiter::new(Duration::from_secs(1), StopFailures::default());
    let (_reply, job) = limiter.read_index(read, node.group().view.now.instant);
    node.group().queue_read(job.unwrap());
}

/// Returns a route without a snapshot, on which the last round trip has taken longer by `delay`.
fn route(to: u64, delay: Duration) -> Route {
    let mut round_trip = RoundTrip::default();
    round_trip.last = delay;
    Route {
        to: NodeId(to),
        round_trip,
        carries_snapshot: false,
    }
}

fn receive_report(node: &mut Node, is_idle: bool) {
    let id = *node.group().view.peers.keys().next().unwrap();
    node.connect_peer(id);
    let report = StatusReport {
        is_idle,
        ..StatusReport::default()
    };
    node.group().view.record_report(id, report);
}

#[actix::test]
async fn a_read_slows_the_work_down_for_half_a_second() {
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        let mut node = leader();
        assert_eq!(pace_after(&mut node, Duration::ZERO), FULL_SPEED);

        read(&mut node, ReadIndex::new().consistency(consistency));
        assert_eq!(pace_after(&mut node, Duration::ZERO), WITH_CLIENTS);
        assert_eq!(pace_after(&mut node, CLIENT_TIME / 2), WITH_CLIENTS);
        assert_eq!(pace_after(&mut node, CLIENT_TIME / 2), FULL_SPEED);
    }
}

#[actix::test]
async fn operators_and_the_clients_of_a_node_that_cannot_serve_do_not_count() {
    let mut node = leader();
    read(&mut node, ReadIndex::for_operator());
    assert_eq!(pace_after(&mut node, Duration::ZERO), FULL_SPEED);

    node.group().view.integrity.set_new_doubt(true);
    read(&mut node, ReadIndex::new());
    assert_eq!(pace_after(&mut node, Duration::ZERO), FULL_SPEED);
}

#[actix::test]
async fn the_clients_of_a_peer_count_until_it_is_idle_or_silent() {
    let mut node = leader();
    receive_report(&mut node, false);
    assert_eq!(pace_after(&mut node, Duration::ZERO), WITH_CLIENTS);
    // Otherwise, two nodes would keep each other busy.
    assert!(!node.group().has_clients());

    receive_report(&mut node, true);
    assert_eq!(pace_after(&mut node, Duration::ZERO), FULL_SPEED);

    receive_report(&mut node, false);
    assert_eq!(pace_after(&mut node, Duration::from_secs(1)), FULL_SPEED);
}

#[actix::test]
async fn a_configured_rate_holds_with_and_without_clients() {
    for (setting, rate) in [
        (BackgroundRate::Limited(MIB), Some(MIB)),
        (BackgroundRate::Limited(99 * MIB), Some(99 * MIB)),
        (BackgroundRate::Unlimited, None),
    ] {
        let mut node = leader();
        node.group().view.config.max_snapshot_bytes_per_second = setting;
        assert_eq!(pace_after(&mut node, Duration::ZERO), (rate, false));

        read(&mut node, ReadIndex::new());
        assert_eq!(pace_after(&mut node, Duration::ZERO), (rate, true));
    }
}

#[actix::test]
async fn a_narrow_link_limits_the_transfers_but_no_comparison() {
    let mut node = leader();
    let group = node.group();
    for _ in 0..10 {
        let congestion = &mut group.pace.congestion;
        congestion.update(MIB, &[route(2, Duration::from_secs(1))]);
    }

    group.update_pace();
    assert_eq!(group.memory.transfer_rate.limit().unwrap() / MIB, 4);
    assert_eq!(group.memory.comparison_pace.get(), Speed::default());
}
