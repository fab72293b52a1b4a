//! Nodes that are too old to run beside this release, because they do not support library version 4.

use std::sync::Arc;

use actix::prelude::*;
use raft_actor::errors::JoinError;
use raft_actor::members::ClusterId;
use raft_actor::messages::GetReport;
use raft_actor::monitoring::{MemberReport, NodeStatus, Phase, UnhealthyReason};
use raft_actor::{Config, NodeId, RaftActor, StartError};
use raft_core::Incarnation;
use raft_net::{
    Abilities, ChunkSink, DiskState, Inbound, Inquiry, KnownMember, Limits, Listener, LocalNode,
    PeerConnection, PeerEvent, PeerSender, Recipients, Refusal, SnapshotArrived, SnapshotOffer,
    SnapshotReceiver, StopListener,
};

use crate::support::{
    CapturedLogs, Cluster, Host, NEVER, Requests, election_timeout, in_time, wait_until,
};

const ADVICE: &str =
    "give both nodes the same program, or upgrade in steps, as docs/older-releases.md describes";

/// One of the nodes 1 to 3. It has the required features, but only library version 3, and understands no inquiry.
struct OldNode {
    local: LocalNode,
    receiver: Addr<Receiver>,
    listener: Addr<Listener>,
}

impl OldNode {
    fn start(id: u64, host: &Host, cluster: Option<ClusterId>, folder: Incarnation) -> Self {
        let member = KnownMember {
            incarnation: None,
            address: String::new(),
            tls_name: None,
        };
        let members = [1, 2, 3].map(|id| (NodeId(id), member.clone())).into();
        let local = LocalNode::new(
            NodeId(id),
            folder,
            1,
            cluster,
            members,
            DiskState::default(),
        );

        let mut abilities = Abilities::default();
        abilities.features = Abilities::REQUIRED;
        abilities.library_version = 3;
        local.set_abilities(abilities);

        let receiver = Receiver.start();
        let recipients = Recipients {
            inbound: receiver.clone().recipient(),
            events: receiver.clone().recipient(),
            arrived: receiver.clone().recipient(),
            visits: receiver.clone().recipient(),
        };
        let bound = Listener::bind(&host.address).unwrap();
        let listener = bound.start(
            local.clone(),
            Limits::default(),
            recipients,
            Arc::new(Receiver),
        );

        Self {
            local,
            receiver,
            listener,
        }
    }

    /// Dials node 1 at `host`, until the returned sender is stopped.
    fn dial(&self, host: &Host) -> PeerSender {
        self.local.list(NodeId(1), &host.address);
        let events = self.receiver.clone().recipient();
        PeerConnection::start(NodeId(1), self.local.clone(), Limits::default(), events)
    }
}

/// Receives what other nodes send to an [`OldNode`].
struct Receiver;

impl Actor for Receiver {
    type Context = Context<Self>;
}

impl Handler<Inquiry> for Receiver {
    type Result = ();

    fn handle(&mut self, inquiry: Inquiry, _: &mut Self::Context) {
        let what = "an unknown request".to_owned();
        let _ = inquiry.reply.send(Err(Refusal::Malformed { what }));
    }
}

impl Handler<PeerEvent> for Receiver {
    type Result = ();

    fn handle(&mut self, _: PeerEvent, _: &mut Self::Context) {}
}

impl Handler<Inbound> for Receiver {
    type Result = ();

    fn handle(&mut self, _: Inbound, _: &mut Self::Context) {}
}

impl Handler<SnapshotArrived> for Receiver {
    type Result = bool;

    fn handle(&mut self, _: SnapshotArrived, _: &mut Self::Context) -> bool {
        false
    }
}

impl SnapshotReceiver for Receiver {
    fn begin(&self, _: NodeId, _: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> {
        Err("this node takes no snapshot".to_owned())
    }
}

/// Waits for a log line that has the advice and all `parts`.
async fn wait_for_advice(logs: &CapturedLogs, parts: &[&str]) {
    let matches =
        |line: &String| line.contains(ADVICE) && parts.iter().all(|part| line.contains(part));
    let what = format!("the advice in a log line with {parts:?}");
    wait_until(what, async || logs.lines().iter().any(matches)).await;
}

/// A node that has not known a leader yet ends if a majority refuses it for some other reasons.
#[actix::test]
async fn a_node_outlasts_a_majority_of_old_members_and_serves_after_their_upgrade() {
    let (logs, _guard) = CapturedLogs::capture("warn");
    let mut cluster = Cluster::plain(3).configure(Config::current_thread).start();
    cluster[1].commit("before").await;
    let status = cluster[1].status().await;
    cluster.shut_down().await;

    let old = [2, 3].map(|id| {
        let folder = status.configuration.folders()[&NodeId(id)];
        OldNode::start(id, cluster.host(id), status.cluster, folder)
    });
    cluster.spawn(1);
    let sender = old[0].dial(cluster.host(1));
    wait_for_advice(&logs, &["refused a connection", "node 2 runs"]).await;

    let has_advice = |member: &MemberReport| matches!(&member.unhealthy, Some(UnhealthyReason::NotConnected(why)) if why.contains(ADVICE));
    wait_until("the advice for both members", async || {
        let report = cluster[1].ask(GetReport::cluster()).await.unwrap();
        report.members[1..].iter().all(has_advice)
    })
    .await;

    sender.stop();
    for node in old {
        node.listener.send(StopListener).await.unwrap();
    }
    cluster.spawn(2);
    cluster[1].commit("after").await;
}

#[actix::test]
async fn a_new_cluster_does_not_form_with_old_peers() {
    let mut cluster = Cluster::plain(3);
    let _old = [2, 3].map(|id| OldNode::start(id, cluster.host(id), None, Incarnation(id.into())));
    cluster.spawn(1);

    let advises_both = |status: &NodeStatus| {
        let Phase::Forming { waiting_for } = &status.phase else {
            panic!("{:?}", status.phase);
        };
        let advised = waiting_for.iter().filter(|(_, why)| why.contains(ADVICE));
        advised.count() == 2
    };
    cluster[1].wait_for("the advice", advises_both).await;
}

#[actix::test]
async fn an_empty_node_leads_no_second_cluster_while_an_old_member_dials_it() {
    let host = Host::new();
    let old = OldNode::start(2, &Host::new(), Some(ClusterId(7)), Incarnation(2));
    let _sender = old.dial(&host);

    // The node waits for an election timeout, so the member has time to dial it.
    let config = election_timeout(NEVER)(host.config());
    let error = in_time(RaftActor::start(config.lead())).await.unwrap_err();
    assert!(
        matches!(error, StartError::Join(JoinError::Expected { .. })),
        "{error}"
    );
}

#[actix::test]
async fn an_empty_node_waits_for_a_listed_node_that_is_too_old_to_answer() {
    let (logs, _guard) = CapturedLogs::capture("info");
    let hosts = [Host::new(), Host::new()];
    let _old = OldNode::start(2, &hosts[1], Some(ClusterId(7)), Incarnation(2));

    let list = hosts.iter().map(|host| &host.address);
    let config = hosts[0].config().cluster(list).current_thread();
    let start = actix::spawn(RaftActor::start(config));
    wait_for_advice(&logs, &["waiting for", &hosts[1].address]).await;
    assert!(!start.is_finished());
}
