//! Watches the comparisons of the replicas, and plants a difference in some runs.
//!
//! - `no-alarm`: no node reports a difference unless one was planted.
//! - `right-serves`: a node that has never had a wrong state is outvoted only by a wrong majority or by an operator.
//! - `state-kept`: a snapshot replaces a state that has differed only after that state was set aside, and an outvoted
//!   state only after an operator has trusted a node.
//! - `repaired`: a planted difference is found, and an operator can remove it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use processes::Random;
use raft_actor::comparison::{Compare, Verdict};
use raft_actor::monitoring::HealthWarning;
use raft_actor::simulation::{Node, Work};
use raft_actor::{LogIndex, NodeId};

use crate::database::SharedDatabase;
use crate::events::Event;
use crate::machine::{CountingMachine, read_numbers, read_state};
use crate::simulation::{TIMEOUT, World, trace};

/// A caller can wait for a running comparison and for its own, and each waits 10 seconds for a node that is behind.
const REQUEST: (&str, Duration) = ("a comparison", Duration::from_secs(30));
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the operator acts while a difference exists.
const OPERATOR_INTERVAL: Duration = Duration::from_secs(4);
/// After this time, the operator gives up a correct node that is outvoted and too far behind to be compared.
const OPERATOR_PATIENCE: Duration = Duration::from_secs(25);

/// The planted difference of one host. The difference is tied to a command, so it reappears when the node replays its
/// log.
#[derive(Default)]
pub(crate) struct Edit {
    at_count: AtomicU64,
    value: AtomicU64,
    was_wrong: AtomicBool,
}

impl Edit {
    /// Changes `value` if `count` is the number of the chosen command.
    pub(crate) fn apply(&self, count: u64, value: &mut u64) {
        if count == self.at_count.load(Relaxed) {
            *value = self.value.load(Relaxed);
        }
    }

    pub(crate) fn record_restored(&self, value: u64) {
        self.was_wrong.fetch_or(value > 0, Relaxed);
    }

    /// Whether the host was edited, or has ever received an edited state.
    pub(crate) fn was_wrong(&self) -> bool {
        self.was_wrong.load(Relaxed)
    }
}

/// What one run knows about its comparisons.
#[derive(Default)]
pub(crate) struct Comparisons {
    pub(crate) every: Option<Duration>,
    last_agreement: LogIndex,
    is_difference_planted: bool,
    /// The number of the command at which the difference was planted.
    planted_at: u64,
    /// Whether the edited hosts have the same edit, as if they ran a release with a bug.
    is_edit_shared: bool,
    has_operator_decided: bool,
}

/// What a host's node has shown after its previous step.
#[derive(Default)]
pub(crate) struct WatchedState {
    copied_at: Option<LogIndex>,
    is_outvoted: bool,
    /// The edit in the state with which the node has noted the difference.
    disputed_edit: Option<u64>,
    /// The number of commands and the edit of each state that the host has set aside since then.
    set_aside: Vec<(u64, u64)>,
}

impl Comparisons {
    pub(crate) fn new(random: &mut Random) -> Self {
        // The log entries that start comparisons would hide the faults that only an idle cluster has, so some runs
        // compare only on demand.
        let seconds = random.pick(&[None, None, Some(1), Some(1), Some(3)]);
        Self {
            every: seconds.map(Duration::from_secs),
            ..Self::default()
        }
    }
}

pub(crate) fn is_outvoted(node: &Node) -> bool {
    matches!(node.difference(), Some(HealthWarning::Outvoted { .. }))
}

/// Returns the number of commands and the edit of a state that was just set aside. A node whose database has failed
/// writes no snapshot, and keeps the files of that database instead.
fn read_set_aside(mut snapshot: &[u8], database: Option<&SharedDatabase>) -> Option<(u64, u64)> {
    if snapshot.is_empty() {
        let state = database?.lock().stored_state()?;
        return Some((state.applied_count, state.edit));
    }

    let (count, ..) = read_state(&mut snapshot).ok()?;
    let [edit] = read_numbers(&mut snapshot).ok()?;
    Some((count, edit))
}

impl World {
    pub(crate) fn request_comparison(&mut self) {
        self.send_compare(Compare::default());
    }

    fn send_compare(&mut self, message: Compare) {
        let at = self.random_host();
        trace!(self, "n{at} is asked: {message:?}");
        let request = |node: &mut Node, now| node.compare(now, message);
        self.send_request(at, REQUEST, request, move |world, result| {
            trace!(world, "n{at} has compared: {result:?}");
            world
                .counts
                .add_if(result.is_ok(), Event::ComparedOnRequest);
        });
    }

    /// Whether the planted difference explains that a host is outvoted.
    pub(crate) fn may_be_outvoted(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        let comparisons = &self.comparisons;
        host.edit.was_wrong()
            || comparisons.is_difference_planted
                && (comparisons.is_edit_shared
                    || comparisons.has_operator_decided
                    || host.node.as_ref().is_some_and(Node::is_copy))
    }

    /// Called after each step, because a dispute can end just before an ordinary snapshot replaces the state.
    pub(crate) fn watch_disputed_state(&mut self, at: usize) {
        if self.hosts[at].watched_state.disputed_edit.is_some() {
            self.watch_state(at);
        }
    }

    /// Checks `state-kept`.
    pub(crate) fn watch_state(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let planted_at = self.comparisons.planted_at;
        let Some(node) = &mut host.node else { return };
        let watched = &mut host.watched_state;

        let database = host.on_disk.as_ref().map(|on_disk| &on_disk.database);
        for bytes in node.take_states_set_aside() {
            watched.set_aside.extend(read_set_aside(&bytes, database));
            self.counts.add(Event::StateSetAside);
        }

        let copied_at = node.copied_at();
        let mut violation = None;
        if copied_at > watched.copied_at {
            let has_saved = |edit| {
                watched
                    .set_aside
                    .iter()
                    .any(|it| it.0 >= planted_at && it.1 == edit)
            };
            if watched.is_outvoted && !self.comparisons.has_operator_decided {
                violation = Some("was rebuilt without an operator".to_owned());
            } else if let Some(edit) = watched.disputed_edit.filter(|edit| !has_saved(*edit)) {
                let saved = &watched.set_aside;
                violation = Some(format!(
                    "lost its state with the edit {edit}, and set aside {saved:?}"
                ));
            }
            *watched = WatchedState {
                copied_at,
                ..WatchedState::default()
            };
        }

        watched.is_outvoted = is_outvoted(node);
        let state = node.inspect(|it: &CountingMachine| (it.applied_count(), it.state.edit));
        if !node.has_noted_difference() {
            watched.disputed_edit = None;
        } else if let Some((count, edit)) = state
            && count >= planted_at
            && copied_at.is_none_or(|index| index <= node.applied_index())
        {
            watched.disputed_edit = Some(edit);
        }

        if let Some(violation) = violation {
            self.fail(format!("state-kept: n{at} {violation}"));
        }
    }

    /// Counts agreements, and checks `no-alarm`, `right-serves` and `state-kept`.
    pub(crate) fn watch_comparisons(&mut self, at: usize) {
        self.watch_state(at);
        let host = &self.hosts[at];
        let Some(node) = &host.node else { return };

        let warning = node.difference();
        let last = node.last_comparison();
        let differs =
            last.is_some_and(|it| matches!(it.verdict, Verdict::Tie | Verdict::MinorityDiffers));
        if !self.comparisons.is_difference_planted && (differs || warning.is_some()) {
            self.fail(format!(
                "no-alarm: n{at} reports {warning:?} after {last:?}"
            ));
        } else if is_outvoted(node) && !self.may_be_outvoted(at) {
            self.fail(format!("right-serves: n{at} is outvoted after {last:?}"));
        }

        if let Some(last) = last
            && last.verdict == Verdict::Equal
            && last.covers_state
            && last.index > self.comparisons.last_agreement
            && last
                .members
                .iter()
                .filter(|it| it.missing.is_none())
                .count()
                >= 3
        {
            trace!(self, "the replicas agree at entry {}", last.index);
            self.comparisons.last_agreement = last.index;
            self.counts.add(Event::ReplicasAgreed);
            self.counts.add_if(
                last.members.iter().any(|it| it.is_copy),
                Event::CopyConfirmed,
            );
        }
    }

    /// Ends the process of a node that has diverged, usually after it has stored that fact.
    pub(crate) fn on_diverged(&mut self, at: usize) {
        self.counts.add(Event::Diverged);
        if let Some(node) = &mut self.hosts[at].node
            && self.random.permille(800)
        {
            for _ in 0..2 {
                node.run(Work::Task, self.queue.now());
            }
        }
        self.kill_node(at);
    }

    /// Plants a difference in some runs, and then continues with the trial.
    pub(crate) fn maybe_plant_difference(&mut self) {
        if self.random.permille(150) {
            // After this delay, no fault of the first phase is scheduled any more.
            self.after(1_500, Self::plant_difference);
        } else {
            self.run_persistent_fault();
        }
    }

    fn plant_difference(&mut self) {
        let first = self.pick_fault_target();
        let mut hosts: Vec<_> = self.used_hosts().filter(|at| *at != first).collect();
        hosts.insert(0, first);
        let edited = self.random.pick(&[1, 1, 1, 2, hosts.len() - 1]);

        trace!(self, "=== the hosts {:?} are edited", &hosts[..edited]);
        self.counts.add(Event::DifferencePlanted);
        self.comparisons.is_difference_planted = true;
        self.are_faults_healed = false;

        let count = self.history.lock().len() + 1;
        let is_shared = edited > 1 && self.random.permille(600);
        self.comparisons.planted_at = count;
        self.comparisons.is_edit_shared = is_shared;
        for (value, at) in (1..).zip(&hosts[..edited]) {
            let value = if is_shared { 1 } else { value };
            let edit = &self.hosts[*at].edit;
            edit.at_count.store(count, Relaxed);
            edit.value.store(value, Relaxed);
            edit.was_wrong.store(true, Relaxed);
        }

        let (command, message) = self.command(Duration::ZERO);
        self.propose(first, command, (message, TIMEOUT), |_, _| {});

        if edited == 1 && self.random.permille(500) {
            // This node returns after the log was compacted, and may receive the edited state.
            let away = hosts[1];
            let until = self.queue.now() + Duration::from_secs(1);
            self.hosts[away].down_until = until;
            self.after(100, move |world| world.crash(away));
            self.every_ms(8, move |world| {
                let (command, message) = world.command(Duration::ZERO);
                world.propose(first, command, (message, TIMEOUT), |_, _| {});
                world.queue.now() < until
            });
        }

        self.await_repair(edited, count);
    }

    /// Acts as the operator and disturbs the rebuilds, until all nodes have the correct state with `count` commands or
    /// more.
    fn await_repair(&mut self, edited: usize, count: u64) {
        let began = self.queue.now();
        let load = self.random.pick(&[0, 300]);
        let mut faults = self.random.below(5);
        let mut operator_at = began + Duration::from_millis(self.random.between(100, 2_000));

        self.every_ms(50, move |world| {
            let now = world.queue.now();
            // A snapshot for a rebuild may need a further entry.
            world.history.lock().empty_entries_until = now + Duration::from_secs(5);

            let (wrong, right): (Vec<_>, Vec<_>) = world
                .used_hosts()
                .partition(|at| world.hosts[*at].edit.was_wrong());
            let Some(unrepaired) = world.used_hosts().find(|at| !world.is_repaired(*at, count))
            else {
                world.counts.add(Event::RepairedByTrust);
                world
                    .counts
                    .add_if(wrong.len() > edited, Event::DifferenceCopied);
                world.comparisons.is_difference_planted = false;
                world.heal_faults(Self::run_persistent_fault);
                return false;
            };

            // The run ends if every node has had a wrong state, which nodes that were far behind can receive.
            // `state-kept` has then checked what those nodes have set aside.
            world.is_finished = right.is_empty();
            if now > began + REPAIR_TIMEOUT {
                let node = world.hosts[unrepaired].node.as_ref();
                let seen = node.map(|it| (it.difference(), it.last_comparison()));
                world.fail(format!("repaired: n{unrepaired} remains at {seen:?}"));
            }

            if world.random.permille(load) {
                world.propose_or_read();
            }
            if faults > 0 && world.random.permille(200) && world.disturb_rebuild() {
                faults -= 1;
            }

            if now >= operator_at {
                operator_at = now + OPERATOR_INTERVAL;
                match world.choose_trusted(&right, now > began + OPERATOR_PATIENCE) {
                    Some(id) => {
                        world.comparisons.has_operator_decided = true;
                        world.send_compare(Compare::trusting(id));
                    }
                    None => world.request_comparison(),
                }
            }
            true
        });
    }

    /// Returns the node that the operator trusts, once any node reports the difference. That is one of the hosts in
    /// `right`, or else any node that serves.
    fn choose_trusted(&mut self, right: &[usize], is_overdue: bool) -> Option<NodeId> {
        let node = |at: usize| self.hosts[at].node.as_ref();
        self.used_hosts()
            .filter_map(node)
            .find_map(Node::difference)?;

        let mut candidates: Vec<_> = right.iter().copied().filter_map(node).collect();
        if is_overdue && candidates.iter().all(|it| is_outvoted(it)) {
            candidates = self
                .used_hosts()
                .filter_map(node)
                .filter(|it| !is_outvoted(it))
                .collect();
        }

        let ids: Vec<_> = candidates.iter().map(|node| node.id()).collect();
        (!ids.is_empty()).then(|| self.random.pick(&ids))
    }

    fn is_repaired(&self, at: usize, count: u64) -> bool {
        let is_right = |it: &CountingMachine| it.state.edit == 0 && it.applied_count() >= count;
        self.hosts[at].node.as_ref().is_some_and(|node| {
            node.inspect(is_right) == Some(true)
                && node.difference().is_none()
                && node
                    .last_comparison()
                    .is_some_and(|it| it.verdict == Verdict::Equal)
        })
    }

    /// Injects a fault if a node is outvoted, and returns whether a node is outvoted.
    fn disturb_rebuild(&mut self) -> bool {
        let Some(outvoted) = self
            .used_hosts()
            .find(|at| self.hosts[*at].node.as_ref().is_some_and(is_outvoted))
        else {
            return false;
        };
        trace!(self, "n{outvoted} is outvoted");
        self.counts.add(Event::RebuildDisturbed);
        let other = self.pick_fault_target();
        match self.random.below(6) {
            0 | 1 => self.crash(outvoted),
            2 => self.shut_down(outvoted),
            3 => self.end_leader(),
            4 => self.pause(other, 800),
            _ => self.crash(other),
        }
        true
    }
}
