//! `Applier`: applies committed entries, answers the proposals and reads that wait for them, and compares digests.
//!
//! It is a value without threads and clocks, like the [`Group`](crate::group::Group), and reaches everything else
//! through its [`ApplierPorts`].
//!
//! Invariants:
//! - It applies each committed entry once, in log order. The entries are durable on this node. Those that are not in
//!   memory are read from the log.
//! - A proposal gets the outcome that the ledger returns when its entry is applied. It is superseded only when an entry
//!   of another term is applied in its place.
//! - A program that does not support the current versions applies nothing. The node waits for a newer program.
//! - Applying yields after [`TURN`], so other messages wait no longer than for that and one command.
//!
//! Limit: the node limits the committed entries that wait in memory. Beyond that, it passes only their index.

mod applying;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{Entry, LogId, LogIndex, NodeId};
use raft_net::Frame;
use raft_storage::{ReadEntries, Snapshots};

use super::answers::Answers;
use super::digests::{Digests, Verdict};
use super::message::{Apply, FromDelivery, LeadershipChanged, PeerDigest};
use super::reads::{Reads, ReadsReady};
use super::replica::Replica;
use crate::delivery::lag::Lag;
use crate::ledger::ApplyProgress;
use crate::ledger::Settlement;
use crate::metrics::{DeliveryMetrics, Registry};
use crate::proposals::router::AnswerSender;
use crate::proposals::{Proposal, Settled};
use crate::snapshots::LogBegins;
use crate::view::NotSent;
use crate::{NodeFailure, UnknownCause};

/// The shortest pause between two announcements of a digest.
const ANNOUNCE: Duration = Duration::from_millis(100);
/// The time that one turn spends on applying.
pub(super) const TURN: Duration = Duration::from_millis(5);
/// The clock is read after the first, second, fourth and eighth entry, and then after every 16th.
const LOOK_AT_CLOCK: usize = 16;
/// Entries that are read from the log at once, in bytes.
const READ_BYTES: usize = 1 << 20;

/// What an [`Applier`] needs from the world outside it. No method waits or calls back.
pub(crate) trait ApplierPorts {
    /// The connection to one peer.
    type Link;

    fn now(&self) -> Instant;
    /// The time on the same clock as [`Now::boot`](crate::view::Now::boot).
    fn boot_time(&self) -> Duration;
    fn send(&mut self, to: &Self::Link, frame: Frame) -> Result<(), NotSent>;
    /// Sends something to the node.
    fn tell(&mut self, told: FromDelivery);
    /// Reports that no more entries can be applied.
    fn fail(&mut self, failure: NodeFailure);
    /// Reads entries of the log. [`Applier::entries_read`] receives them.
    fn read(&mut self, read: ReadEntries);
    /// Calls [`Applier::resume`] after the messages that are already waiting.
    fn go_on_later(&mut self);
    /// Calls [`Applier::go_on`] after a moment, because the log does not have the entries yet.
    fn try_later(&mut self);
    /// Makes these applied entries available to subscribers.
    fn applied(&mut self, run: &Arc<[Entry]>, part: Range<usize>);
    /// A snapshot has replaced the applied entries.
    fn replaced(&mut self);
    /// The log now begins at `first`. Returns the first entry for which the ledger must still know whether its command
    /// was suppressed.
    fn log_begins(&mut self, first: LogIndex, snapshot: LogId) -> LogIndex;
    /// Publishes how far commands are applied.
    fn show(&mut self, progress: ApplyProgress);
}

/// If the applier's thread has died, the callers learn that the node has ended.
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
    /// Committed entries that are not applied yet, as far as they are in memory.
    ready: VecDeque<Arc<[Entry]>>,
    /// The last committed entry.
    target: LogIndex,
    /// Whether entries are being read from the log.
    reading: bool,
    going_on: bool,
    answer_sender: AnswerSender,
    waiting_reads: Reads,
    pub(super) digests: Digests,
    leadership: LeadershipChanged,
    announced_at: Instant,
    pub(super) metrics: DeliveryMetrics,
    /// The progress that was published last.
    shown: ApplyProgress,
    /// Whether it has failed, or the node is ending.
    pub(super) ended: bool,
    /// Whether the callers run on the same thread.
    is_with_callers: bool,
}

impl<P: ApplierPorts> Applier<P> {
    pub(crate) fn new(
        id: NodeId,
        metrics: &Registry,
        replica: Rc<RefCell<Replica>>,
        lag: Arc<Lag>,
        snapshots: Arc<dyn Snapshots>,
        is_with_callers: bool,
        ports: P,
    ) -> Self {
        let shown = replica.borrow().progress();
        Self {
            announced_at: ports.now(),
            ports,
            replica,
            lag,
            snapshots,
            peers: BTreeMap::new(),
            voters: BTreeSet::new(),
            ready: VecDeque::new(),
            target: shown.index,
            reading: false,
            going_on: false,
            answer_sender: AnswerSender::default(),
            waiting_reads: Reads::default(),
            digests: Digests::new(id, metrics),
            leadership: LeadershipChanged { leads: false },
            metrics: DeliveryMetrics::new(metrics),
            shown,
            ended: false,
            is_with_callers,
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

    /// Adds committed entries.
    pub(crate) fn commit(&mut self, message: Apply) {
        match message {
            Apply::Commits(commits) => {
                for commit in commits {
                    self.target = self.target.max(commit.through);
                    if !commit.entries.is_empty() {
                        self.ready.push_back(commit.entries);
                    }
                }
            }
            Apply::Restore(meta) => self.restore(&meta),
        }
        // If the applier is already set to continue later, it does so after the waiting messages, so that a series of
        // commits does not delay them.
        if !self.going_on {
            self.go_on();
        }
    }

    /// Does what [`ApplierPorts::go_on_later`] has requested.
    pub(crate) fn resume(&mut self) {
        self.going_on = false;
        self.go_on();
    }

    /// This node has become the leader, or has stopped leading.
    pub(crate) fn leads(&mut self, leadership: LeadershipChanged) {
        if self.leadership.leads && !leadership.leads {
            // The next leader may have these entries or not. The node sends them again, and they are applied once.
            let mut answers = self.answers();
            for proposal in self.lag.proposals.lock().take(Proposal::may_be_sent_again) {
                answers.may_be_applied(proposal, UnknownCause::NodeEnded);
            }
            self.tell(answers);
        }
        self.leadership = leadership;
    }

    pub(crate) fn set_peers(&mut self, links: BTreeMap<NodeId, P::Link>, voters: BTreeSet<NodeId>) {
        (self.peers, self.voters) = (links, voters);
    }

    /// The log has been compacted.
    pub(crate) fn log_begins(&mut self, LogBegins { first, snapshot }: LogBegins) {
        self.begins(first, snapshot);
    }

    /// A peer has sent its digest.
    pub(crate) fn heard_digest(&mut self, said: PeerDigest) {
        if !self.ended {
            self.digests
                .heard(said.from, said.index, said.digest, said.announced);
            self.compare_digests(self.ports.now());
        }
    }

    /// Captures the state for a snapshot.
    pub(crate) fn capture(&mut self) {
        // If the state machine does not have the state that belongs to the ledger, both must not be captured together.
        // The node waits for a newer program, and takes its next snapshot then.
        if self.ended {
            return;
        }
        if !self.replica.borrow().has_state() {
            return self.ports.tell(FromDelivery::NotCaptured);
        }
        let captured = self.replica.borrow_mut().capture();
        match captured {
            Ok(captured) => self.ports.tell(FromDelivery::Captured(Box::new(captured))),
            Err(failure) => self.fail(failure),
        }
    }

    /// Answers these reads when enough entries are applied.
    pub(crate) fn read(&mut self, ready: ReadsReady) {
        if self.ended {
            return; // Dropping the reads answers their callers with `ReadError::NodeEnded`.
        }
        self.waiting_reads.add(ready);
        // If the applier is already set to continue later, it answers the reads then.
        if !self.going_on {
            self.answer_reads();
        }
    }

    /// The node ends. All waiting callers are answered.
    pub(crate) fn finish(&mut self) {
        self.ended = true;
        let mut answers = self.answers();
        for proposal in self.lag.proposals.lock().take(|_| true) {
            let error = proposal.unknown(UnknownCause::NodeEnded);
            answers.give(proposal, Err(error));
        }
        self.tell(answers);
        self.waiting_reads = Reads::default();
    }

    fn answers(&self) -> Answers {
        Answers::new(self.ports.now())
    }

    pub(super) fn applied(&self) -> LogIndex {
        self.replica.borrow().applied().index
    }

    fn is_over(&self, began: Instant) -> bool {
        self.ports.now().saturating_duration_since(began) >= TURN
    }

    fn waits_for_program(&self) -> bool {
        self.replica.borrow().waits_for_program()
    }

    fn show(&mut self, news: bool, progress: ApplyProgress) {
        if news {
            self.shown = progress;
            self.ports.show(progress);
        }
    }

    /// Answers the reads for which enough entries are applied.
    fn answer_reads(&mut self) {
        if self.ended {
            // The state must not be read if applying has failed or the replica differs. Dropping the reads answers
            // their callers with `ReadError::NodeEnded`.
            self.waiting_reads = Reads::default();
            return;
        }
        let ports = &mut self.ports;
        let (again, are_left) = self
            .waiting_reads
            .answer(&self.replica.borrow(), || ports.boot_time());
        if !again.is_empty() {
            self.ports.tell(FromDelivery::Reads(again));
        }
        if are_left {
            self.go_on_later();
        }
    }

    fn go_on_later(&mut self) {
        if !std::mem::replace(&mut self.going_on, true) {
            self.ports.go_on_later();
        }
    }

    /// Answers the proposals for these entries, and those that these entries have superseded.
    fn answer(&mut self, settled: Vec<(LogId, Option<Settlement>)>) {
        if settled.is_empty() {
            return;
        }
        let mut answers = self.answers();
        let mut waiting = self.lag.proposals.lock();
        for (at, settlement) in settled {
            let met = waiting.meet(at, |other| answers.superseded(other));
            match (met, settlement) {
                (Some(proposal), Some(settlement)) => {
                    answers.settled(proposal, Settled { at, settlement });
                }
                (Some(proposal), None) => answers.may_be_applied(proposal, UnknownCause::NodeEnded),
                (None, _) => {}
            }
        }
        drop(waiting);
        self.tell(answers);
    }

    /// Announces a digest, and compares those of the peers. Called every 50 ms.
    pub(crate) fn sweep(&mut self) {
        // This reports answers that were dropped.
        self.tell(self.answers());
        let now = self.ports.now();
        if self.leadership.leads
            && now.saturating_duration_since(self.announced_at) >= ANNOUNCE
            && let Some((index, digest)) = self.digests.announce()
        {
            self.announced_at = now;
            self.say_digest(index, digest, true);
        }
        self.compare_digests(now);
    }

    fn compare_digests(&mut self, now: Instant) {
        for (index, digest) in self.digests.answers() {
            self.say_digest(index, digest, false);
        }
        match self.digests.verdict(&self.voters, now) {
            Verdict::Fine => {}
            Verdict::Diverged {
                index,
                own,
                majority,
            } => self.fail(NodeFailure::Diverged {
                index,
                own,
                majority,
            }),
        }
    }

    fn say_digest(&mut self, index: LogIndex, digest: u128, announced: bool) {
        let frame = Frame::Digest {
            index,
            digest,
            announced,
        };
        for link in self.peers.values() {
            // A lost digest does no harm, because the next one replaces it.
            let _ = self.ports.send(link, frame.clone());
        }
    }

    /// Sends peers the outcomes of the proposals that they have forwarded, and returns others to the node.
    fn tell(&mut self, answers: Answers) {
        self.answer_sender.send(answers.peers, |id, frame| {
            let link = self.peers.get(&id).ok_or(NotSent::Dropped)?;
            self.ports.send(link, frame)
        });
        if !answers.back.is_empty() {
            self.ports.tell(FromDelivery::Returned(answers.back));
        }
    }

    /// Stops applying, and ends the node.
    pub(super) fn fail(&mut self, failure: NodeFailure) {
        self.ended = true;
        self.ports.fail(failure);
    }
}
