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

use crate::error::storage::is_unreadable;
use crate::group::event_loop::event::Event;
use crate::group::membership::joining::Reachability;
use crate::group::view::messages::inquiry::{InquiryAnswer, InquiryRequest, JoinRequest};
use crate::group::view::messages::invitation::Invitation;
use crate::group::view::ports::WriteResults;
use crate::group::{Ports, Task, WakeReason};
use crate::ledger::ApplyProgress;
use crate::machine::call_catching_panic;
use crate::machine::snapshot_file::{CapturedState, OutgoingSnapshot};
use crate::node::Node;
use crate::node::join::{LOOKUP_TIMEOUT, ask_for_nodes, resolve_addresses};
use crate::node::parts::Components;
use crate::node::watched_store::WatchedStore;
use crate::node::write_report::WriteReport;
use crate::shared::link::{SendFailure, Urgency, send_frame};
use crate::shared::message::ToDelivery;
use crate::shared::proposal::OwnSessionReply;

/// How long a leader tries to reach a node that wants to join, after the lookup of its name.
const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a peer's answer with the addresses of the cluster's nodes.
const FIND_TIMEOUT: Duration = Duration::from_secs(2);
const FINGERPRINT_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Implements [`Ports`], the interface through which the node's logic performs I/O, with real actors and connections.
pub(crate) struct Shell {
    pub(crate) node: Addr<Node>,
    /// Whether the actor that accepts the application's requests is running.
    pub(crate) is_api_running: Box<dyn Fn() -> bool>,
    pub(crate) components: Components,
    pub(crate) log_reader: Addr<LogReads>,
    pub(crate) snapshots: Arc<WatchedStore>,
    pub(crate) write_report: WriteReport,
    pub(crate) apply_progress: watch::Receiver<ApplyProgress>,
    pub(crate) local_node: LocalNode,
    pub(crate) limits: Limits,
    pub(crate) tls: Option<Tls>,
    pub(crate) encoder: FrameEncoder,
    /// Each thread that computes a fingerprint holds a receiver, so that a shutdown can wait for these threads.
    pub(crate) fingerprints: watch::Sender<()>,
    pub(crate) pending_actions: ContextActions,
}

/// The actions that the actor runs after it has handled an event.
#[derive(Debug, Default)]
pub(crate) struct ContextActions {
    pub(crate) wake_for_proposals: bool,
    pub(crate) wake_for_reads: bool,
    pub(crate) wake_for_writes: bool,
    /// A pending change to the batch timer; see [`Ports::set_batch_timer`].
    pub(crate) batch_timer_change: Option<Option<Duration>>,
    pub(crate) should_stop: bool,
}

impl Ports for Shell {
    type Link = PeerSender;

    fn connect(&mut self, peer: NodeId) -> PeerSender {
        let events = self.node.clone().recipient();
        let sender =
            PeerConnection::start(peer, self.local_node.clone(), self.limits.clone(), events);
        self.components.peer_senders.insert(peer, sender.clone());
        sender
    }

    fn disconnect(&mut self, peer: NodeId, link: &PeerSender) {
        link.stop();
        self.components.peer_senders.remove(peer);
    }

    fn send(&mut self, to: &PeerSender, frame: Frame, urgency: Urgency) -> Result<(), SendFailure> {
        send_frame(&mut self.encoder, to, frame, urgency)
    }

    fn local(&self) -> &LocalNode {
        &self.local_node
    }

    fn write(&mut self, writes: Vec<Persist>) {
        self.components.storage.do_send(Write(writes));
    }

    fn take_written(&mut self) -> WriteResults {
        self.write_report.take_results()
    }

    fn set_write_wakeup(&mut self, awaited: bool) {
        if self.write_report.set_awaited(awaited) {
            self.pending_actions.wake_for_writes = true;
        }
    }

    fn deliver(&mut self, message: ToDelivery<PeerSender>) {
        self.components.delivery.do_send(message);
    }

    fn applied(&self) -> ApplyProgress {
        *self.apply_progress.borrow()
    }

    fn wake(&mut self, wake: WakeReason) {
        match wake {
            WakeReason::Proposals => self.pending_actions.wake_for_proposals = true,
            WakeReason::Reads => self.pending_actions.wake_for_reads = true,
        }
    }

    fn set_batch_timer(&mut self, time: Option<Duration>) {
        self.pending_actions.batch_timer_change = Some(time);
    }

    fn start(&mut self, task: Task) {
        match task {
            Task::ReadLog(request, read) => {
                let sent = self.log_reader.send(read);
                self.forward(sent, move |result| match result {
                    Err(error) if is_unreadable(&error) => Event::EntriesUnreadable(request, read),
                    result => Event::EntriesRead(request, result),
                });
            }
            Task::Fingerprint {
                index,
                writer,
                pace,
                requester,
            } => {
                let node = self.node.clone();
                let running = self.fingerprints.subscribe();
                actix_rt::task::spawn_blocking(move || {
                    let parts = crate::comparison::Fingerprint::compute(
                        writer,
                        Some(pace),
                        Some(requester),
                    );
                    drop(running);
                    node.do_send(Event::Fingerprint(index, parts));
                });
            }
            Task::Check(position) => {
                let store = Arc::clone(&self.snapshots);
                let node = self.node.clone();
                actix_rt::task::spawn_blocking(move || {
                    let (bytes, next) = store.check_next(position);
                    node.do_send(Event::Checked(bytes, next));
                });
            }
            // If the storage actor has died, the node detects that on the next tick.
            Task::Record { update, then } => {
                // A new clone of an actor's address can always queue one message, even in a full mailbox. So no later
                // write overtakes this update.
                let sent = self.components.storage.clone().send(update);
                self.forward(sent, move |result| Event::MetadataWritten(then, result));
            }
            Task::WriteSnapshot { captured, meta } => self.write_snapshot(captured, meta),
            Task::SendSnapshot {
                cluster,
                to,
                address,
                file,
                message,
            } => self.send_snapshot(cluster, to, address, file, message),
            Task::RemoveSnapshot(last) => {
                let snapshots = Arc::clone(&self.snapshots);
                actix_rt::task::spawn_blocking(move || {
                    if let Err(error) = snapshots.remove(last) {
                        tracing::warn!(%last, "cannot remove an unused snapshot: {error}");
                    }
                });
            }
            Task::CheckReachability {
                request,
                certificate,
            } => self.check_reachability(request, certificate),
            Task::FindNodes { address, cluster } => self.find_nodes(address, cluster),
            Task::Invite {
                address,
                encoded_request,
                invitation,
            } => self.send_invitation(address, encoded_request, invitation),
            Task::GetListenerStats => {
                let sent = self.components.listener.send(GetListenerStats);
                self.forward(sent, Event::ListenerStats);
            }
            Task::MeasureResources {
                folder,
                snapshot,
                first,
                log_time_ms,
            } => self.measure_resources(folder, snapshot, first, log_time_ms),
            Task::CloseComponents(delay, mode) => {
                self.write_report.mute();
                self.components.snapshot_sender.stop();

                let fingerprints = self.fingerprints.clone();
                let closing = self.components.clone().stop_all(mode);
                let node = self.node.clone();
                actix_rt::spawn(async move {
                    if !delay.is_zero() {
                        tokio::time::sleep(delay).await;
                    }
                    // A cancelled fingerprint keeps the database open until it has returned.
                    let _ = timeout(FINGERPRINT_EXIT_TIMEOUT, fingerprints.closed()).await;
                    node.do_send(Event::ComponentsClosed(closing.await));
                });
            }
            Task::StopActor => self.pending_actions.should_stop = true,
        }
    }

    fn own_session_reply(&mut self) -> OwnSessionReply {
        let node = self.node.clone();
        Box::new(move |opened| node.do_send(Event::OwnSessionOpened(opened)))
    }

    fn stopped_component(&self) -> Option<&'static str> {
        let parts = [
            ("the storage", self.components.storage.connected()),
            ("the log reader", self.log_reader.connected()),
            ("delivery", self.components.delivery.connected()),
            ("the listener", self.components.listener.connected()),
            ("the actor for requests", (self.is_api_running)()),
        ];
        parts
            .into_iter()
            .find(|(_, connected)| !connected)
            .map(|(part, _)| part)
    }
}

impl Shell {
    /// Passes the answer of another actor to the node as an event. If that actor has died, there is no event.
    fn forward<R: 'static>(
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
        let snapshots = Arc::clone(&self.snapshots);
        let node = self.node.clone();
        let last = meta.clone();
        let write = move || {
            let began = Instant::now();
            let result = call_catching_panic(|| captured.write(snapshots.as_ref(), &meta))
                .unwrap_or_else(|panic| Err(panic.into()));
            let took = began.elapsed();
            node.do_send(Event::SnapshotWritten { meta, result, took });
        };

        let thread = std::thread::Builder::new().name("raft-snapshot".to_owned());
        if let Err(error) = thread.spawn(write) {
            self.node.do_send(Event::SnapshotWritten {
                meta: last,
                result: Err(error.into()),
                took: Duration::ZERO,
            });
        }
    }

    fn send_snapshot(
        &self,
        cluster: Option<ClusterId>,
        to: NodeId,
        address: Option<String>,
        file: raft_core::LogId,
        message: InstallSnapshot,
    ) {
        let last = message.snapshot.last;
        match (self.snapshots.open(file), address) {
            (Ok(source), Some(address)) => {
                tracing::info!(peer = %to, %last, bytes = source.info().bytes, "sending a snapshot to node {to}");
                let outgoing = OutgoingSnapshot { source, cluster };
                let offer = outgoing.to_offer(message);
                let source = Box::new(outgoing);
                let told = self.node.clone().recipient();
                self.components
                    .snapshot_sender
                    .send(to, address, offer, source, told);
            }
            (source, _) => {
                if let Err(error) = source {
                    tracing::error!(peer = %to, %last, "cannot send the snapshot: {error}");
                }
                self.node.do_send(Event::SnapshotNotSent(to));
            }
        }
    }

    /// Starts a task that opens connections for this node.
    fn spawn_inquiry(&self, task: impl Future<Output = ()> + 'static) {
        actix_rt::spawn(self.local_node.dialling(task));
    }

    fn check_reachability(&self, request: JoinRequest, certificate: Option<PeerCertificate>) {
        let tls = self.tls.clone();
        let node = self.node.clone();
        let incarnation: Incarnation = request.incarnation();
        self.spawn_inquiry(async move {
            // The lookup has its own timeout. After that timeout, the addresses from the previous lookup are used.
            let began = Instant::now();
            let mut addresses = resolve_addresses(std::slice::from_ref(&request.address)).await;
            let is_lookup_slow = began.elapsed() >= LOOKUP_TIMEOUT;
            // `inquire` would wait again for a name that is not resolved yet.
            if is_lookup_slow {
                addresses.retain(|address| *address != request.address);
            }

            let limits = Limits::default();
            let confirmation = InquiryAnswer::confirm(incarnation);
            let question = InquiryRequest::reach(incarnation).encode();
            let is_reached = async {
                for address in &addresses {
                    let answer = inquire(address, question.clone(), tls.as_ref(), &limits).await;
                    if let Ok(bytes) = answer
                        && InquiryAnswer::decode(&bytes).as_ref() == Some(&confirmation)
                    {
                        return true;
                    }
                }
                false
            };

            let reachability = match timeout(REACHABILITY_TIMEOUT, is_reached).await {
                Ok(true) => Reachability::Reached,
                _ if is_lookup_slow => Reachability::SlowLookup,
                _ => Reachability::Unreachable,
            };
            node.do_send(Event::ReachabilityChecked {
                request,
                certificate,
                reachability,
            });
        });
    }

    fn find_nodes(&self, address: String, cluster: ClusterId) {
        let tls = self.tls.clone();
        let node = self.node.clone();
        self.spawn_inquiry(async move {
            let addresses = std::slice::from_ref(&address);
            let answers = ask_for_nodes(addresses, cluster, tls.as_ref(), FIND_TIMEOUT).await;
            for (_, answer) in answers {
                match answer {
                    InquiryAnswer::Nodes(nodes) => node.do_send(Event::NodesFound(nodes)),
                    InquiryAnswer::Other => node.do_send(Event::OtherClusterFound(address.clone())),
                    _ => {}
                }
            }
        });
    }

    fn send_invitation(&self, address: String, question: bytes::Bytes, invitation: Invitation) {
        let tls = self.tls.clone();
        let node = self.node.clone();
        self.spawn_inquiry(async move {
            // An invitation is sent only once, so wait for a slow lookup first. `inquire` then uses its result, or
            // reports its error.
            if !raft_net::is_within_process(&address) {
                let left = invitation.deadline.saturating_duration_since(Instant::now());
                let _ = raft_net::look_up(&address, left / 2).await;
            }

            let limits = Limits::default();
            let asked = inquire(&address, question, tls.as_ref(), &limits);
            let answer = match timeout_at(invitation.deadline.into(), asked).await {
                Ok(Ok(bytes)) => {
                    InquiryAnswer::decode(&bytes).ok_or_else(|| "its answer is invalid".to_owned())
                }
                Ok(Err(error)) if !Invitation::may_have_arrived(&error) => Err(error.to_string()),
                _ => {
                    tracing::warn!("{address} has not answered an invitation: if a node waits there, it may still join");
                    invitation.time_out(Instant::now());
                    return;
                }
            };

            node.do_send(Event::InvitationAnswered {
                address,
                answer,
                invitation,
            });
        });
    }
}
