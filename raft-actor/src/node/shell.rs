//! The [`Ports`] of a running node: its actors, connections and threads.
//!
//! Invariants:
//! - Slow work runs in its own task or thread, which sends the result to the node's actor as an [`Event`].
//! - Actions that need the actor's context are collected in [`ContextActions`], and run after the event is handled.

use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::{ClusterId, Incarnation, InstallSnapshot, NodeId, Persist, SnapshotMeta};
use raft_net::{
    Frame, FrameEncoder, GetListenerStats, Limits, LocalNode, PeerCertificate, PeerConnection,
    PeerSender, Tls, inquire,
};
use raft_storage::{LogReads, Snapshots, Write};
use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use crate::RaftActor;
use crate::group::event::Event;
use crate::group::ports::{Ports, Task, ToDelivery, Wake, Written};
use crate::ledger::ApplyProgress;
use crate::machine::call_catching_panic;
use crate::membership::joining::{
    InquiryAnswer, InquiryRequest, Invitation, JoinRequest, Reachability,
};
use crate::node::Node;
use crate::node::join::ask_for_nodes;
use crate::node::parts::Parts;
use crate::node::write_report::WriteReport;
use crate::proposals::OwnSessionReply;
use crate::snapshots::file::{CapturedState, OutgoingSnapshot};
use crate::view::link::send_frame;
use crate::view::{NotSent, Urgency};

/// How long a leader tries to reach a node that wants to join.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a peer's answer with the addresses of the cluster's nodes.
const FIND_TIMEOUT: Duration = Duration::from_secs(2);

/// Implements [`Ports`] for a real node. See the [module documentation](self).
pub(crate) struct Shell {
    pub(crate) node: Addr<Node>,
    pub(crate) front: Addr<RaftActor>,
    pub(crate) parts: Parts,
    pub(crate) reads: Addr<LogReads>,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) report: WriteReport,
    pub(crate) progress: watch::Receiver<ApplyProgress>,
    pub(crate) local: LocalNode,
    pub(crate) limits: Limits,
    pub(crate) tls: Option<Tls>,
    pub(crate) encoder: FrameEncoder,
    pub(crate) next: ContextActions,
}

/// The actions that the actor runs after it has handled an event.
#[derive(Debug, Default)]
pub(crate) struct ContextActions {
    pub(crate) proposals: bool,
    pub(crate) reads: bool,
    pub(crate) disk: bool,
    /// A pending change to the batch timer; see [`Ports::set_batch_timer`].
    pub(crate) gather: Option<Option<Duration>>,
    pub(crate) stop: bool,
}

impl Ports for Shell {
    type Link = PeerSender;

    fn connect(&mut self, peer: NodeId) -> PeerSender {
        let events = self.node.clone().recipient();
        let sender = PeerConnection::start(peer, self.local.clone(), self.limits.clone(), events);
        self.parts.senders.insert(peer, sender.clone());
        sender
    }

    fn disconnect(&mut self, peer: NodeId, link: &PeerSender) {
        link.stop();
        self.parts.senders.remove(peer);
    }

    fn send(&mut self, to: &PeerSender, frame: Frame, urgency: Urgency) -> Result<(), NotSent> {
        #[cfg(feature = "simulation")]
        crate::simulation::tape::sent(self.local.node(), to.peer(), &frame);
        send_frame(&mut self.encoder, to, frame, urgency)
    }

    fn local(&self) -> &LocalNode {
        &self.local
    }

    fn write(&mut self, writes: Vec<Persist>) {
        self.parts.storage.do_send(Write(writes));
    }

    fn written(&mut self) -> Written {
        self.report.take()
    }

    fn await_write(&mut self, awaited: bool) {
        self.next.disk |= self.report.set_awaited(awaited);
    }

    fn deliver(&mut self, message: ToDelivery<PeerSender>) {
        self.parts.delivery.do_send(message);
    }

    fn applied(&self) -> ApplyProgress {
        *self.progress.borrow()
    }

    fn wake(&mut self, wake: Wake) {
        match wake {
            Wake::Proposals => self.next.proposals = true,
            Wake::Reads => self.next.reads = true,
        }
    }

    fn set_batch_timer(&mut self, time: Option<Duration>) {
        self.next.gather = Some(time);
    }

    fn start(&mut self, task: Task) {
        match task {
            Task::Read(request, read) => {
                let sent = self.reads.send(read);
                self.report(sent, move |result| Event::EntriesRead(request, result));
            }
            // If the storage actor has died, the node detects that on the next tick.
            Task::Record { record, then } => {
                let sent = self.parts.storage.send(record);
                self.report(sent, move |result| Event::MetadataWritten(then, result));
            }
            Task::WriteSnapshot { captured, meta } => self.write_snapshot(captured, meta),
            Task::SendSnapshot {
                to,
                address,
                message,
            } => self.send_snapshot(to, address, message),
            Task::RemoveSnapshot(last) => {
                let snapshots = Arc::clone(&self.snapshots);
                actix_rt::task::spawn_blocking(move || {
                    if let Err(error) = snapshots.remove(last) {
                        tracing::warn!(%last, "cannot remove an unused snapshot: {error}");
                    }
                });
            }
            Task::Reach {
                request,
                certificate,
                has_switched,
            } => self.reach(request, certificate, has_switched),
            Task::FindNodes { address, cluster } => self.find_nodes(address, cluster),
            Task::Invite {
                address,
                question,
                invitation,
            } => self.invite(address, question, invitation),
            Task::GetListenerStats => {
                let sent = self.parts.listener.send(GetListenerStats);
                self.report(sent, Event::ListenerStats);
            }
            Task::Close => {
                self.report.mute();
                self.parts.snapshots.stop();
                let (closing, node) = (self.parts.clone().release(), self.node.clone());
                actix_rt::spawn(async move { node.do_send(Event::PartsClosed(closing.await)) });
            }
            Task::Stop => self.next.stop = true,
        }
    }

    fn own_session_reply(&mut self) -> OwnSessionReply {
        let node = self.node.clone();
        Box::new(move |opened| node.do_send(Event::OwnSessionOpened(opened)))
    }

    fn stopped_part(&self) -> Option<&'static str> {
        let parts = [
            ("the storage", self.parts.storage.connected()),
            ("the log reader", self.reads.connected()),
            ("delivery", self.parts.delivery.connected()),
            ("the listener", self.parts.listener.connected()),
            ("the actor for requests", self.front.connected()),
        ];
        let mut parts = parts.into_iter();
        parts
            .find(|(_, connected)| !connected)
            .map(|(part, _)| part)
    }
}

impl Shell {
    /// Passes the answer of another actor to the node as an event. If that actor has died, there is no event.
    fn report<R: 'static>(
        &self,
        sent: impl Future<Output = Result<R, MailboxError>> + 'static,
        event: impl FnOnce(R) -> Event + 'static,
    ) {
        let node = self.node.clone();
        actix_rt::spawn(async move {
            if let Ok(answer) = sent.await {
                node.do_send(event(answer));
            }
        });
    }

    fn write_snapshot(&self, captured: Box<CapturedState>, meta: SnapshotMeta) {
        let (snapshots, node) = (Arc::clone(&self.snapshots), self.node.clone());
        let last = meta.clone();
        let write = move || {
            let began = Instant::now();
            let written = call_catching_panic(|| captured.write(snapshots.as_ref(), &meta));
            let result = written.and_then(|written| written);
            let took = began.elapsed();
            node.do_send(Event::SnapshotWritten { meta, result, took });
        };
        let thread = std::thread::Builder::new().name("raft-snapshot".to_owned());
        if let Err(error) = thread.spawn(write) {
            self.node.do_send(Event::SnapshotWritten {
                meta: last,
                result: Err(error.to_string()),
                took: Duration::ZERO,
            });
        }
    }

    fn send_snapshot(&self, to: NodeId, address: Option<String>, message: InstallSnapshot) {
        let last = message.snapshot.last;
        match (self.snapshots.open(last), address) {
            (Ok(source), Some(address)) => {
                tracing::info!(peer = %to, %last, bytes = source.info().bytes, "sending a snapshot to node {to}");
                let outgoing = OutgoingSnapshot(source);
                let offer = outgoing.offer(message);
                let (source, told) = (Box::new(outgoing), self.node.clone().recipient());
                let sender = &self.parts.snapshots;
                sender.send(to, address, offer, source, told);
            }
            (source, _) => {
                if let Err(error) = source {
                    tracing::error!(peer = %to, %last, "cannot send the snapshot: {error}");
                }
                self.node.do_send(Event::SnapshotNotSent(to));
            }
        }
    }

    fn reach(
        &self,
        request: JoinRequest,
        certificate: Option<PeerCertificate>,
        has_switched: bool,
    ) {
        let (tls, node) = (self.tls.clone(), self.node.clone());
        let incarnation: Incarnation = request.incarnation();
        actix_rt::spawn(async move {
            let limits = Limits {
                connect_timeout: REACH_TIMEOUT,
                ..Limits::default()
            };
            let is_there = async |question: InquiryRequest| {
                let asked = inquire(&request.address, question.encode(), tls.as_ref(), &limits);
                let answer = timeout(REACH_TIMEOUT, asked).await;
                let answer = answer.ok().and_then(Result::ok);
                answer.and_then(|bytes| InquiryAnswer::decode(&bytes))
                    == Some(InquiryAnswer::here(incarnation))
            };
            let found =
                if has_switched && is_there(InquiryRequest::reach_upgraded(incarnation)).await {
                    Reachability::Reached
                } else if !is_there(InquiryRequest::reach(incarnation)).await {
                    Reachability::Unreachable
                } else if has_switched {
                    Reachability::TooOld
                } else {
                    Reachability::Reached
                };
            node.do_send(Event::ReachabilityChecked {
                request,
                certificate,
                found,
            });
        });
    }

    fn find_nodes(&self, address: String, cluster: ClusterId) {
        let (tls, node) = (self.tls.clone(), self.node.clone());
        actix_rt::spawn(async move {
            for (_, answer) in ask_for_nodes(&[address], cluster, tls.as_ref(), FIND_TIMEOUT).await
            {
                if let InquiryAnswer::Nodes(nodes) = answer {
                    node.do_send(Event::NodesFound(nodes));
                }
            }
        });
    }

    fn invite(&self, address: String, question: bytes::Bytes, invitation: Invitation) {
        let (tls, node) = (self.tls.clone(), self.node.clone());
        actix_rt::spawn(async move {
            let limits = Limits::default();
            let asked = inquire(&address, question, tls.as_ref(), &limits);
            let answer = match timeout_at(invitation.until.into(), asked).await {
                Ok(Ok(bytes)) => {
                    InquiryAnswer::decode(&bytes).ok_or_else(|| "its answer is invalid".to_owned())
                }
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err("no answer".to_owned()),
            };
            node.do_send(Event::InvitationAnswered {
                address,
                answer,
                invitation,
            });
        });
    }
}
