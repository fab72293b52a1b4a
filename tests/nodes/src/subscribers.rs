//! Subscribers, which must receive every applied command once and in order, or a snapshot that covers it.
//! Subscribers of updates must also receive each refused command and timer, and the log times and outcomes that the
//! state machines saw.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use raft_actor::simulation::{Received, SubscriberKind};
use raft_actor::{CommandOutcome, Compacted, EntryContext, LogId, LogIndex, Update};

use crate::events::Event;
use crate::history::History;
use crate::machine::{Command, read_state};
use crate::simulation::World;

/// A lagging subscriber resubscribes if it receives nothing for this long. A subscription uses timers to wait for a
/// snapshot, and those timers never fire in the simulation.
const RESUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for resubscribing if a database has been copied since the subscription began. The subscriber may have
/// asked for that snapshot, and must resubscribe before a checkpoint replaces the snapshot.
const RESUBSCRIBE_TIMEOUT_AFTER_COPY: Duration = Duration::from_millis(100);

/// A subscriber on one host. It keeps its position when the node restarts.
#[derive(Default)]
pub(crate) struct Subscriber {
    /// The last index that the subscriber has received.
    last_index: LogIndex,
    /// The same for timers. It is ahead of `last_index` after a timer, because the entry may also have a command.
    timers_through: LogIndex,
    kind: SubscriberKind,
    pub(crate) events: Option<Receiver<Received>>,
    last_received_at: Duration,
    /// The node's snapshot when the subscription began.
    snapshot_at_start: Option<LogId>,
}

impl Subscriber {
    fn check_received(
        &mut self,
        received: Received,
        history: &mut History,
    ) -> Result<Event, String> {
        let through = self.last_index;
        match received {
            Received::Command(event) => {
                // Only a refusal that the node no longer knows may arrive, and no other command may be left out.
                let mut next = history.first_after(through);
                while let Some(skipped) =
                    next.filter(|it| it.is_refused && it.context.index < event.index)
                {
                    next = history.first_after(skipped.context.index);
                }

                let command = Command::decode(&event.command).unwrap_or_default().id;
                let is_expected = next.is_some_and(|next| {
                    (next.context.index, next.command) == (event.index, command)
                        && (!next.is_refused || history.may_be_unknown(event.index))
                });
                if !is_expected {
                    return Err(format!(
                        "{event:?} follows entry {through}, instead of {next:?}"
                    ));
                }
                self.last_index = event.index;
                Ok(Event::Delivered)
            }
            Received::Compacted(Compacted::Snapshot(mut snapshot))
            | Received::Update(Update::Snapshot(mut snapshot)) => {
                let (count, digest, deadlines) =
                    read_state(&mut snapshot).map_err(|error| error.to_string())?;
                history.check_snapshot(count, digest);
                self.skip_to(snapshot.last().index);
                if self.last_index <= through
                    || count != history.count_through(self.last_index)
                    || deadlines != history.timers.deadlines_at(self.last_index)
                {
                    return Err(format!(
                        "{snapshot:?} with {count} commands and {deadlines:?} follows entry {through}"
                    ));
                }
                Ok(Event::SnapshotDelivered)
            }
            Received::Update(update) => self.check_update(&update, history),
            other => Err(format!("{other:?} follows entry {through}")),
        }
    }

    /// Checks that an update is the next thing that the state machines have seen, with the same log time and outcome.
    fn check_update(&mut self, update: &Update, history: &History) -> Result<Event, String> {
        let next_command = history.first_after(self.last_index);
        let next_timer = history.timers.first_call_after(self.timers_through);
        let is_no_command_before =
            |index| next_command.is_none_or(|next| next.context.index >= index);
        let is_no_timer_through = |index| next_timer.is_none_or(|next| next.index > index);

        match update {
            Update::Timer { at, .. }
                if next_timer.is_some_and(|next| is_same_entry(*at, next))
                    && is_no_command_before(at.index) =>
            {
                self.timers_through = at.index;
                return Ok(Event::TimerDelivered);
            }
            Update::VersionSwitch { at, .. }
                if at.index > self.last_index
                    && is_no_command_before(at.index)
                    && is_no_timer_through(at.index) =>
            {
                self.skip_to(at.index);
                return Ok(Event::SwitchDelivered);
            }
            Update::Command {
                at,
                outcome,
                command,
                ..
            } => {
                let id = Command::decode(command).unwrap_or_default().id;
                if let Some(next) = next_command
                    && is_same_entry(*at, next.context)
                    && next.command == id
                    && is_no_timer_through(at.index)
                    && match outcome {
                        CommandOutcome::Applied => !next.is_refused,
                        CommandOutcome::Refused => next.is_refused,
                        _ => history.may_be_unknown(at.index),
                    }
                {
                    self.skip_to(at.index);
                    return Ok(match outcome {
                        CommandOutcome::Refused => Event::RefusalDelivered,
                        _ => Event::Delivered,
                    });
                }
            }
            _ => {}
        }

        Err(format!(
            "{update:?} arrives, but {next_command:?} and the timer at {next_timer:?} are next"
        ))
    }

    fn skip_to(&mut self, index: LogIndex) {
        self.last_index = index;
        self.timers_through = index;
    }

    /// Whether a state machine has seen something that this subscriber must still receive.
    pub(crate) fn is_behind(&self, history: &History) -> bool {
        let awaits_timer = self.kind == SubscriberKind::Updates
            && history
                .timers
                .first_call_after(self.timers_through)
                .is_some();

        let mut next = history.first_after(self.last_index);
        while let Some(skipped) =
            next.filter(|it| it.is_refused && self.kind != SubscriberKind::Updates)
        {
            next = history.first_after(skipped.context.index);
        }
        awaits_timer || next.is_some()
    }
}

impl History {
    /// Whether a node may have forgotten the outcome of the command at `index`.
    fn may_be_unknown(&self, index: LogIndex) -> bool {
        self.library_switched_by.is_none_or(|switch| index < switch)
    }
}

impl World {
    /// Polls the subscribers of a node, and checks what they receive.
    pub(crate) fn poll_subscribers(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let now = self.queue.now();
        let Some(node) = &mut host.node else { return };
        if now < host.subscribers_stalled_until {
            return;
        }
        node.run_subscriptions(self.random.permille(500));

        let mut history = self.history.lock();
        if history.library_switched_by.is_none() && node.versions().library >= 2 {
            history.library_switched_by = Some(self.commit);
        }

        let has_copy = host.on_disk.as_ref().is_some_and(|it| it.has_full_snapshot);
        let snapshot = node.last_snapshot();
        for subscriber in &mut host.subscribers {
            while let Some(Ok(received)) = subscriber.events.as_ref().map(Receiver::try_recv) {
                subscriber.last_received_at = now;
                match subscriber.check_received(received, &mut history) {
                    Ok(event) => self.counts.add(event),
                    Err(what) => history.record_violation(format!("delivered: on n{at}, {what}")),
                }
            }
            if !subscriber.is_behind(&history) {
                subscriber.last_received_at = now;
            }

            // Sometimes rewind the subscriber, so that the node must replay commands.
            if !self.are_faults_healed && self.random.permille(10) {
                subscriber.last_index.0 = subscriber
                    .last_index
                    .0
                    .saturating_sub(self.random.below(100));
                subscriber.events = None;
            }

            let timeout = if has_copy && snapshot != subscriber.snapshot_at_start {
                RESUBSCRIBE_TIMEOUT_AFTER_COPY
            } else {
                RESUBSCRIBE_TIMEOUT
            };
            if subscriber.events.is_none() || subscriber.last_received_at + timeout < now {
                use SubscriberKind::{Batched, Single, Updates};
                subscriber.kind = self.random.pick(&[Single, Batched, Updates, Updates]);
                subscriber.skip_to(subscriber.last_index);
                subscriber.events =
                    Some(node.subscribe(subscriber.last_index.next(), subscriber.kind));
                subscriber.snapshot_at_start = snapshot;
                subscriber.last_received_at = now;
            }
        }
    }
}

/// Whether an update has the context that the state machine has received. Only its version may be missing.
fn is_same_entry(update: EntryContext, applied: EntryContext) -> bool {
    update.with_version(update.version().or(applied.version())) == applied
}
