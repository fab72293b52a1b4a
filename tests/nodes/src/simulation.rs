//! One run of the simulation: a cluster of whole nodes, and the events that happen to it.
//!
//! The nodes form a cluster, and random faults are injected until [`FAULT_PHASE_MS`]. Then all faults are healed, and
//! the cluster must recover. Next, one node gets a persistent fault (see `trials`), and at the end the cluster must
//! recover again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use processes::Random;
use raft_actor::members::{ClusterId, Configuration};
use raft_actor::simulation::{Bug, Work, joining};
use raft_actor::{LogIndex, NodeId};
use raft_net::Frame;

use crate::comparisons::Comparisons;
use crate::events::{Counts, Event};
use crate::history::{CommandId, SharedHistory};
use crate::hosts::Host;
use crate::links::{Link, LinkId};
use crate::queue::EventQueue;

/// The time from the start of the run until all faults are healed, in milliseconds.
const FAULT_PHASE_MS: u64 = 8_000;
/// The timeout of most requests.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(1_500);
const HOST_COUNT: usize = 6;

/// The options for running one seed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// A bug to inject into all nodes.
    pub bug: Option<Bug>,
    /// Whether to print what happens.
    pub prints_trace: bool,
    /// The names of the checks whose violations are ignored.
    pub skip: Vec<String>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// A description of the first invariant violation, if there was one.
    pub violation: Option<String>,
    /// How often each event happened.
    pub counts: Counts,
    /// A digest of the run. Each run of the same seed has the same digest.
    pub digest: u64,
    /// How many events the nodes have handled.
    pub step_count: u64,
}

/// A scheduled event. An event addressed to a process has no effect after that process has exited.
pub(crate) enum SimEvent {
    Tick {
        host_index: usize,
        process_id: u64,
        tick_count: u64,
    },
    RunWork {
        host_index: usize,
        process_id: u64,
        work: Work,
    },
    DeliverFrame {
        link_id: LinkId,
        connection_id: u64,
        frame: Frame,
    },
    Callback(Box<dyn FnOnce(&mut World)>),
}

/// The complete state of one simulation run.
pub(crate) struct World {
    pub(crate) random: Random,
    /// Makes the choices that concern databases.
    pub(crate) database_random: Random,
    pub(crate) start_instant: Instant,
    pub(crate) queue: EventQueue<SimEvent>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) links: BTreeMap<LinkId, Link>,
    /// The host that is cut off from all others.
    pub(crate) isolated_host: Option<usize>,
    /// The last id that was assigned to a connection, a series of dial attempts or a disk.
    pub(crate) last_id: u64,

    // The following parameters are chosen randomly from the seed.
    /// The number of nodes in the initial peer list, or 0 if a single node created the cluster.
    pub(crate) initial_peer_count: usize,
    /// Whether all nodes start from the addresses of the initial peers, without ids.
    pub(crate) starts_from_list: bool,
    /// The listed hosts that may lose their disks repeatedly. If there are any, no other host loses its disk.
    pub(crate) expendable_hosts: Vec<usize>,
    /// How many of 1,000 random commands change a deadline.
    pub(crate) deadline_permille: u64,
    /// The chance, per 1,000 starts, that a node without a database gets a database.
    pub(crate) database_permille: u64,
    pub(crate) uses_lease_reads: bool,
    /// Selects how this run loses members. If `true`, operators demote and remove voters. If `false`, a member may lose
    /// its disk instead. A run never does both, because that could destroy the quorum.
    pub(crate) removes_voters: bool,
    /// The state machine version that the application supports before the upgrade. The upgrade adds 1 to it.
    pub(crate) old_version: u32,
    /// Whether the newer program has a new variant of the command.
    pub(crate) adds_variant: bool,
    /// Whether the newer program has a new version. It then refuses its new variant until the switch.
    pub(crate) raises_version: bool,
    pub(crate) is_upgrade_automatic: bool,
    pub(crate) bug: Option<Bug>,
    pub(crate) prints_trace: bool,

    // The observed state of the cluster.
    pub(crate) history: SharedHistory,
    pub(crate) comparisons: Comparisons,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) leader: Option<usize>,
    /// The highest term that has had a leader.
    pub(crate) highest_leader_term: u64,
    pub(crate) past_leaders: Vec<NodeId>,
    /// Whether another ready voter could have won the last election.
    pub(crate) had_ready_rival: bool,
    /// The highest commit index of any node. The field `members` is the configuration at that index.
    pub(crate) commit: LogIndex,
    pub(crate) members: Configuration,
    /// The member that has lost its disk.
    pub(crate) lost_member: Option<NodeId>,
    /// The highest state machine version that was in use when the versions were last checked.
    pub(crate) last_checked_version: u32,
    pub(crate) is_upgrade_allowed: bool,
    pub(crate) is_first_version_checked: bool,

    // The state of the simulated applications that send proposals and reads.
    pub(crate) callers_stop_at: Duration,
    /// The number of session clients that are still running.
    pub(crate) active_client_count: usize,
    /// The number of commands that a caller knows to be applied. Every later read must see them.
    pub(crate) min_read_count: u64,
    /// Commands whose outcome is unknown to their callers.
    pub(crate) unknown_outcomes: Vec<CommandId>,

    pub(crate) counts: Counts,
    pub(crate) run_digest: u64,
    pub(crate) step_count: u64,
    pub(crate) are_faults_healed: bool,
    pub(crate) is_finished: bool,
}

/// Runs the simulation with one seed, and returns the outcome.
///
/// # Panics
/// If no Tokio runtime can be created.
#[must_use]
pub fn run_seed(seed: u64, options: &Options) -> Outcome {
    // The real actors create timers, which need a runtime. The runtime is never driven, so the timers never fire.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime without I/O");
    let _entered = runtime.enter();
    let mut world = World::new(seed, options.bug, options.prints_trace);
    world.history.lock().skipped.clone_from(&options.skip);
    world.schedule_run();
    world.run_events();
    let history = world.history.lock();
    world.counts.merge(&history.counts);
    for command in &world.unknown_outcomes {
        if history.position_of(*command).is_some() {
            world.counts.add(Event::UnknownApplied);
        }
    }
    Outcome {
        violation: history.violation().map(str::to_owned),
        counts: world.counts.clone(),
        digest: world.run_digest ^ history.digest(),
        step_count: world.step_count,
    }
}

macro_rules! trace {
    ($world:expr, $($words:tt)+) => {
        if $world.prints_trace {
            println!("{:12.6}  {}", $world.queue.now().as_secs_f64(), format!($($words)+));
        }
    };
}

pub(crate) use trace;

pub(crate) fn host_address(at: usize) -> String {
    format!("n{at}:7001")
}

pub(crate) fn find_host(address: &str) -> usize {
    let found = (0..HOST_COUNT).find(|at| host_address(*at) == address);
    found.expect("nodes know only the addresses of hosts")
}

impl World {
    fn new(seed: u64, bug: Option<Bug>, prints_trace: bool) -> Self {
        let mut random = Random::new(seed);
        let mut database_random = Random::new(!seed);
        // Half of the releases with a variant and a version delay the switch, so that all nodes can be rolled back.
        let is_upgrade_automatic = random.permille(850) && seed % 8 != 3;
        let starts_from_list = random.permille(250);

        Self {
            initial_peer_count: if starts_from_list {
                random.pick(&[3, 3, 3, 4, 5])
            } else {
                random.pick(&[3, 3, 3, 3, 5, 2, 0, 0])
            },
            starts_from_list,
            expendable_hosts: Vec::new(),
            deadline_permille: random.pick(&[0, 30, 100, 300]),
            database_permille: database_random.pick(&[0, 0, 300, 1_000]),
            uses_lease_reads: random.permille(300),
            // An operator who removed all listed nodes would allow them to found a second cluster.
            removes_voters: !starts_from_list && random.permille(750),
            old_version: random.pick(&[0, 1]),
            adds_variant: seed % 2 == 1,
            raises_version: seed % 4 != 1,
            callers_stop_at: Duration::from_millis(FAULT_PHASE_MS + random.below(1_000)),
            is_upgrade_automatic,
            is_upgrade_allowed: is_upgrade_automatic,
            comparisons: Comparisons::new(&mut random),
            random,
            database_random,
            start_instant: Instant::now(),
            queue: EventQueue::new(),
            hosts: (0..HOST_COUNT).map(|_| Host::default()).collect(),
            links: BTreeMap::new(),
            isolated_host: None,
            last_id: seed << 20,
            bug,
            prints_trace,
            history: SharedHistory::default(),
            cluster: None,
            leader: None,
            highest_leader_term: 0,
            past_leaders: Vec::new(),
            had_ready_rival: false,
            commit: LogIndex::ZERO,
            members: Configuration::default(),
            lost_member: None,
            last_checked_version: 0,
            is_first_version_checked: false,
            active_client_count: 2,
            min_read_count: 0,
            unknown_outcomes: Vec::new(),
            counts: Counts::default(),
            run_digest: seed,
            step_count: 0,
            are_faults_healed: false,
            is_finished: false,
        }
    }

    /// Schedules the start of the nodes, the callers, the faults and the recovery.
    fn schedule_run(&mut self) {
        for at in 0..HOST_COUNT {
            self.wipe_host(at);
        }
        if self.starts_from_list {
            self.start_listed_nodes();
        } else {
            self.start_first_nodes();
        }

        self.keep_sending_requests();
        for _ in 0..self.active_client_count {
            self.open_session();
        }

        let first = self.random.between(300, 1_500);
        self.after(first, Self::keep_injecting_faults);
        self.after(FAULT_PHASE_MS, |world| {
            // A cluster that may have lost the disks of a majority cannot recover.
            world.is_finished = world.expendable_hosts.len() > 1;
            world.heal_faults(Self::maybe_plant_difference)
        });
    }

    /// Starts the nodes of a list of peers, or a single node that others join.
    fn start_first_nodes(&mut self) {
        for at in 0..self.initial_peer_count.max(1) {
            let host = &mut self.hosts[at];
            host.is_used = true;
            host.is_initial_peer = self.initial_peer_count > 0;
            host.node_id = Some(NodeId(at as u64 + 1));
            host.supported_version =
                self.old_version + u32::from(at > 0 && self.random.permille(500));
            let delay = self.random.below(300);
            self.after(delay, move |world| world.start_node(at));
        }

        if self.initial_peer_count == 0 {
            let host = &self.hosts[0];
            if let Err(error) =
                joining::lead(&self.node_config(0), &host.disk, host.disk_incarnation())
            {
                self.fail(format!("starts: n0 cannot lead: {error}"));
            }
            for _ in 0..self.random.pick(&[0, 2, 2, 3, 4]) {
                self.add_node(None);
            }
        }
    }

    fn keep_sending_requests(&mut self) {
        if self.queue.now() < self.callers_stop_at {
            self.propose_or_read();
            let pause = Duration::from_micros(self.random.between(200, 40_000));
            self.run_at(self.queue.now() + pause, Self::keep_sending_requests);
        }
    }

    fn keep_injecting_faults(&mut self) {
        if !self.are_faults_healed {
            self.inject_fault();
            if self.random.permille(100) {
                self.request_comparison();
            }
            let pause = self.random.between(10, 700);
            if self.random.permille(400) {
                // The next fault hits while this sender has many commands in flight.
                let lead = self.random.below(10);
                self.after(pause - lead, Self::start_stream);
            }
            self.after(pause, Self::keep_injecting_faults);
        }
    }

    fn run_events(&mut self) {
        while let Some(happening) = self.queue.pop_next() {
            if self.is_finished || self.history.lock().violation().is_some() {
                return trace!(self, "=== the run ends");
            }
            match happening {
                SimEvent::Tick {
                    host_index,
                    process_id,
                    tick_count,
                } => self.tick(host_index, process_id, tick_count),
                SimEvent::RunWork {
                    host_index,
                    process_id,
                    work,
                } => self.run_work(host_index, process_id, work),
                SimEvent::DeliverFrame {
                    link_id,
                    connection_id,
                    frame,
                } => self.deliver_frame(link_id, connection_id, frame),
                SimEvent::Callback(action) => action(self),
            }
        }
    }

    pub(crate) fn run_at(&mut self, due: Duration, action: impl FnOnce(&mut Self) + 'static) {
        self.queue.push(due, SimEvent::Callback(Box::new(action)));
    }

    pub(crate) fn after(&mut self, ms: u64, action: impl FnOnce(&mut Self) + 'static) {
        self.run_at(self.queue.now() + Duration::from_millis(ms), action);
    }

    /// Calls `action` after `ms` milliseconds, unless the process on host `at` has been replaced by then.
    pub(crate) fn after_in_process(
        &mut self,
        at: usize,
        ms: u64,
        action: impl FnOnce(&mut Self) + 'static,
    ) {
        let process_id = self.hosts[at].process_id;
        self.after(ms, move |world| {
            if world.hosts[at].process_id == process_id {
                action(world);
            }
        });
    }

    /// Calls `action` every `ms` milliseconds until it returns `false`.
    pub(crate) fn every_ms(
        &mut self,
        ms: u64,
        mut action: impl FnMut(&mut Self) -> bool + 'static,
    ) {
        self.after(ms, move |world| {
            if action(world) {
                world.every_ms(ms, action);
            }
        });
    }

    /// Records a violation, which ends the run.
    pub(crate) fn fail(&self, what: String) {
        self.history.lock().record_violation(what);
    }

    /// The hosts that have a node.
    pub(crate) fn used_hosts(&self) -> impl Iterator<Item = usize> {
        (0..HOST_COUNT).filter(|at| self.hosts[*at].is_used)
    }

    /// Returns a random host that has a node.
    pub(crate) fn random_host(&mut self) -> usize {
        let number = self.random.below(self.used_hosts().count().max(1) as u64);
        self.used_hosts().nth(number as usize).unwrap_or_default()
    }

    pub(crate) fn host_of(&self, id: NodeId) -> Option<usize> {
        self.hosts.iter().position(|host| host.node_id == Some(id))
    }
}
