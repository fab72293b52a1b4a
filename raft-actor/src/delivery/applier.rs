//! `Applier`: applies committed entries, answers the proposals and reads that wait for them, and compares digests.
//!
//! Like the [`Group`](crate::group::Group), the applier has no thread or clock of its own. It accesses the outside
//! world only through its [`ApplierPorts`].
//!
//! Invariants:
//! - Each committed entry is applied once, in log order, and is already durable on this node. Entries that are not in
//!   memory are read from the log.
//! - A proposal gets the outcome that the ledger returns when its entry is applied. The proposal is superseded only
//!   when an entry of another term is applied in its place.
//! - If the application does not support the cluster's current versions, nothing is applied until it is upgraded.
//! - Applying yields after [`MAX_TURN_TIME`], so other messages wait at most for that time plus one command.
//!
//! Limit: the node limits the memory used by committed entries that are not applied yet. Above that limit, the node
//! sends the applier only the commit index.

mod applying;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{Entry, LogId, LogIndex, NodeId};
use raft_net::Frame;
use raft_storage::{ReadEntries, Snapshots};

use super::answers::Answers;
use super::digests::Digests;
use super::message::{Apply, FromDelivery, ToDelivery};
use super::reads::WaitingReads;
use super::replica::Replica;
use super::subscription::Log;
use crate::delivery::lag::Lag;
use crate::ledger::{ApplyProgress, Settlement};
use crate::metrics::{DeliveryMetrics, Registry};
use crate::proposals::router::AnswerSender;
use crate::proposals::{Proposal, Settled};
use crate::view::NotSent;
use crate::{NodeFailure, UnknownCause};

/// The minimum interval between two digest announcements.
const MIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);
/// How long the applier works before it yields to other messages. Such a period is a *turn*.
pub(super) const MAX_TURN_TIME: Duration = Duration::from_millis(5);
/// While applying, the clock is read after the first, second, fourth and eighth entry, and then after every 16th.
const CLOCK_CHECK_STRIDE: usize = 16;
/// The maximum number of bytes to read from the log at a time.
const MAX_READ_BYTES: usize = 1 << 20;

/// What an [`Applier`] needs from the outside world. No method blocks or calls back into the applier.
pub(crate) trait ApplierPorts {
    /// The connection to one peer.
    type Link;

    fn now(&self) -> Instant;
    /// The current time, on the same clock as [`Now::boot`](crate::view::Now::boot).
    fn boot_time(&self) -> Duration;
    fn send(&mut self, to: &Self::Link, frame: Frame) -> Result<(), NotSent>;
    fn send_to_node(&mut self, message: FromDelivery);
    /// Reports that no more entries can be applied.
    fn fail(&mut self, failure: NodeFailure);
    /// Starts reading entries from the log. The result is passed to [`Applier::entries_read`].
    fn read(&mut self, read: ReadEntries);
    /// Schedules a call to [`Applier::resume`] after the messages that are already in the mailbox.
    fn resume_later(&mut self);
    /// Calls [`Applier::apply_committed`] after a short delay. Used when the log does not have the entries yet.
    fn retry_later(&mut self);
    /// The state that the subscriptions share: recent entries, and the start of the log.
    fn log(&self) -> &Log;
    /// Publishes how far the log has been applied.
    fn publish(&mut self, progress: ApplyProgress);
}

/// Drops the waiting proposals, so their callers learn that the node has ended even if the applier's thread has died.
impl<P: ApplierPorts> Drop for Applier<P> {
    fn drop(&mut self) {
        self.lag.proposals.lock().take(|_| true);
    }
}

/// See the [module](self).
pub(crate) struct Applier<P: ApplierPorts> {
    pub(super) ports: P,
    pub(super) replica: Rc<RefCell<Replica>>,
    lag: Arc<Lag>,
    snapshots: Arc<dyn Snapshots>,
    peers: BTreeMap<NodeId, P::Link>,
    voters: BTreeSet<NodeId>,
    /// The committed entries that are in memory and not applied yet.
    committed_runs: VecDeque<Arc<[Entry]>>,
    /// The index of the last committed entry.
    target: LogIndex,
    /// Whether entries are being read from the log.
    reading: bool,
    is_resume_scheduled: bool,
    answer_sender: AnswerSender,
    waiting_reads: WaitingReads,
    pub(super) digests: Digests,
    is_leader: bool,
    announced_at: Instant,
    pub(super) metrics: DeliveryMetrics,
    /// The most recently published progress.
    published: ApplyProgress,
    /// Whether applying has failed, or the node is ending.
    pub(super) ended: bool,
    /// Whether the callers of proposals run on the applier's thread.
    shares_caller_thread: bool,
}

impl<P: ApplierPorts> Applier<P> {
    pub(crate) fn new(
        id: NodeId,
        metrics: &Registry,
        replica: Rc<RefCell<Replica>>,
        lag: Arc<Lag>,
        snapshots: Arc<dyn Snapshots>,
        shares_caller_thread: bool,
        ports: P,
    ) -> Self {
        let published = replica.borrow().progress();
        Self {
            announced_at: ports.now(),
            ports,
            replica,
            lag,
            snapshots,
            peers: BTreeMap::new(),
            voters: BTreeSet::new(),
            committed_runs: VecDeque::new(),
            target: published.index,
            reading: false,
            is_resume_scheduled: false,
            answer_sender: AnswerSender::default(),
            waiting_reads: WaitingReads::default(),
            digests: Digests::new(id, metrics),
            is_leader: false,
            metrics: DeliveryMetrics::new(metrics),
            published,
            ended: false,
            shares_caller_thread,
        }
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn ports(&self) -> &P {
        &self.ports
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn ports_mut(&mut self) -> &mut P {
        &mut self.ports
    }

    /// Handles a message from the node.
    pub(crate) fn handle(&mut self, message: ToDelivery<P::Link>) {
        match message {
            ToDelivery::Apply(apply) => self.commit(apply),
            ToDelivery::LeadershipChanged { leads } => self.set_leader(leads),
            ToDelivery::Peers { links, voters } => (self.peers, self.voters) = (links, voters),
            ToDelivery::NewLogStart(log) => self.set_log_start(log.first, log.snapshot),
            // Once the applier has ended, all other messages are dropped. A dropped read fails with
            // `ReadError::NodeEnded`.
            _ if self.ended => {}
            ToDelivery::Digest(peer) => {
                self.digests
                    .record_peer_digest(peer.from, peer.index, peer.digest, peer.announced);
                self.compare_digests(self.ports.now());
            }
            ToDelivery::Capture => self.capture(),
            ToDelivery::Reads(ready) => {
                self.waiting_reads.add(ready);
                if !self.is_resume_scheduled {
                    self.answer_reads();
                }
            }
        }
    }

    fn commit(&mut self, message: Apply) {
        match message {
            Apply::Commits(commits) => {
                for commit in commits {
                    self.target = self.target.max(commit.through);
                    if !commit.entries.is_empty() {
                        self.committed_runs.push_back(commit.entries);
                    }
                }
            }
            Apply::Restore(meta) => self.restore(&meta),
        }
        // A scheduled resume runs after the queued messages, so a series of commits does not delay those messages.
        if !self.is_resume_scheduled {
            self.apply_committed();
        }
    }

    /// Continues applying, as requested with [`ApplierPorts::resume_later`].
    pub(crate) fn resume(&mut self) {
        self.is_resume_scheduled = false;
        self.apply_committed();
    }

    fn set_leader(&mut self, is_leader: bool) {
        if self.is_leader && !is_leader {
            // The next leader may or may not have these entries. The node resends the proposals, and the ledger
            // ensures that each is applied only once.
            let mut answers = self.answers();
            for proposal in self.lag.proposals.lock().take(Proposal::may_be_sent_again) {
                answers.may_be_applied(proposal, UnknownCause::NodeEnded);
            }
            self.send_answers(answers);
        }
        self.is_leader = is_leader;
    }

    /// Captures the state for a snapshot.
    fn capture(&mut self) {
        // An outdated application has not restored the state machine, so the state would not match the ledger.
        if !self.replica.borrow().has_state() {
            return self.ports.send_to_node(FromDelivery::NotCaptured);
        }
        let captured = self.replica.borrow_mut().capture();
        match captured {
            Ok(captured) => self
                .ports
                .send_to_node(FromDelivery::CapturedState(Box::new(captured))),
            Err(failure) => self.fail(failure),
        }
    }

    /// Answers all waiting callers when the node ends.
    pub(crate) fn finish(&mut self) {
        self.ended = true;
        let mut answers = self.answers();
        for proposal in self.lag.proposals.lock().take(|_| true) {
            let error = proposal.unknown(UnknownCause::NodeEnded);
            answers.answer(proposal, Err(error));
        }
        self.send_answers(answers);
        self.waiting_reads = WaitingReads::default();
    }

    fn answers(&self) -> Answers {
        Answers::new(self.ports.now())
    }

    pub(super) fn applied(&self) -> LogIndex {
        self.replica.borrow().applied().index
    }

    fn is_turn_over(&self, began: Instant) -> bool {
        self.ports.now().saturating_duration_since(began) >= MAX_TURN_TIME
    }

    fn waits_for_program(&self) -> bool {
        self.replica.borrow().waits_for_program()
    }

    fn publish_if_changed(&mut self, progress: ApplyProgress) {
        if self.published != progress {
            self.published = progress;
            self.ports.publish(progress);
        }
    }

    /// Answers the reads whose read index has been applied.
    fn answer_reads(&mut self) {
        if self.ended {
            // The state must not be read if applying has failed or the replica has diverged. Dropping the reads
            // answers their callers with `ReadError::NodeEnded`.
            self.waiting_reads = WaitingReads::default();
            return;
        }
        let ports = &mut self.ports;
        let (again, has_more) = self
            .waiting_reads
            .answer(&self.replica.borrow(), || ports.boot_time());
        if !again.is_empty() {
            self.ports.send_to_node(FromDelivery::Reads(again));
        }
        if has_more {
            self.resume_later();
        }
    }

    fn resume_later(&mut self) {
        if !std::mem::replace(&mut self.is_resume_scheduled, true) {
            self.ports.resume_later();
        }
    }

    /// Answers the proposals of the `settled` entries, and any proposals that these entries have superseded.
    fn answer(&mut self, settled: Vec<(LogId, Option<Settlement>)>) {
        if settled.is_empty() {
            return;
        }
        let mut answers = self.answers();
        let mut waiting = self.lag.proposals.lock();
        for (at, settlement) in settled {
            let proposal = waiting.take_committed(at, |other| answers.superseded(other));
            match (proposal, settlement) {
                (Some(proposal), Some(settlement)) => {
                    answers.settled(proposal, Settled { at, settlement });
                }
                (Some(proposal), None) => answers.may_be_applied(proposal, UnknownCause::NodeEnded),
                (None, _) => {}
            }
        }
        drop(waiting);
        self.send_answers(answers);
    }

    /// Announces this node's digest, and compares it with the peers' digests. Called every 50 ms.
    pub(crate) fn sweep(&mut self) {
        // An empty batch still notifies peers of earlier answers that were dropped.
        self.send_answers(self.answers());
        let now = self.ports.now();
        if self.is_leader
            && now.saturating_duration_since(self.announced_at) >= MIN_ANNOUNCE_INTERVAL
            && let Some((index, digest)) = self.digests.announce()
        {
            self.announced_at = now;
            self.send_digest(index, digest, true);
        }
        self.compare_digests(now);
    }

    fn compare_digests(&mut self, now: Instant) {
        for (index, digest) in self.digests.take_due_digests() {
            self.send_digest(index, digest, false);
        }
        if let Err(failure) = self.digests.check(&self.voters, now) {
            self.fail(failure);
        }
    }

    fn send_digest(&mut self, index: LogIndex, digest: u128, announced: bool) {
        let frame = Frame::Digest {
            index,
            digest,
            announced,
        };
        for link in self.peers.values() {
            // A lost digest does no harm, because the next digest replaces it.
            let _ = self.ports.send(link, frame.clone());
        }
    }

    /// Sends peers the outcomes of their forwarded proposals, and returns unfinished proposals to the node.
    fn send_answers(&mut self, answers: Answers) {
        self.answer_sender.send(answers.peers, |id, frame| {
            let link = self.peers.get(&id).ok_or(NotSent::Dropped)?;
            self.ports.send(link, frame)
        });
        if !answers.returned.is_empty() {
            self.ports
                .send_to_node(FromDelivery::Returned(answers.returned));
        }
    }

    /// Stops applying, and ends the node.
    pub(super) fn fail(&mut self, failure: NodeFailure) {
        self.ended = true;
        self.ports.fail(failure);
    }
}
