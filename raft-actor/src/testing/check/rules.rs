//! Tests one log against all rules. An undisturbed replica records a trace, and other replicas must reproduce it.

use std::fmt::Debug;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;

use super::case::{Log, MAX_COMMANDS, Step};
use super::replica::{End, Snapshot, TestReplica};
use super::{NewMachine, OldRelease, Rule, losses, order};
use crate::StateMachine;
use crate::delivery::TimerProblem;
use crate::ledger::MachineResponse;
use crate::machine::{TaskSpawner, call_catching_panic, codec};

/// How often a log is applied again to see whether the results vary. Two keys of a `HashMap` have the same order half of
/// the time.
const REPETITIONS: usize = 16;
/// A snapshot is written after this time even if commands remain, because the commands may be waiting for a lock that
/// the snapshot holds.
const MAX_WRITE_DELAY: Duration = Duration::from_secs(1);
/// The maximum lengths of a log in which the check restores a replica, or reopens a database, after every entry.
const MAX_RESTORES: usize = 100;
const MAX_REOPENINGS: usize = 30;

/// The state machine under test.
pub(super) struct Subject<'a, M, V> {
    pub(super) new_machine: Box<NewMachine<'a>>,
    pub(super) version: u32,
    pub(super) view: Box<Getter<'a, M, V>>,
    pub(super) invariants: Vec<Box<Getter<'a, M, bool>>>,
    pub(super) old: Option<OldRelease<'a>>,
    pub(super) view_ignores_order: bool,
}

type Getter<'a, M, T> = dyn Fn(&M) -> T + 'a;

pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) details: String,
}

impl Rule {
    pub(super) fn broken(self) -> impl Fn(String) -> Violation {
        move |details| Violation {
            rule: self,
            details,
        }
    }

    fn ensure(self, holds: bool, details: impl FnOnce() -> String) -> Result<(), Violation> {
        if holds {
            Ok(())
        } else {
            Err(self.broken()(details()))
        }
    }
}

/// What the undisturbed replica has computed for one entry.
pub(super) struct Observation<V> {
    pub(super) response: Option<MachineResponse>,
    pub(super) view: V,
    /// Whether the timer has fired, and the view differs from the previous one.
    pub(super) has_view_changed: bool,
    pub(super) has_timer_fired: bool,
    pub(super) timer_problem: Option<TimerProblem>,
    pub(super) deadline_ms: Option<u64>,
}

type Trace<V> = [Observation<V>];

impl<M: StateMachine<Response: Debug>, V: PartialEq + Debug> Subject<'_, M, V> {
    /// Turns `steps` into a log, and applies it. After a violation, the log ends with the entry that has caused it.
    pub(super) fn record(&self, steps: &[Step]) -> (Log, Result<Vec<Observation<V>>, Violation>) {
        let mut log = Log::default();
        let mut trace = Vec::new();
        let recorded = self.record_into(steps, &mut log, &mut trace);
        (log, recorded.map(|()| trace))
    }

    pub(super) fn record_into(
        &self,
        steps: &[Step],
        log: &mut Log,
        trace: &mut Vec<Observation<V>>,
    ) -> Result<(), Violation> {
        let mut replica = start(&self.new_machine)?;
        let mut old = self.old.as_ref();
        log.push_switch(old.map_or(self.version, |old| old.version));
        if log.delays_switch {
            old = None;
        }
        self.observe(&mut replica, log, trace)?;

        for step in steps {
            let due_ms = replica.replica.progress().timer_due_ms;
            match step {
                Step::Command(command) => {
                    let mut forms = match old {
                        Some(old) => old.forms_of(command),
                        None => vec![command.clone()],
                    };
                    let Some(command) = forms.pop() else { continue };

                    // A timer gets its own entry, so that its changes are not attributed to a refused command.
                    if due_ms.is_some_and(|due_ms| due_ms <= log.time_ms) {
                        log.push_request(None);
                        self.observe(&mut replica, log, trace)?;
                    }

                    if let Some(converted) = forms.pop() {
                        log.push_request(Some(converted));
                        self.observe(&mut replica, log, trace)?;

                        let due_ms = replica.replica.progress().timer_due_ms;
                        if due_ms.is_some_and(|due_ms| due_ms <= log.time_ms) {
                            log.push_request(None);
                            self.observe(&mut replica, log, trace)?;
                        }
                    }

                    log.push_request(Some(command));
                }
                Step::Wait(ms) => {
                    let late_ms = if ms % 2 == 0 { 0 } else { ms % 1000 };
                    log.time_ms = due_ms
                        .unwrap_or(u64::MAX)
                        .saturating_add(late_ms)
                        .clamp(log.time_ms, log.time_ms + ms);
                    log.push_request(None);
                }
                Step::FallBehind => log.behind_at = Some(trace.len()),
                Step::Snapshot => log.snapshot_at = Some(trace.len()),
                Step::Switch if old.is_some_and(|old| old.version <= self.version) => {
                    old = None;
                    log.switch_at = Some(trace.len());
                    log.push_switch(self.version);
                }
                Step::Switch => {}
            }

            self.observe(&mut replica, log, trace)?;
        }
        Ok(())
    }

    /// Applies the entry that is not in `trace` yet, if there is one, and tests the rules that need no second replica.
    fn observe(
        &self,
        replica: &mut TestReplica,
        log: &Log,
        trace: &mut Vec<Observation<V>>,
    ) -> Result<(), Violation> {
        let new = &log.entries[trace.len()..];
        let entry = log.entries.len();
        if new.is_empty() {
            return Ok(());
        }

        let response = replica
            .apply(new, End::Commit)
            .map_err(Rule::NoFailure.broken())?
            .remove(0);
        let view = inspect(replica, &self.view)?;

        if let Some(Err(reason)) = &response
            && let Some(Observation { view: before, .. }) = trace.last()
        {
            Rule::RefusalChangesNothing.ensure(is_same(&view, before), || {
                format!("entry {entry} was refused ({reason}), but changed the view from {before:?} to {view:?}")
            })?;
        }

        for (invariant, number) in self.invariants.iter().zip(1..) {
            Rule::Invariant.ensure(inspect(replica, invariant)?, || {
                format!(
                    "invariant {number} does not hold after entry {entry}; the view is {view:?}"
                )
            })?;
        }

        let deadline_ms = replica.replica.progress().timer_due_ms;
        let has_timer_fired = replica.replica.ledger.has_timer_fired(new[0].id.index);
        // Comparing views can be slow, so they are compared only where it matters.
        let has_view_changed = has_timer_fired
            && trace
                .last()
                .is_some_and(|before| !is_same(&view, &before.view));

        trace.push(Observation {
            has_view_changed,
            has_timer_fired,
            timer_problem: replica.replica.timer_problem(),
            response,
            view,
            deadline_ms,
        });
        Ok(())
    }

    /// Tests the rules that compare replicas. `wanted` is the rule that a longer list has broken.
    pub(super) fn test(
        &self,
        log: &Log,
        trace: &Trace<V>,
        wanted: Option<Rule>,
    ) -> Result<(), Violation> {
        let compare = || -> Result<(), Violation> {
            match wanted {
                Some(Rule::Deterministic | Rule::RefusalChangesNothing | Rule::Invariant) => Ok(()),
                Some(Rule::TransactionReadsOwnWrites | Rule::TransactionHasAllChanges) => {
                    self.test_transactions(log, trace)?;
                    self.test_restart_after_each_entry(log, trace)
                }
                Some(Rule::CompatibleBeforeSwitch) => self.test_upgrade(log, trace),
                _ => {
                    self.test_transactions(log, trace)?;
                    self.test_snapshots(log, trace)?;
                    self.test_restart_after_each_entry(log, trace)?;
                    self.test_upgrade(log, trace)
                }
            }
        };
        let result = compare();

        // Varying results also break the other rules, and are then the real cause.
        let is_first_failure = result.is_err() && wanted.is_none();
        if is_first_failure || wanted == Some(Rule::Deterministic) {
            // Shortening a long list would take minutes with all repetitions.
            let is_costly = wanted.is_some() && trace.len() > MAX_COMMANDS;
            let repetitions = if is_costly { 1 } else { REPETITIONS };
            for _ in 0..repetitions {
                self.repeat(log, trace)?;
            }
        }

        if is_first_failure && compare().is_ok() {
            return result.map_err(|violation| Rule::Deterministic.broken()(violation.details));
        }
        result?;

        if self.view_ignores_order && wanted.is_none_or(|rule| rule == Rule::Deterministic) {
            order::test_lists(&self.new_machine, log)?;
        }
        Ok(())
    }

    /// Applies the log to a new replica.
    pub(super) fn repeat(&self, log: &Log, trace: &Trace<V>) -> Result<(), Violation> {
        let mut replica = start(&self.new_machine)?;
        self.follow(&mut replica, log, trace, Rule::Deterministic)
    }

    fn test_snapshots(&self, log: &Log, trace: &Trace<V>) -> Result<(), Violation> {
        let at = log.snapshot_at.unwrap_or(trace.len());
        let mut source = start(&self.new_machine)?;
        self.follow(&mut source, log, &trace[..at], Rule::Deterministic)?;
        let snapshot = take_snapshot(&mut source)?;

        let captured = source.capture().map_err(Rule::NoFailure.broken())?;
        let (applying, applied) = mpsc::channel::<()>();
        let tasks = TaskSpawner(Handle::try_current().ok());
        let writer = thread::spawn(move || {
            let _ = applied.recv_timeout(MAX_WRITE_DELAY);
            tasks.run(|| Snapshot::write(captured))
        });
        let followed = self.follow(&mut source, log, trace, Rule::Deterministic);
        drop(applying);

        let late = writer
            .join()
            .unwrap_or_else(|_| Err("the snapshot's writer panicked".to_owned()));
        followed?;
        let late = late.map_err(Rule::SnapshotIsIsolated.broken())?;

        for (snapshot, applied, rule) in [
            (&snapshot, None, Rule::SnapshotIsComplete),
            (&late, None, Rule::SnapshotIsIsolated),
            (&snapshot, log.behind_at, Rule::RestoreReplacesState),
        ] {
            let mut replica = start(&self.new_machine)?;
            self.follow(
                &mut replica,
                log,
                &trace[..applied.unwrap_or(0)],
                Rule::Deterministic,
            )?;
            replica.restore(snapshot).map_err(rule.broken())?;
            self.follow(&mut replica, log, trace, rule)?;
        }
        Ok(())
    }

    /// Restarts the replica after every entry. This finds the loss of state that matters only for a few entries,
    /// because a single snapshot would rarely fall between those entries.
    fn test_restart_after_each_entry(&self, log: &Log, trace: &Trace<V>) -> Result<(), Violation> {
        let mut replica = start(&self.new_machine)?;
        let is_database = replica.replica.journal.is_some();
        let (rule, max_entries) = if is_database {
            (Rule::TransactionHasAllChanges, MAX_REOPENINGS)
        } else {
            (Rule::SnapshotIsComplete, MAX_RESTORES)
        };
        if trace.len() > max_entries {
            return Ok(());
        }

        for end in 1..=trace.len() {
            self.follow(&mut replica, log, &trace[..end], rule)
                .map_err(|mut violation| {
                    violation.details += ", if the replica restarts after each entry";
                    violation
                })?;

            if is_database {
                replica = replica
                    .reopen(&self.new_machine, &log.entries)
                    .map_err(rule.broken())?;
            } else {
                let snapshot = take_snapshot(&mut replica)?;
                replica = start(&self.new_machine)?;
                replica.restore(&snapshot).map_err(rule.broken())?;
            }
        }
        Ok(())
    }

    fn test_transactions(&self, log: &Log, trace: &Trace<V>) -> Result<(), Violation> {
        let mut replica = start(&self.new_machine)?;
        if replica.replica.journal.is_none() {
            return Ok(());
        }

        let (committed, lost) = log.entries.split_at(log.snapshot_at.unwrap_or(trace.len()));
        let rule = Rule::TransactionReadsOwnWrites;
        let responses = replica.apply(committed, End::Sync).map_err(rule.broken())?;
        for (position, response) in responses.iter().enumerate() {
            Self::compare_response(response.as_ref(), position, trace, rule)?;
        }
        self.compare_state(&replica, trace, rule)?;

        let rule = Rule::TransactionHasAllChanges;
        let responses = replica.apply(lost, End::Lose).map_err(rule.broken())?;
        for (position, response) in (committed.len()..).zip(&responses) {
            Self::compare_response(
                response.as_ref(),
                position,
                trace,
                Rule::TransactionReadsOwnWrites,
            )?;
        }

        let mut replica = replica
            .reopen(&self.new_machine, &log.entries)
            .map_err(rule.broken())?;
        let found = replica.position();
        let expected = committed.len();
        rule.ensure(found == expected, || {
            format!("the records end at entry {found} instead of {expected}")
        })?;
        self.follow(&mut replica, log, trace, rule)
    }

    fn test_upgrade(&self, log: &Log, trace: &Trace<V>) -> Result<(), Violation> {
        let Some(old) = &self.old else {
            return Ok(());
        };

        let rule = Rule::CompatibleBeforeSwitch;
        let switch = log.switch_at.unwrap_or(trace.len());
        let at = log.snapshot_at.map_or(switch, |at| at.min(switch));

        let mut new = start(&self.new_machine)?;
        let mut undisturbed = start(&old.new_machine)?;
        self.follow(&mut new, log, &trace[..at], Rule::Deterministic)?;
        self.follow(&mut undisturbed, log, &trace[..switch], rule)?;

        let mut restored = start(&old.new_machine)?;
        restored
            .restore(&take_snapshot(&mut new)?)
            .map_err(rule.broken())?;
        self.follow(&mut restored, log, &trace[..switch], rule)?;

        // The old release has no view, so its state is compared after an upgrade.
        for mut replica in [undisturbed, restored] {
            let mut upgraded = start(&self.new_machine)?;
            upgraded
                .restore(&take_snapshot(&mut replica)?)
                .map_err(rule.broken())?;
            self.follow(&mut upgraded, log, trace, rule)?;
        }

        losses::test_command_fields::<M>(old, log)?;
        losses::test_fingerprint(old, &self.new_machine)
    }

    /// Applies the rest of the entries that `trace` describes. Any difference breaks `rule`.
    pub(super) fn follow(
        &self,
        replica: &mut TestReplica,
        log: &Log,
        trace: &Trace<V>,
        rule: Rule,
    ) -> Result<(), Violation> {
        self.compare_state(replica, trace, rule)?;
        for position in replica.position()..trace.len() {
            let responses = replica
                .apply(&log.entries[position..=position], End::Commit)
                .map_err(rule.broken())?;
            Self::compare_response(responses[0].as_ref(), position, trace, rule)?;
            self.compare_state(replica, trace, rule)?;
        }
        Ok(())
    }

    fn compare_response(
        found: Option<&MachineResponse>,
        position: usize,
        trace: &Trace<V>,
        rule: Rule,
    ) -> Result<(), Violation> {
        let expected = trace[position].response.as_ref();
        rule.ensure(found == expected, || {
            let describe = |response: Option<&MachineResponse>| match response {
                Some(Ok(bytes)) => match codec::decode::<M::Response>(bytes) {
                    Ok(response) => format!("{response:?}"),
                    Err(_) => format!("{bytes:?}"),
                },
                Some(Err(reason)) => format!("a refusal ({reason})"),
                None => "missing".to_owned(),
            };

            let entry = position + 1;
            let found = describe(found);
            let expected = describe(expected);
            let note = if found == expected {
                ", encoded differently"
            } else {
                ""
            };
            format!("the response to entry {entry} is {found} instead of {expected}{note}")
        })
    }

    fn compare_state(
        &self,
        replica: &TestReplica,
        trace: &Trace<V>,
        rule: Rule,
    ) -> Result<(), Violation> {
        let entry = replica.position();
        let Some(Observation {
            view, deadline_ms, ..
        }) = trace[..entry].last()
        else {
            return Ok(());
        };

        let found = replica.replica.progress().timer_due_ms;
        let timer_rule = if rule == Rule::SnapshotIsComplete {
            Rule::SnapshotKeepsTimers
        } else {
            rule
        };
        timer_rule.ensure(found == *deadline_ms, || {
            format!(
                "after entry {entry}, the next deadline is {found:?} instead of {deadline_ms:?}"
            )
        })?;

        if replica.replica.read_state().machine::<M>().is_none() {
            return Ok(());
        }
        let found = inspect(replica, &self.view)?;
        rule.ensure(is_same(&found, view), || {
            format!("after entry {entry}, the view is {found:?} instead of {view:?}")
        })
    }
}

/// Compares two views. A view with a NaN is not even equal to itself, so the lines of its `Debug` output are compared
/// instead. The lines are sorted, because the order of a `HashMap` varies.
pub(super) fn is_same<V: PartialEq + Debug>(first: &V, second: &V) -> bool {
    let has_nan = |view: &V| view.ne(view);
    let sorted_lines = |view: &V| {
        let mut lines: Vec<_> = format!("{view:#?}").lines().map(String::from).collect();
        lines.sort_unstable();
        lines
    };

    first == second || (has_nan(first) && sorted_lines(first) == sorted_lines(second))
}

pub(super) fn start(new_machine: &NewMachine<'_>) -> Result<TestReplica, Violation> {
    TestReplica::new(new_machine).map_err(Rule::NoFailure.broken())
}

pub(super) fn take_snapshot(replica: &mut TestReplica) -> Result<Snapshot, Violation> {
    let captured = replica.capture().map_err(Rule::NoFailure.broken())?;
    Snapshot::write(captured).map_err(Rule::SnapshotIsComplete.broken())
}

fn inspect<M: 'static, T>(replica: &TestReplica, get: &Getter<'_, M, T>) -> Result<T, Violation> {
    call_catching_panic(|| {
        let state = replica.replica.read_state();
        get(state.machine().expect("the replica has this type"))
    })
    .map_err(|why| Rule::NoFailure.broken()(format!("the view or an invariant {why}")))
}
