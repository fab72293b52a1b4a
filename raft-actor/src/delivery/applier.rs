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
//! - With a database, the answers, progress, digests and events of a batch are published only after the batch's
//!   transaction is committed.
//! - If the application does not support the cluster's current versions, nothing is applied until it is upgraded.
//! - Applying yields after a time slice, so other messages wait at most for that time plus one command.
//!
//! Limit: the node limits the memory used by committed entries that are not applied yet. Above that limit, the node
//! sends the applier only the commit index.

mod applying;
mod converting;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{Entry, LogId, LogIndex, NodeId};
use raft_net::Frame;
use raft_storage::{ReadEntries, SaveOutcomes, Snapshots};

use super::answers::AnswerBatch;
use super::reads::WaitingReads;
use super::replica::Replica;
use super::session_watch::SessionWatch;
use super::subscription::SubscriptionLog;
use super::timer_watch::TimerWatch;
use crate::NodeFailure;
use crate::delivery::compare::digests::Digests;
use crate::delivery::compare::set_aside::{self, SavedState};
use crate::errors::UnknownCause;
use crate::ledger::{ApplyProgress, EntryOutcome};
use crate::machine::snapshot_file::SnapshotKind;
use crate::metrics::{DeliveryMetrics, Registry};
use crate::shared::link::SendFailure;
use crate::shared::memory::{SharedMemory, WarningSource};
use crate::shared::message::SetAside;
use crate::shared::message::{Apply, FromDelivery, ToDelivery};
use crate::shared::proposal::Settled;
use crate::shared::proposal::peer_answers::AnswerSender;

/// How long the applier applies entries before it yields to other messages.
pub(super) const MAX_TIME_SLICE: Duration = Duration::from_millis(5);
/// The time slice if the state is in a database. It is longer, because each commit writes every changed page once, so
/// fewer commits write less.
const MAX_TRANSACTION_TIME: Duration = Duration::from_millis(25);
/// While applying, the clock is read after the first, second, fourth and eighth entry, and then after every 16th.
const ENTRIES_PER_CLOCK_CHECK: usize = 16;
/// After a time slice of this length, the clock is read after every entry for [`SLOW_COMMAND_MEMORY`]. Otherwise,
/// several slow commands that follow fast ones would share a slice, and the applier would seem blocked.
const SLOW_TIME_SLICE: Duration = Duration::from_millis(100);
const SLOW_COMMAND_MEMORY: Duration = Duration::from_secs(10);
/// The maximum number of bytes to read from the log at a time.
const MAX_READ_BYTES: usize = 1 << 20;
/// How often the outcomes are saved while entries are applied.
const SAVE_OUTCOMES_INTERVAL: Duration = Duration::from_millis(500);

/// The I/O, clock and scheduling operations that an [`Applier`] needs. No method blocks or calls back into the applier.
pub(crate) trait ApplierPorts {
    /// The connection to one peer.
    type Link;

    fn now(&self) -> Instant;
    /// The current time, on the same clock as [`Now::since_boot`](crate::group::view::Now::since_boot).
    fn time_since_boot(&self) -> Duration;
    fn send(&mut self, to: &Self::Link, frame: Frame) -> Result<(), SendFailure>;
    fn send_to_node(&mut self, message: FromDelivery);
    /// Reports a failure after which no more entries can be applied.
    fn fail(&mut self, failure: NodeFailure);
    /// Starts reading entries from the log. The result is passed to [`Applier::on_entries_read`].
    fn read(&mut self, read: ReadEntries);
    /// Schedules a call to [`Applier::resume`] after the messages that are already in the mailbox.
    fn resume_later(&mut self);
    /// Calls [`Applier::apply_committed`] after a short delay. Used when the log does not have the entries yet.
    fn retry_later(&mut self);
    /// Returns the state that all subscriptions share: the recently applied entries, and the first index of the log.
    fn log(&self) -> &SubscriptionLog;
    /// Publishes how far the log has been applied.
    fn publish(&mut self, progress: ApplyProgress);
    /// Sends the node's outcomes to the storage.
    fn save_outcomes(&mut self, outcomes: SaveOutcomes);
    /// Moves the saved cursors back to `position`, but not before their positions at the start. They are not saved again.
    fn rewind_cursors(&mut self, position: LogIndex);
    /// Saves the state after the entry at `index`. Unlike the other methods, this one blocks. A node without a data
    /// folder keeps nothing across a restart, so it saves nothing here either.
    fn set_aside(
        &mut self,
        request: &SetAside,
        index: LogIndex,
        state: SavedState<'_>,
    ) -> std::io::Result<()> {
        match &request.data_dir {
            Some(data_dir) => set_aside::save(data_dir, index, state),
            None => Ok(()),
        }
    }
}

/// Drops the waiting proposals, so their callers learn that the node has ended even if the applier's thread has died.
impl<P: ApplierPorts> Drop for Applier<P> {
    fn drop(&mut self) {
        self.memory.drop_waiting_callers();
    }
}

/// Applies committed entries, and answers the proposals and reads that wait for them. See the [module](self).
pub(crate) struct Applier<P: ApplierPorts> {
    pub(super) ports: P,
    pub(super) replica: Rc<RefCell<Replica>>,
    pub(super) memory: Arc<SharedMemory>,
    pub(super) snapshots: Arc<dyn Snapshots>,
    pub(super) peer_links: BTreeMap<NodeId, P::Link>,
    pub(super) voters: BTreeSet<NodeId>,
    /// The committed entries that are in memory and not applied yet.
    committed_batches: VecDeque<Arc<[Entry]>>,
    /// The index of the last committed entry.
    pub(super) commit_index: LogIndex,
    /// Whether entries are being read from the log.
    is_reading_log: bool,
    is_resume_scheduled: bool,
    /// Whether the state is in a database.
    pub(super) is_on_disk: bool,
    /// Whether the node waits for a checkpoint, which is taken before the next batch.
    is_checkpoint_wanted: bool,
    /// Until this time, the clock is read after every entry.
    expects_slow_commands_until: Instant,
    answer_sender: AnswerSender,
    waiting_reads: WaitingReads,
    pub(crate) digests: Digests,
    timer_watch: TimerWatch,
    session_watch: SessionWatch,
    conversion: converting::Conversion,
    warnings: WarningSource,
    pub(super) is_leader: bool,
    pub(super) digest_announced_at: Instant,
    outcomes_saved_at: Instant,
    /// The last applied entry, and when the applier first noticed that entry or last repeated its digest.
    pub(super) idle_since: (LogIndex, Instant),
    /// Whether the current batch has reached a [marker](crate::group::integrity::compare), and therefore ends.
    is_at_marker: bool,
    /// The last entry of the state that this process has set aside most recently.
    pub(super) set_aside_at: Option<LogIndex>,
    pub(super) metrics: DeliveryMetrics,
    /// The most recently published progress.
    pub(super) published_progress: ApplyProgress,
    /// Whether applying has failed, or the node is ending.
    pub(super) has_ended: bool,
    /// Whether the callers of proposals run on the applier's thread.
    shares_caller_thread: bool,
}

impl<P: ApplierPorts> Applier<P> {
    pub(crate) fn new(
        id: NodeId,
        metrics: &Registry,
        replica: Rc<RefCell<Replica>>,
        memory: Arc<SharedMemory>,
        snapshots: Arc<dyn Snapshots>,
        shares_caller_thread: bool,
        ports: P,
    ) -> Self {
        let published_progress = replica.borrow().progress();
        let is_on_disk = replica.borrow().journal.is_some();
        let applier = Self {
            digest_announced_at: ports.now(),
            outcomes_saved_at: ports.now(),
            idle_since: (published_progress.index, ports.now()),
            is_at_marker: false,
            set_aside_at: None,
            expects_slow_commands_until: ports.now(),
            ports,
            replica,
            memory,
            snapshots,
            peer_links: BTreeMap::new(),
            voters: BTreeSet::new(),
            committed_batches: VecDeque::new(),
            commit_index: published_progress.index,
            is_reading_log: false,
            is_resume_scheduled: false,
            is_on_disk,
            is_checkpoint_wanted: false,
            answer_sender: AnswerSender::default(),
            waiting_reads: WaitingReads::default(),
            digests: Digests::new(id, metrics),
            timer_watch: TimerWatch::new(metrics),
            session_watch: SessionWatch::default(),
            conversion: converting::Conversion::default(),
            warnings: WarningSource::default(),
            is_leader: false,
            metrics: DeliveryMetrics::new(metrics),
            published_progress,
            has_ended: false,
            shares_caller_thread,
        };

        applier.memory.add_warning_source(&applier.warnings);
        applier
            .memory
            .add_growth(applier.replica.borrow().replayed_bytes);
        applier.publish_database();
        applier
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn ports(&self) -> &P {
        &self.ports
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn replica(&self) -> std::cell::Ref<'_, Replica> {
        self.replica.borrow()
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn ports_mut(&mut self) -> &mut P {
        &mut self.ports
    }

    /// Handles a message from the node.
    pub(crate) fn handle(&mut self, message: ToDelivery<P::Link>) {
        match message {
            ToDelivery::Apply(apply) => self.handle_apply(apply),
            ToDelivery::LeadershipChanged {
                is_leader,
                last_index,
            } => {
                self.is_leader = is_leader;
                // A new leader has the whole history, so it need not doubt its first commands.
                if is_leader {
                    self.replica
                        .borrow_mut()
                        .outcomes
                        .history_end
                        .get_or_insert(last_index);
                }
            }
            ToDelivery::PeersChanged { links, voters } => {
                self.peer_links = links;
                self.voters = voters;
            }
            ToDelivery::NewLogStart(log) => self.set_log_start(log.first, log.snapshot),
            // Once the applier has stopped, all other messages are dropped. The caller of a dropped read receives
            // `ReadError::NodeEnded`.
            _ if self.has_ended => {}
            ToDelivery::Notes(notes) => self.set_notes(*notes),
            ToDelivery::Agreed(index) => self.digests.record_agreement(index, self.ports.now()),
            ToDelivery::SetAside(request) => {
                let result = self.set_state_aside(&request);
                self.ports.send_to_node(FromDelivery::SetAside(result));
            }
            ToDelivery::Convert(requester) => self.convert_in_turn(requester),
            ToDelivery::Digest(peer) => {
                self.digests
                    .record_peer_digest(peer.from, peer.index, peer.report, peer.announced);
                self.compare_digests(self.ports.now());
            }
            ToDelivery::CaptureState(SnapshotKind::Full) => self.capture_state(),
            ToDelivery::CaptureState(SnapshotKind::Checkpoint) => self.is_checkpoint_wanted = true,
            ToDelivery::Reads(ready) => {
                self.replica.borrow_mut().clock_ms = ready.log_time_ms;
                self.waiting_reads.add(ready);
                if !self.is_resume_scheduled {
                    self.answer_reads();
                }
            }
        }
    }

    fn handle_apply(&mut self, message: Apply) {
        match message {
            Apply::Commits(commits) => {
                for commit in commits {
                    self.commit_index = self.commit_index.max(commit.through);
                    if !commit.entries.is_empty() {
                        self.committed_batches.push_back(commit.entries);
                    }
                }
            }
            Apply::Restore(meta) => self.restore(&meta),
        }

        // If a call to `resume` is scheduled, leave the work to it. It runs after the queued messages, so a series of
        // commits does not delay those messages. With a database, the applier always waits for `resume`, so that the
        // queued commits share one transaction.
        if self.is_on_disk {
            self.resume_later();
        } else if !self.is_resume_scheduled {
            self.apply_committed();
        }
    }

    /// Continues applying, as requested with [`ApplierPorts::resume_later`].
    pub(crate) fn resume(&mut self) {
        self.is_resume_scheduled = false;
        self.apply_committed();
    }

    /// Captures the state for a snapshot.
    fn capture_state(&mut self) {
        self.is_checkpoint_wanted = false;
        // If the application is too old for the stored state, the state machine was never restored, so a snapshot of it
        // would not match the applied entries.
        if !self.replica.borrow().has_usable_state() {
            self.ports.send_to_node(FromDelivery::CaptureUnsupported);
            return;
        }

        let captured = self.replica.borrow_mut().capture_state();
        match captured {
            Ok(captured) => self
                .ports
                .send_to_node(FromDelivery::CapturedState(Box::new(captured))),
            Err(failure) => self.fail(failure),
        }
    }

    /// Answers all waiting callers when the node ends.
    pub(crate) fn shut_down(&mut self) {
        if !self.has_ended {
            self.save_outcomes();
        }
        self.has_ended = true;

        let mut answers = self.new_answers();
        for proposal in self.memory.proposals.lock().take(|_| true) {
            let error = proposal.unknown_outcome_error(UnknownCause::NodeEnded);
            answers.answer_proposal(proposal, Err(error));
        }
        self.send_answers(answers);

        self.waiting_reads = WaitingReads::default();
        self.memory.direct_reads.end();
        self.replica.borrow_mut().close();
    }

    fn save_outcomes(&mut self) {
        let (first, snapshot) = self.ports.log().log_start.get();
        let changed = self
            .replica
            .borrow_mut()
            .changed_outcomes(first, snapshot.index);
        if let Some(outcomes) = changed {
            self.outcomes_saved_at = self.ports.now();
            self.ports.save_outcomes(outcomes.into());
        }
    }

    fn new_answers(&self) -> AnswerBatch {
        AnswerBatch::new(self.ports.now())
    }

    pub(super) fn applied_index(&self) -> LogIndex {
        self.replica.borrow().last_applied().index
    }

    fn is_time_up(&self, began: Instant) -> bool {
        let slice = if self.is_on_disk {
            MAX_TRANSACTION_TIME
        } else {
            MAX_TIME_SLICE
        };
        self.ports.now().saturating_duration_since(began) >= slice
    }

    pub(super) fn publish_if_changed(&mut self, progress: ApplyProgress) {
        if self.published_progress != progress {
            self.published_progress = progress;
            self.ports.publish(progress);
            self.publish_database();
        }
    }

    /// Tells the direct reads what the database contains, and whether they may read it.
    pub(super) fn publish_database(&self) {
        if self.is_on_disk {
            let mut replica = self.replica.borrow_mut();
            let applied = replica
                .has_current_state()
                .then(|| replica.last_applied().index);
            self.memory
                .direct_reads
                .publish(applied, replica.read_handle());
        }
    }

    /// Answers the reads whose read index has been applied.
    fn answer_reads(&mut self) {
        self.memory.record_activity();
        self.report_damage();
        if self.has_ended {
            // The state must not be read if applying has failed or the replica has diverged. Dropping the reads
            // answers their callers with `ReadError::NodeEnded`.
            self.waiting_reads = WaitingReads::default();
            return;
        }

        let (again, has_more) = self
            .waiting_reads
            .run_ready_reads(&self.replica.borrow(), || self.ports.time_since_boot());
        if !again.is_empty() {
            self.ports.send_to_node(FromDelivery::StaleReads(again));
        }
        if has_more {
            self.resume_later();
        }
    }

    pub(super) fn resume_later(&mut self) {
        if !self.is_resume_scheduled {
            self.is_resume_scheduled = true;
            self.ports.resume_later();
        }
    }

    /// Answers the proposals of the applied entries in `settled`, and any proposals whose entries were overwritten by
    /// these entries.
    fn answer_proposals(&mut self, settled: Vec<(LogId, Option<EntryOutcome>)>) {
        if settled.is_empty() {
            return;
        }

        let mut answers = self.new_answers();
        let serves = self.replica.borrow().integrity.serves();
        let mut waiting = self.memory.proposals.lock();
        for (at, outcome) in settled {
            let proposal = waiting.take_committed(at, |other| answers.handle_superseded(other));
            match (proposal, outcome) {
                (Some(proposal), _) if !serves => {
                    answers.on_unknown(proposal, UnknownCause::LeaderUnsure(self.digests.own_id));
                }
                (Some(proposal), Some(outcome)) => {
                    answers.on_applied(proposal, Settled { at, outcome });
                }
                (Some(proposal), None) => answers.on_unknown(proposal, UnknownCause::NodeEnded),
                (None, _) => {}
            }
        }
        drop(waiting);

        self.send_answers(answers);
    }

    /// Finds the outcomes of the proposals that the node [watches](crate::shared::proposal::local_outcome).
    fn look_up_watched(&self, now: Instant) {
        // After a failure, the ledger may list a command that was not applied. An outvoted node's responses may be wrong.
        if !self.has_ended && self.replica.borrow().integrity.serves() {
            self.memory
                .watches
                .look_up(&self.replica.borrow().ledger, now);
        }
    }

    /// Does what does not depend on a message. It is called every 50 ms.
    pub(crate) fn run_periodic_tasks(&mut self) {
        self.memory.record_activity();
        // Sending an empty batch of answers still notifies the peers whose earlier answers were dropped.
        self.send_answers(self.new_answers());
        if self.has_ended {
            return;
        }

        self.report_damage();
        if self.ports.log().is_snapshot_wanted.take() {
            self.ports.send_to_node(FromDelivery::SnapshotWanted);
        }

        let now = self.ports.now();
        if now >= self.outcomes_saved_at + SAVE_OUTCOMES_INTERVAL {
            self.save_outcomes();
        }
        self.look_up_watched(now);
        self.exchange_digests(now);

        let problem = self.replica.borrow_mut().timer_problem();
        let log_time_ms = self.published_progress.log_time_ms;
        self.timer_watch.update(problem, now, log_time_ms);

        let full_until_ms = self.replica.borrow().ledger.sessions_full_until_ms();
        let warnings = [
            self.session_watch.update(full_until_ms, log_time_ms, now),
            self.digests.warning(),
            self.timer_watch.warning,
            self.check_conversion(now),
            self.replica.borrow_mut().database_warning(),
        ];
        *raft_net::lock(&self.warnings) = warnings.into_iter().flatten().collect();
    }

    /// The size of the database's content, if the state machine reports it.
    pub(crate) fn database_bytes(&self) -> Option<u64> {
        let mut replica = self.replica.borrow_mut();
        match replica.call_machine(|machine| machine.disk_hook()?.content_bytes()) {
            Ok(Some(bytes)) => bytes,
            Ok(None) | Err(_) => None,
        }
    }

    /// Sends peers the outcomes of their forwarded proposals, and returns unfinished proposals to the node.
    fn send_answers(&mut self, answers: AnswerBatch) {
        self.answer_sender.send(answers.peer_answers, |id, frame| {
            let link = self.peer_links.get(&id).ok_or(SendFailure::NotConnected)?;
            self.ports.send(link, frame)
        });

        if !answers.returned.is_empty() {
            self.ports
                .send_to_node(FromDelivery::Returned(answers.returned));
        }
    }

    /// Stops applying, and ends the node.
    pub(super) fn fail(&mut self, failure: NodeFailure) {
        self.has_ended = true;
        self.memory.stop_failures.begin_ending();
        self.memory.direct_reads.end();
        self.ports.fail(failure);
    }
}
