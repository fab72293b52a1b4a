//! The parameters that a seed determines before the run: the cluster's settings and the fault rates.
//!
//! Most seeds have a theme that makes one kind of fault more frequent. With an even mix, situations that need two rare
//! events at once would hardly ever occur.

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{Config, NodeId};

use crate::random::Random;

/// The units of virtual time in one tick of an accurate clock.
pub(crate) const TICK: u64 = 1_000;

/// The kind of fault or activity that a seed makes frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultTheme {
    /// Few faults.
    Calm,
    /// All kinds of faults at moderate rates.
    Mixed,
    /// All kinds of faults at high rates.
    Harsh,
    /// Partitions, connection resets, and lost, duplicated or delayed messages.
    Network,
    /// Crashes, and disks that stall, fail or are wiped.
    Disks,
    /// Frequent membership changes.
    Members,
    /// Snapshots are taken and sent.
    Snapshots,
    /// Many reads, often with leases, and paused processes.
    Reads,
    /// Frequent leadership transfers.
    Transfers,
}

/// The faults that remain in the final phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinalPhase {
    /// All nodes restart and all links are restored.
    AllHealed,
    /// A minority of the nodes stays down.
    MinorityDown,
    /// Random links from and to a minority of the nodes stay cut.
    MinorityLinksCut,
}

/// The parameters of a run. Fault rates are per 100,000 ticks of virtual time, unless a field says otherwise.
#[derive(Clone, Debug)]
pub(crate) struct RunParams {
    pub(crate) theme: FaultTheme,
    pub(crate) final_phase: FinalPhase,
    pub(crate) nodes: u64,
    pub(crate) drift: Option<u32>,
    pub(crate) clock_rates: (u64, u64),
    /// Whether the run is tuned to provoke stale lease reads: clocks run at the extreme rates, leaders are often
    /// isolated, and clients retry quickly.
    pub(crate) provokes_stale_reads: bool,
    pub(crate) heartbeat: u32,
    pub(crate) timeout: (u32, u32),
    pub(crate) compaction_margin: u64,
    /// The maximum number of entries that a leader keeps from compaction for followers that still respond.
    pub(crate) max_hold_entries: u64,
    pub(crate) limits: Limits,

    /// Lost messages per 1,000. `duplication_permille` has the same unit.
    pub(crate) loss_permille: u64,
    pub(crate) duplication_permille: u64,
    /// Messages per 1,000 that take up to ten times as long.
    pub(crate) delayed_permille: u64,
    /// The range of message delays, in units of virtual time.
    pub(crate) delay: (u64, u64),
    /// Whether messages of one link keep their order.
    pub(crate) ordered: bool,

    /// The crash rate of each node.
    pub(crate) crash: u64,
    /// Crashes between two effects, per 100,000 steps with several effects.
    pub(crate) crash_between_effects: u64,
    pub(crate) pause: u64,
    pub(crate) disk_stall_rate: u64,
    pub(crate) fsync_failure: u64,
    pub(crate) disk_full_rate: u64,
    pub(crate) wipe: u64,
    /// Crashes per 1,000 that also lose the state machine's own disk.
    pub(crate) machine_loss_permille: u64,
    pub(crate) reset: u64,

    pub(crate) cut: u64,
    pub(crate) partition: u64,
    pub(crate) heal: u64,

    pub(crate) change: u64,
    pub(crate) transfer: u64,
    pub(crate) snapshot: u64,
    pub(crate) campaign: u64,

    /// The range of sync durations, in units of virtual time.
    pub(crate) sync: (u64, u64),
    /// The range of log read durations, in units of virtual time.
    pub(crate) read: (u64, u64),
    /// Failed snapshot transfers per 1,000.
    pub(crate) transfer_failure: u64,
    /// Nodes per 1,000 whose state machine has its own disk.
    pub(crate) machine_disk: u64,

    pub(crate) clients: usize,
    /// Reads per 1,000 client operations.
    pub(crate) reads: u64,
    /// The maximum number of ticks between an answer and the client's next operation.
    pub(crate) max_think_ticks: u64,
    /// The rate at which each node receives a batch of commands without a session.
    pub(crate) bulk_proposal_rate: u64,
    /// Commands per 1,000 that are padded by 300 bytes.
    pub(crate) padded_permille: u64,
}

/// The limits in [`Config`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) append_entries: usize,
    pub(crate) append_bytes: usize,
    pub(crate) inflight: usize,
    pub(crate) inflight_bytes: usize,
    pub(crate) uncommitted_bytes: usize,
    pub(crate) tail_bytes: usize,
    pub(crate) reads: usize,
}

impl RunParams {
    pub(crate) fn draw(random: &mut Random) -> Self {
        let theme = random.pick(&[
            FaultTheme::Calm,
            FaultTheme::Mixed,
            FaultTheme::Mixed,
            FaultTheme::Harsh,
            FaultTheme::Network,
            FaultTheme::Network,
            FaultTheme::Disks,
            FaultTheme::Members,
            FaultTheme::Members,
            FaultTheme::Snapshots,
            FaultTheme::Reads,
            FaultTheme::Reads,
            FaultTheme::Transfers,
        ]);
        let mut params = Self::draw_base_params(random, theme);
        match theme {
            FaultTheme::Calm => params.reduce_faults(8),
            FaultTheme::Mixed => {}
            FaultTheme::Harsh => params.increase_all_faults(),
            FaultTheme::Network => params.increase_network_faults(random),
            FaultTheme::Disks => params.increase_disk_faults(),
            FaultTheme::Members => params.increase_membership_changes(random),
            FaultTheme::Snapshots => params.increase_snapshots(random),
            FaultTheme::Reads => params.increase_reads(random),
            FaultTheme::Transfers => {
                params.reduce_faults(2);
                params.transfer = 4_000;
                // Delayed messages let TimeoutNow arrive after its transfer has timed out.
                params.delayed_permille = random.pick(&[5, 200]);
                params.partition = random.pick(&[100, 1_500]);
                (params.clients, params.reads, params.max_think_ticks) = (4, 500, 1);
                params.change = 400;
                params.crash = 100;
            }
        }
        params
    }

    fn draw_base_params(random: &mut Random, theme: FaultTheme) -> Self {
        let leases = random.permille(match theme {
            FaultTheme::Reads => 750,
            FaultTheme::Transfers => 500,
            _ => 150,
        });
        let shortest = random.pick(&[8, 10, 12]);
        let spread = random.between(3, u64::from(shortest)) as u32;
        let drift =
            leases.then(|| random.pick(&[0, 0, 1, shortest / 4, shortest / 2, shortest / 2]));
        Self {
            theme,
            final_phase: random.pick(&[
                FinalPhase::AllHealed,
                FinalPhase::AllHealed,
                FinalPhase::MinorityDown,
                FinalPhase::MinorityLinksCut,
            ]),
            nodes: random.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 5, 6, 7]),
            drift,
            clock_rates: Self::clock_rates(random, drift, shortest),
            provokes_stale_reads: false,
            // Short enough that the slowest leader still reaches the fastest follower before its timeout.
            heartbeat: random.between(1, u64::from(shortest) / 6) as u32,
            timeout: (shortest, shortest + spread),
            compaction_margin: random.pick(&[0, 3, 30, 10_000]),
            max_hold_entries: random.pick(&[0, 0, 40, 1_000_000]),
            limits: Limits::draw(random),
            loss_permille: random.pick(&[0, 0, 10, 50]),
            duplication_permille: random.pick(&[0, 10, 50]),
            delayed_permille: random.pick(&[0, 5, 30]),
            delay: random.pick(&[(50, 300), (100, 1_000), (300, 2_000)]),
            ordered: random.permille(400),
            crash: random.pick(&[0, 150, 400]),
            crash_between_effects: random.pick(&[0, 150, 500]),
            pause: random.pick(&[0, 100]),
            disk_stall_rate: random.pick(&[0, 100]),
            fsync_failure: random.pick(&[0, 40]),
            disk_full_rate: random.pick(&[0, 40]),
            wipe: random.pick(&[0, 0, 30]),
            machine_loss_permille: random.pick(&[0, 200]),
            reset: random.pick(&[0, 200]),
            cut: random.pick(&[0, 500]),
            partition: random.pick(&[0, 300]),
            heal: 3_000,
            change: random.pick(&[0, 1_000]),
            transfer: random.pick(&[0, 500]),
            snapshot: random.pick(&[500, 3_000]),
            campaign: random.pick(&[0, 100]),
            sync: random.pick(&[(50, 200), (50, 1_500), (500, 3_000)]),
            read: (50, 3_000),
            transfer_failure: random.pick(&[0, 200]),
            machine_disk: random.pick(&[0, 500, 1_000]),
            clients: random.between(1, 4) as usize,
            reads: random.pick(&[100, 300]),
            max_think_ticks: random.pick(&[1, 4, 10]),
            bulk_proposal_rate: random.pick(&[0, 5_000, 20_000]),
            padded_permille: random.pick(&[0, 50, 300]),
        }
    }

    /// Returns the slowest and fastest clock rate, in ticks per 1,000 ticks of an accurate clock.
    ///
    /// With leases no two clocks drift apart by more than `drift` ticks while either of them counts the
    /// shortest election timeout: the slowest counts at least `shortest - drift` while the fastest counts
    /// `shortest`.
    fn clock_rates(random: &mut Random, drift: Option<u32>, shortest: u32) -> (u64, u64) {
        let Some(drift) = drift else {
            return random.pick(&[(500, 2_000), (800, 1_250), (1_000, 1_000)]);
        };
        let slowest = random.pick(&[500, 800, 1_000]);
        let fastest = slowest * u64::from(shortest) / u64::from(shortest - drift);
        (slowest, fastest)
    }

    /// Turns off message faults and crashes between effects, and makes network and disks fast.
    pub(crate) fn heal(&mut self) {
        self.loss_permille = 0;
        self.duplication_permille = 0;
        self.delayed_permille = 0;
        self.delay = (50, 200);
        self.sync = (50, 200);
        self.read = (50, 200);
        self.crash_between_effects = 0;
    }

    fn reduce_faults(&mut self, divisor: u64) {
        for what in [
            &mut self.loss_permille,
            &mut self.crash,
            &mut self.crash_between_effects,
            &mut self.pause,
            &mut self.disk_stall_rate,
            &mut self.fsync_failure,
            &mut self.disk_full_rate,
            &mut self.wipe,
            &mut self.cut,
            &mut self.partition,
        ] {
            *what /= divisor;
        }
    }

    fn increase_all_faults(&mut self) {
        self.crash = self.crash.max(400);
        self.crash_between_effects = self.crash_between_effects.max(500);
        self.pause = self.pause.max(200);
        self.disk_stall_rate = self.disk_stall_rate.max(200);
        self.cut = self.cut.max(1_000);
        self.partition = self.partition.max(500);
        self.loss_permille = self.loss_permille.max(50);
        self.change = self.change.max(1_000);
        self.reset = self.reset.max(200);
    }

    fn increase_network_faults(&mut self, random: &mut Random) {
        self.cut = random.pick(&[1_000, 3_000]);
        self.partition = random.pick(&[500, 1_500]);
        self.loss_permille = random.pick(&[0, 50, 200]);
        self.duplication_permille = random.pick(&[50, 200]);
        self.delayed_permille = random.pick(&[10, 100]);
        self.reset = random.pick(&[200, 1_000]);
    }

    fn increase_disk_faults(&mut self) {
        self.crash = 500;
        self.crash_between_effects = 1_000;
        self.disk_stall_rate = 400;
        self.fsync_failure = 150;
        self.disk_full_rate = 150;
        self.wipe = self.wipe.max(40);
        self.machine_loss_permille = 300;
    }

    fn increase_membership_changes(&mut self, random: &mut Random) {
        self.change = random.pick(&[3_000, 8_000]);
        self.wipe = self.wipe.max(30);
        self.partition = random.pick(&[100, 800]);
        self.crash = random.pick(&[100, 400]);
        self.nodes = random.pick(&[1, 2, 3, 4, 5]);
    }

    fn increase_snapshots(&mut self, random: &mut Random) {
        self.snapshot = random.pick(&[5_000, 15_000]);
        self.compaction_margin = random.pick(&[0, 2, 10]);
        self.crash = random.pick(&[200, 600]);
        self.partition = random.pick(&[300, 1_000]);
        self.bulk_proposal_rate = random.pick(&[10_000, 40_000]);
        self.limits.tail_bytes = random.pick(&[0, 200]);
        self.transfer_failure = random.pick(&[100, 400]);
    }

    fn increase_reads(&mut self, random: &mut Random) {
        self.clients = 4;
        self.reads = 800;
        self.max_think_ticks = 1;
        self.pause = random.pick(&[200, 800]);
        self.transfer = random.pick(&[0, 800]);
        self.partition = random.pick(&[200, 800]);
        if random.permille(650) {
            self.provoke_stale_reads(random);
        }
    }

    /// Tunes the run to provoke stale lease reads. Network and disks are fast and leaders are often isolated, so a new
    /// leader may be elected and commit at the earliest moment that the lease rules allow.
    fn provoke_stale_reads(&mut self, random: &mut Random) {
        self.provokes_stale_reads = true;
        // The node with the fastest clock tends to win elections, but the slowest has the longest lease. Transfers make
        // that one lead too.
        self.transfer = 6_000;
        self.clients = 6;
        self.delay = (10, 120);
        self.sync = (10, 80);
        // With a smaller spread, two candidates that need each other's votes could split the vote forever.
        self.timeout.1 = self.timeout.0 + 4;
        self.heartbeat = 1;
        (self.loss_permille, self.delayed_permille) = (0, 0);
        self.heal = 8_000;
        self.partition = 3_000;
        match random.below(3) {
            // Followers restart and forget that they must not vote during the lease.
            0 => (self.cut, self.crash) = (6_000, 2_500),
            // Membership changes let a different majority elect the next leader.
            1 => self.change = 6_000,
            _ => {}
        }
    }

    /// Returns the core's configuration for one node.
    pub(crate) fn config(&self, id: NodeId, initial: Configuration, seed: u64) -> Config {
        let mut config = Config::new(id, []);
        config.initial = initial;
        config.heartbeat_ticks = self.heartbeat;
        (
            config.election_timeout_ticks_min,
            config.election_timeout_ticks_max,
        ) = self.timeout;
        config.alone_ticks = self.timeout.1;
        config.append_entries_max = self.limits.append_entries;
        config.append_bytes_max = self.limits.append_bytes;
        // Less than the largest `append_bytes`, so that both limits take effect.
        config.append_bytes_idle_max = 300;
        config.inflight_max = self.limits.inflight;
        config.inflight_bytes_max = self.limits.inflight_bytes;
        config.uncommitted_bytes_max = self.limits.uncommitted_bytes;
        config.tail_bytes_max = self.limits.tail_bytes;
        config.reads_max = self.limits.reads;
        config.compaction_margin_entries = self.compaction_margin;
        config.compaction_hold_entries_max = self.max_hold_entries;
        config.lease_drift_ticks = self.drift;
        config.birth = Some(Bytes::from_static(b"birth"));
        config.seed = seed;
        config
    }
}

impl Limits {
    fn draw(random: &mut Random) -> Self {
        Self {
            append_entries: random.pick(&[1, 3, 64]),
            append_bytes: random.pick(&[1, 300, 10_000]),
            inflight: random.pick(&[1, 3, 16]),
            inflight_bytes: random.pick(&[1, 500, 100_000]),
            uncommitted_bytes: random.pick(&[400, 2_000, 100_000]),
            tail_bytes: random.pick(&[0, 300, 100_000]),
            reads: random.pick(&[2, 100]),
        }
    }
}
