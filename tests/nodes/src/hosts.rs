//! The simulated hosts, and how their node processes start, run and exit.

use std::sync::Arc;
use std::time::Duration;

use raft_actor::members::{Incarnation, Role};
use raft_actor::simulation::joining::StartingNode;
use raft_actor::simulation::{Node, Output, Work};
use raft_actor::{Config, MemoryDisk, NodeFailure, NodeId, SnapshotPolicy, StartError};

use crate::callers::PendingRequest;
use crate::comparisons::{Edit, WatchedState};
use crate::events::Event;
use crate::machine::{ApplyDelay, CountingMachine};
use crate::on_disk::DiskState;
use crate::simulation::{SimEvent, TIMEOUT, World, find_host, host_address, trace};
use crate::subscribers::Subscriber;

const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// A simulated machine: an address, a disk, and the node's process while it is running.
#[derive(Default)]
pub(crate) struct Host {
    /// Whether a node is assigned to this host. That node may still be joining.
    pub(crate) is_used: bool,
    pub(crate) node_id: Option<NodeId>,
    pub(crate) disk: MemoryDisk,
    /// Set if the node keeps its state in a database.
    pub(crate) on_disk: Option<DiskState>,
    /// Identifies the disk. A wiped disk gets a new number.
    disk_id: u64,
    pub(crate) node: Option<Node>,
    /// The process while it asks the listed nodes, before it starts the node.
    pub(crate) starting: Option<StartingNode>,
    pub(crate) pending_requests: Vec<PendingRequest>,
    pub(crate) subscribers: [Subscriber; 2],
    /// Identifies the current process on this host. The id is incremented whenever the process is replaced.
    pub(crate) process_id: u64,
    /// For each kind of `Work` (a node's background task, such as a sync), whether that work is already in the event
    /// queue.
    is_work_scheduled: [bool; Work::ALL.len()],

    /// Whether the node is in the list of peers with which the cluster was created.
    pub(crate) is_initial_peer: bool,
    pub(crate) is_learner: bool,
    pub(crate) replaced_node: Option<NodeId>,
    /// The state machine version that the next process on this host will support.
    pub(crate) supported_version: u32,
    /// The highest state machine version that any process on this host has supported.
    pub(crate) highest_version: Option<u32>,
    pub(crate) has_formed: bool,

    pub(crate) apply_delay: Arc<ApplyDelay>,
    pub(crate) edit: Arc<Edit>,
    pub(crate) watched_state: WatchedState,
    pub(crate) paused_until: Duration,
    pub(crate) has_slow_disk: bool,
    /// The disk syncs nothing until this time.
    pub(crate) disk_stalled_until: Duration,
    /// The subscribers on this host receive nothing until this time.
    pub(crate) subscribers_stalled_until: Duration,
    /// No snapshot reaches this host until this time.
    pub(crate) snapshots_blocked_until: Duration,
    /// The node is not restarted before this time.
    pub(crate) down_until: Duration,
    /// Answers are not considered late before this time, because the node is paused or its cluster has not formed.
    pub(crate) deadlines_suspended_until: Duration,
    /// A disk failure was injected, so a storage failure of the node is expected.
    pub(crate) expects_disk_failure: bool,
    pub(crate) has_lost_entries: bool,
    /// The node is shutting down or leaving the cluster.
    pub(crate) is_stopping: bool,
}

impl Host {
    pub(crate) fn disk_incarnation(&self) -> Incarnation {
        Incarnation(self.disk_id.into())
    }

    /// Resets the host, and gives it an empty disk identified by `disk_id`.
    pub(crate) fn wipe(&mut self, disk_id: u64) {
        *self = Self {
            disk: MemoryDisk::with_incarnation(Incarnation(disk_id.into())),
            disk_id,
            process_id: self.process_id + 1,
            ..Self::default()
        };
    }
}

impl World {
    pub(crate) fn node_config(&self, at: usize) -> Config {
        let host = &self.hosts[at];
        let mut config = match host.node_id {
            Some(id) if host.is_initial_peer && !self.starts_from_list => {
                let peers = (0..self.initial_peer_count)
                    .map(|at| (NodeId(at as u64 + 1), host_address(at)));
                Config::new(id).peers(peers)
            }
            _ => Config::at(host_address(at)).learner(host.is_learner),
        };
        if let Some(old) = host.replaced_node {
            config = config.replacing(old);
        }

        let mut snapshots = SnapshotPolicy {
            every_entries: 60,
            margin_entries: 20,
            ..SnapshotPolicy::default()
        };
        if let Some(on_disk) = &host.on_disk {
            snapshots = on_disk.policy;
            config = config.snapshot_pause(on_disk.snapshot_pause);
        }

        config
            .insecure()
            .heartbeat_interval(Duration::from_millis(50))
            .election_timeout(Duration::from_millis(200), Duration::from_millis(400))
            .propose_timeout(TIMEOUT)
            // The shortest timeout, so that nodes replace their own sessions.
            .session_timeout(Duration::from_secs(10))
            // The limits differ, so that a leader can refuse proposals that a follower has accepted.
            .max_pending_proposals([12, 48][at % 2], 1 << 20)
            .lease_reads(self.uses_lease_reads.then_some(Duration::from_millis(10)))
            // Older clusters still use this version.
            .at_library_version(2)
            .automatic_upgrade(self.is_upgrade_automatic)
            .compare_every(self.comparisons.every)
            .snapshots(snapshots)
            .keep_log(Duration::ZERO)
    }

    pub(crate) fn start_node(&mut self, at: usize) {
        self.prepare_database(at);
        let config = self.node_config(at);

        let host = &mut self.hosts[at];
        host.process_id += 1;
        host.starting = None;
        host.is_work_scheduled = Default::default();
        host.expects_disk_failure = false;
        host.is_stopping = false;
        host.highest_version = host.highest_version.max(Some(host.supported_version));

        let mut machine = CountingMachine::new(
            self.history.clone(),
            Arc::clone(&host.apply_delay),
            Arc::clone(&host.edit),
            if self.raises_version {
                host.supported_version
            } else {
                self.old_version
            },
            host.on_disk.as_ref().map(|it| it.database.clone()),
        );
        machine.has_new_variant = self.adds_variant && host.supported_version > self.old_version;
        machine.new_variant_version = self.old_version + u32::from(self.raises_version);

        let count_restores = || self.history.lock().counts.of(Event::DatabaseRestored);
        let restores = count_restores();
        let times = (self.start_instant, self.queue.now());
        let cluster = u128::from(self.random.next_u64());
        let started = Node::start(config, &host.disk, machine, times, cluster);
        self.counts
            .add_if(count_restores() > restores, Event::RestoredAtStart);
        let mut node = match started {
            Ok(node) => node,
            Err(StartError::Departed { .. }) => {
                self.check_removal_committed(at);
                return self.wipe_host(at);
            }
            Err(error) if self.has_database_failed(at) => {
                trace!(self, "n{at} has failed at its start: {error}");
                return self.schedule_restart(at);
            }
            // The database contains an entry that the log has lost.
            Err(StartError::PersistedState(_)) if self.hosts[at].has_lost_entries => {
                self.counts.add(Event::LossNoticed);
                return self.lose_disk(at);
            }
            Err(error) => return self.fail(format!("starts: n{at} does not start: {error}")),
        };

        let host = &mut self.hosts[at];
        if host.on_disk.is_some() {
            let status = node.status();
            self.counts
                .add_if(status.applied > status.snapshot, Event::Replayed);
        }
        if let Some(bug) = self.bug {
            node.break_with(bug);
        }

        let process_id = host.process_id;
        let id = node.id();
        host.node = Some(node);
        trace!(self, "n{at} starts as node {id}");

        let tick_count = self.random.below(5);
        let first = Duration::from_micros(self.random.below(10_000));
        self.queue.schedule_after(
            first,
            SimEvent::Tick {
                host_index: at,
                process_id,
                tick_count,
            },
        );
        self.after_call(at);
    }

    /// Kills the process on a host and breaks its connections. The node is restarted later.
    pub(crate) fn kill_node(&mut self, at: usize) {
        self.watch_state(at);
        let host = &mut self.hosts[at];
        if host.starting.take().is_some() {
            host.process_id += 1;
            return self.schedule_restart(at);
        }
        let Some(node) = host.node.take() else {
            return;
        };

        host.disk.crash();
        if let Some(on_disk) = &host.on_disk {
            on_disk.database.lock().end_process();
        }
        host.paused_until = Duration::ZERO;
        for subscriber in &mut host.subscribers {
            subscriber.events = None;
        }
        drop(node);
        if self.leader == Some(at) {
            self.leader = None;
        }
        self.poll_answers(at);

        let dialled = self.links.keys().filter(|link_id| link_id.0 == at);
        for link_id in dialled.copied().collect::<Vec<_>>() {
            self.disconnect(link_id, true);
        }
        for link_id in self.links_of(at) {
            self.break_connection(link_id, true);
        }

        self.schedule_restart(at);
    }

    fn schedule_restart(&mut self, at: usize) {
        let due = self.queue.now() + Duration::from_millis(self.random.between(5, 1_500));
        let process_id = self.hosts[at].process_id;
        self.run_at(due.max(self.hosts[at].down_until), move |world| {
            if world.hosts[at].process_id == process_id {
                world.start_process(at);
            }
        });
    }

    pub(crate) fn is_paused(&self, at: usize) -> bool {
        self.queue.now() < self.hosts[at].paused_until
    }

    /// Whether the node is running and is not shutting down or leaving the cluster.
    pub(crate) fn is_up(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        host.node.is_some() && !host.is_stopping
    }

    /// Calls the node on host `at`, if it is running, and then carries out the node's outputs.
    pub(crate) fn with_node<R>(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Node, Duration) -> R,
    ) -> Option<R> {
        let now = self.queue.now();
        let node = self.hosts[at].node.as_mut()?;
        self.history.lock().now = now;
        node.set_unix_time(self.history.lock().clocks.read(at, now.as_millis() as i64));
        let result = call(node, now);
        self.step_count += 1;
        self.run_digest = self.run_digest.rotate_left(7) ^ now.as_nanos() as u64 ^ at as u64;
        self.watch_disputed_state(at);
        self.after_call(at);
        Some(result)
    }

    /// Runs `call` on the node of host `at` as soon as the node is not paused. Does nothing if the process identified
    /// by `process_id` has exited by then.
    pub(crate) fn call_when_unpaused(
        &mut self,
        at: usize,
        process_id: u64,
        call: impl FnOnce(&mut Node, Duration) + 'static,
    ) {
        if self.hosts[at].process_id != process_id {
        } else if self.is_paused(at) {
            let due = self.hosts[at].paused_until;
            self.run_at(due, move |world| {
                world.call_when_unpaused(at, process_id, call)
            });
        } else {
            self.with_node(at, call);
        }
    }

    pub(crate) fn tick(&mut self, host_index: usize, process_id: u64, tick_count: u64) {
        let host = &self.hosts[host_index];
        if host.process_id != process_id || host.node.is_none() {
            return;
        }
        if self.is_paused(host_index) {
            return self.queue.push(
                host.paused_until,
                SimEvent::Tick {
                    host_index,
                    process_id,
                    tick_count,
                },
            );
        }

        let tick_count = tick_count + 1;
        self.queue.schedule_after(
            TICK_INTERVAL,
            SimEvent::Tick {
                host_index,
                process_id,
                tick_count,
            },
        );

        if self.random.below(1000) == 0 && !self.are_faults_healed {
            let now_ms = self.queue.now().as_millis() as i64;
            (self.history.lock().clocks).jump(host_index, now_ms, &mut self.random);
        }

        let sweeps = tick_count.is_multiple_of(5);
        self.with_node(host_index, |node, now| node.tick(now, sweeps));
        if sweeps {
            self.break_closed_connections(host_index);
            self.poll_subscribers(host_index);
            self.watch_comparisons(host_index);
            self.check_answer_deadlines(host_index);
        }
    }

    pub(crate) fn run_work(&mut self, host_index: usize, process_id: u64, work: Work) {
        let host = &mut self.hosts[host_index];
        if host.process_id != process_id || host.node.is_none() {
            return;
        }
        let due = match work {
            Work::Sync => host.paused_until.max(host.disk_stalled_until),
            _ => host.paused_until,
        };
        if self.queue.now() < due {
            return self.queue.push(
                due,
                SimEvent::RunWork {
                    host_index,
                    process_id,
                    work,
                },
            );
        }
        host.is_work_scheduled[work as usize] = false;
        self.with_node(host_index, |node, now| node.run(work, now));
    }

    /// Records a node's state, carries out its outputs and schedules its work. Runs after every call to the node.
    fn after_call(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let now = self.queue.now();
        let Some(node) = host.node.as_mut() else {
            return;
        };
        let id = node.id();
        let outputs = node.outputs();
        let role = node.role();
        let failure = node.failure();

        if let Some((commit, members)) = node.committed().filter(|(at, _)| *at > self.commit) {
            self.commit = commit;
            if self.members != *members {
                self.members = members.clone();
            }
        }

        host.has_formed |= role.is_some();
        // Nodes do not persist which versions their peers support. A leader that has restarted since the cluster formed
        // cannot switch versions until it reconnects to its peers, and it accepts commands in the meantime. So the
        // version of the first command is not checked in this case, which the manual documents. After a start from a
        // list of addresses, a leader can also be elected before it has met all founders.
        if matches!(role, Some((Role::Leader, term)) if term.0 > self.highest_leader_term)
            && (node.starts() > 1 || self.starts_from_list)
        {
            let mut peers = (1..=self.initial_peer_count as u64)
                .map(NodeId)
                .filter(|peer| *peer != id);
            self.is_first_version_checked |=
                peers.any(|peer| node.local().abilities_of(peer).is_none());
        }
        if !host.has_formed {
            host.deadlines_suspended_until = host.deadlines_suspended_until.max(now + TIMEOUT);
        }

        self.check_versions(at);
        self.check_cluster_id(at);
        self.watch_snapshot(at);

        match role {
            Some((Role::Leader, term)) if term.0 > self.highest_leader_term => {
                trace!(self, "n{at} leads term {term}");
                self.counts.add(Event::Elected);
                if self
                    .hosts
                    .iter()
                    .any(|host| !host.pending_requests.is_empty())
                {
                    self.counts.add(Event::LeaderChanged);
                }
                self.history.lock().log_time.record_election();
                self.history.lock().clocks.leaders.insert(term.0, at);
                self.past_leaders.push(id);
                self.had_ready_rival = self.has_ready_rival(at);
                self.leader = Some(at);
                self.highest_leader_term = term.0;
            }
            Some((Role::Leader, _)) => {}
            _ if self.leader == Some(at) => self.leader = None,
            _ => {}
        }

        for output in outputs {
            self.handle_output(at, output);
        }
        if let Some(failure) = failure {
            return self.on_node_failed(at, &failure);
        }

        self.schedule_work(at);
        self.poll_answers(at);
    }

    fn on_node_failed(&mut self, at: usize, failure: &NodeFailure) {
        trace!(self, "n{at} has failed: {failure}");
        self.hosts[at].is_stopping = true;
        self.poll_answers(at);

        let host = &self.hosts[at];
        match failure {
            NodeFailure::Storage(_) if host.expects_disk_failure => {
                self.counts.add(Event::DiskFailed);
                self.kill_node(at);
            }
            NodeFailure::StateMachine { .. } if self.has_database_failed(at) => {
                self.check_applied_is_stored(at);
                self.kill_node(at);
            }
            NodeFailure::Diverged { .. } if self.may_be_outvoted(at) => self.on_diverged(at),
            NodeFailure::LostAcknowledged { .. } if host.has_lost_entries => {
                self.counts.add(Event::LossNoticed);
                self.lose_disk(at);
            }
            // A removed node that restarts before it has a log fails with `Refused` instead of `Removed`.
            NodeFailure::Removed { .. } | NodeFailure::Refused { .. } => {
                self.check_removal_committed(at);
                self.wipe_host(at);
            }
            _ => self.fail(format!("sound: n{at} has failed: {failure}")),
        }
    }

    fn schedule_work(&mut self, host_index: usize) {
        let now = self.queue.now();
        let host = &mut self.hosts[host_index];
        let Some(node) = &host.node else { return };
        for work in Work::ALL {
            if host.is_work_scheduled[work as usize] || !node.has(work) {
                continue;
            }

            let random = &mut self.random;
            let micros = |time: Option<Duration>| time.map_or(0, |time| time.as_micros() as u64);
            let delay = match work {
                Work::Event => random.between(1, 60),
                Work::Apply => random.between(1, 200),
                Work::ApplyMore => random.between(10, 500),
                Work::Applied => micros(
                    node.busy_until()
                        .map(|host_index| host_index.saturating_sub(now)),
                ),
                Work::Sync if host.has_slow_disk => random.between(100_000, 150_000),
                Work::Sync if random.permille(20) => random.between(5_000, 60_000),
                Work::Sync => random.between(100, 2_000),
                Work::Task | Work::ApplyRead => random.between(50, 5_000),
                Work::Gathered => micros(node.gathers_for()),
            };

            host.is_work_scheduled[work as usize] = true;
            let delay = Duration::from_micros(delay);
            let process_id = host.process_id;
            self.queue.schedule_after(
                delay,
                SimEvent::RunWork {
                    host_index,
                    process_id,
                    work,
                },
            );
        }
    }

    fn handle_output(&mut self, at: usize, output: Output) {
        match output {
            Output::Dial(peer) => self.dial((at, peer)),
            Output::HangUp(peer) => self.disconnect((at, peer), false),
            Output::Frame { to, frame } => self.send_frame((at, to), frame),
            Output::Snapshot(transfer) => self.send_snapshot(at, transfer),
            Output::Reach(reach) => self.check_reachable(at, reach),
            Output::FindNodes { address, question } => {
                let process_id = self.hosts[at].process_id;
                self.after(1, move |world| {
                    world.send_inquiry(at, find_host(&address), question, move |world, answer| {
                        let answer = answer.unwrap_or_default();
                        world.call_when_unpaused(at, process_id, move |node, now| {
                            node.nodes_found(now, &answer)
                        });
                    });
                });
            }
            Output::TimerEntry(entry) => self.history.lock().record_timer_entry(entry),
            Output::Departs => {
                self.hosts[at].is_stopping = true;
                self.check_removal_committed(at);
            }
            Output::Ended => {
                trace!(self, "n{at} has ended");
                self.counts.add(Event::ShutDown);
                self.poll_answers(at);
                self.kill_node(at);
            }
        }
    }

    /// Checks that the first applied command uses the versions that all nodes support (`first-version`), and that the
    /// cluster does not switch to a new version too early (`switch-safe`).
    fn check_versions(&mut self, at: usize) {
        let (first, version) = {
            let history = self.history.lock();
            (history.first_command(), history.highest_version)
        };

        if let Some(first) = first
            && let Some(node) = self.hosts[at].node.as_ref()
            && !self.is_first_version_checked
            && node.status().applied >= first.context.index
        {
            self.is_first_version_checked = true;
            let versions = node.versions();
            let used = (first.machine_version, versions.library);
            let supported = (self.old_version, versions.supported_library);
            let supported = if self.is_upgrade_automatic {
                supported
            } else {
                (0, 2)
            };
            if used.0 < supported.0 || used.1 < supported.1 {
                self.fail(format!(
                    "first-version: the first command has the versions {used:?}, but all nodes support {supported:?}"
                ));
            }
        }

        let has_switched = version > self.last_checked_version;
        self.last_checked_version = version;
        if has_switched {
            self.counts.add(Event::VersionSwitched);
            let is_older = |host: &Host| {
                let is_member = host.node_id.is_some_and(|id| self.members.contains(id));
                host.is_initial_peer
                    && is_member
                    && host.highest_version.is_none_or(|highest| highest < version)
            };
            if self.hosts.iter().any(is_older) || !self.is_upgrade_allowed {
                self.fail(format!(
                    "switch-safe: the switch to version {version} is too early"
                ));
            }
        }
    }
}
