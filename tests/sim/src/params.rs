//! The parameters that a seed determines before the run: the cluster's settings and the fault rates.
//!
//! Most seeds have a fault profile that makes one kind of fault more frequent. With an even mix, situations that need
//! two rare events at once would hardly ever occur.

use bytes::Bytes;
use processes::Random;
use raft_core::membership::Configuration;
use raft_core::{Config, NodeId};

/// The length of one tick of a clock without drift, in units of virtual time.
pub(crate) const TICK: u64 = 1_000;

/// The kind of fault or activity that is especially frequent in a run. The seed determines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultProfile {
    /// Faults occur at low rates.
    LowRates,
    /// All kinds of faults at moderate rates.
    ModerateRates,
    /// All kinds of faults at high rates.
    HighRates,
    /// Partitions, connection resets, and lost, duplicated or delayed messages.
    Network,
    /// Crashes, and disks that stall, fail or are wiped.
    Disks,
    /// Frequent membership changes.
    MembershipChanges,
    /// Frequent snapshots and snapshot transfers.
    Snapshots,
    /// Many reads, often with leases, and paused processes.
    Reads,
    /// Frequent leadership transfers.
    LeaderTransfers,
}

/// The faults that remain in the final phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinalPhaseFaults {
    /// All nodes restart and all links are restored.
    AllHealed,
    /// A minority of the nodes stays down.
    MinorityDown,
    /// Random links from and to a minority of the nodes stay cut.
    MinorityLinksCut,
}

/// The parameters of a run. Each `_rate` field is the expected number of events per 100,000 ticks of virtual time.
#[derive(Clone, Debug)]
pub(crate) struct RunParams {
    pub(crate) profile: FaultProfile,
    pub(crate) final_phase_faults: FinalPhaseFaults,
    pub(crate) node_count: u64,
    pub(crate) lease_drift_ticks: Option<u32>,
    pub(crate) clock_rate_range: (u64, u64),
    /// Whether the run is tuned to provoke stale lease reads: clocks run at the extreme rates, leaders are often
    /// isolated, and clients retry quickly.
    pub(crate) provokes_stale_reads: bool,
    pub(crate) heartbeat_ticks: u32,
    pub(crate) election_tick_range: (u32, u32),
    pub(crate) compaction_margin_entries: u64,
    /// The maximum number of entries that a leader keeps instead of compacting, because responsive followers still need
    /// them.
    pub(crate) max_retained_entries: u64,
    pub(crate) limits: Limits,

    /// How many of 1,000 messages are lost. `duplication_permille` has the same unit.
    pub(crate) loss_permille: u64,
    pub(crate) duplication_permille: u64,
    /// How many of 1,000 messages take up to ten times as long as usual.
    pub(crate) delayed_permille: u64,
    /// The range of message delays, in units of virtual time.
    pub(crate) message_delay_range: (u64, u64),
    /// Whether messages of one link keep their order.
    pub(crate) keeps_message_order: bool,

    /// The base number of crashes of each node per 100,000 ticks.
    pub(crate) crash_rate: u64,
    /// How often a node crashes partway through carrying out the effects of a step, per 100,000 steps that have several
    /// effects.
    pub(crate) mid_step_crashes_per_100k: u64,
    pub(crate) pause_rate: u64,
    pub(crate) disk_stall_rate: u64,
    pub(crate) fsync_failure_rate: u64,
    pub(crate) disk_full_rate: u64,
    pub(crate) wipe_rate: u64,
    /// How many of 1,000 crashes also lose the state machine's own disk.
    pub(crate) machine_disk_loss_permille: u64,
    pub(crate) link_reset_rate: u64,

    pub(crate) link_cut_rate: u64,
    pub(crate) partition_rate: u64,
    pub(crate) network_heal_rate: u64,

    pub(crate) member_change_rate: u64,
    pub(crate) leader_transfer_rate: u64,
    pub(crate) snapshot_rate: u64,
    pub(crate) forced_election_rate: u64,

    /// The range of sync durations, in units of virtual time.
    pub(crate) sync_duration_range: (u64, u64),
    /// The factor by which a node's syncs are slower while it leads.
    pub(crate) leader_sync_factor: u64,
    /// The range of log read durations, in units of virtual time.
    pub(crate) log_read_duration_range: (u64, u64),
    /// How many of 1,000 snapshot transfers fail.
    pub(crate) snapshot_loss_permille: u64,
    /// How many of 1,000 nodes have a state machine with its own disk.
    pub(crate) machine_disk_permille: u64,

    pub(crate) clients: usize,
    /// How many of 1,000 client operations are reads.
    pub(crate) read_permille: u64,
    /// The maximum number of ticks between an answer and the client's next operation.
    pub(crate) max_think_ticks: u64,
    /// How many batches of commands without a session each node receives per 100,000 ticks.
    pub(crate) background_proposal_rate: u64,
    /// How many of 1,000 commands are padded with 300 bytes.
    pub(crate) padded_command_permille: u64,
}

/// The size and count limits that a run sets in the [`Config`] of every node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) max_append_entries: usize,
    pub(crate) max_append_bytes: usize,
    pub(crate) max_inflight_messages: usize,
    pub(crate) max_inflight_bytes: usize,
    pub(crate) max_uncommitted_bytes: usize,
    pub(crate) max_cached_entry_bytes: usize,
    pub(crate) max_pending_reads: usize,
}

impl RunParams {
    pub(crate) fn generate(random: &mut Random) -> Self {
        let theme = random.pick(&[
            FaultProfile::LowRates,
            FaultProfile::ModerateRates,
            FaultProfile::ModerateRates,
            FaultProfile::HighRates,
            FaultProfile::Network,
            FaultProfile::Network,
            FaultProfile::Disks,
            FaultProfile::MembershipChanges,
            FaultProfile::MembershipChanges,
            FaultProfile::Snapshots,
            FaultProfile::Reads,
            FaultProfile::Reads,
            FaultProfile::LeaderTransfers,
        ]);

        let mut params = Self::generate_base_params(random, theme);
        match theme {
            FaultProfile::LowRates => params.reduce_faults(8),
            FaultProfile::ModerateRates => {}
            FaultProfile::HighRates => params.increase_all_faults(),
            FaultProfile::Network => params.increase_network_faults(random),
            FaultProfile::Disks => params.increase_disk_faults(),
            FaultProfile::MembershipChanges => params.increase_membership_changes(random),
            FaultProfile::Snapshots => params.increase_snapshots(random),
            FaultProfile::Reads => params.increase_reads(random),
            FaultProfile::LeaderTransfers => {
                params.reduce_faults(2);
                params.leader_transfer_rate = 4_000;
                // Delayed messages let TimeoutNow arrive after its transfer has timed out.
                params.delayed_permille = random.pick(&[5, 200]);
                params.partition_rate = random.pick(&[100, 1_500]);
                params.clients = 4;
                params.read_permille = 500;
                params.max_think_ticks = 1;
                params.member_change_rate = 400;
                params.crash_rate = 100;
            }
        }
        params
    }

    fn generate_base_params(random: &mut Random, profile: FaultProfile) -> Self {
        let leases = random.permille(match profile {
            FaultProfile::Reads => 750,
            FaultProfile::LeaderTransfers => 500,
            _ => 150,
        });
        let shortest = random.pick(&[8, 10, 12]);
        let spread = random.between(3, u64::from(shortest)) as u32;
        let drift =
            leases.then(|| random.pick(&[0, 0, 1, shortest / 4, shortest / 2, shortest / 2]));

        Self {
            profile,
            final_phase_faults: random.pick(&[
                FinalPhaseFaults::AllHealed,
                FinalPhaseFaults::AllHealed,
                FinalPhaseFaults::MinorityDown,
                FinalPhaseFaults::MinorityLinksCut,
            ]),
            node_count: random.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 5, 6, 7]),
            lease_drift_ticks: drift,
            clock_rate_range: Self::clock_rates(random, drift, shortest),
            provokes_stale_reads: false,
            // The heartbeat interval is so short that a leader with the slowest clock reaches a follower with the
            // fastest clock before that follower times out.
            heartbeat_ticks: random.between(1, u64::from(shortest) / 6) as u32,
            election_tick_range: (shortest, shortest + spread),
            compaction_margin_entries: random.pick(&[0, 3, 30, 10_000]),
            max_retained_entries: random.pick(&[0, 0, 40, 1_000_000]),
            limits: Limits::generate(random),
            loss_permille: random.pick(&[0, 0, 10, 50]),
            duplication_permille: random.pick(&[0, 10, 50]),
            delayed_permille: random.pick(&[0, 5, 30]),
            message_delay_range: random.pick(&[(50, 300), (100, 1_000), (300, 2_000)]),
            keeps_message_order: random.permille(400),
            crash_rate: random.pick(&[0, 150, 400]),
            mid_step_crashes_per_100k: random.pick(&[0, 150, 500]),
            pause_rate: random.pick(&[0, 100]),
            disk_stall_rate: random.pick(&[0, 100]),
            fsync_failure_rate: random.pick(&[0, 40]),
            disk_full_rate: random.pick(&[0, 40]),
            wipe_rate: random.pick(&[0, 0, 30]),
            machine_disk_loss_permille: random.pick(&[0, 200]),
            link_reset_rate: random.pick(&[0, 200]),
            link_cut_rate: random.pick(&[0, 500]),
            partition_rate: random.pick(&[0, 300]),
            network_heal_rate: 3_000,
            member_change_rate: random.pick(&[0, 1_000]),
            leader_transfer_rate: random.pick(&[0, 500]),
            snapshot_rate: random.pick(&[500, 3_000]),
            forced_election_rate: random.pick(&[0, 100]),
            sync_duration_range: random.pick(&[(50, 200), (50, 1_500), (500, 3_000)]),
            leader_sync_factor: if spread == 3 { 5 } else { 1 },
            log_read_duration_range: (50, 3_000),
            snapshot_loss_permille: random.pick(&[0, 200]),
            machine_disk_permille: random.pick(&[0, 500, 1_000]),
            clients: random.between(1, 4) as usize,
            read_permille: random.pick(&[100, 300]),
            max_think_ticks: random.pick(&[1, 4, 10]),
            background_proposal_rate: random.pick(&[0, 5_000, 20_000]),
            padded_command_permille: random.pick(&[0, 50, 300]),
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

    /// Turns off message faults and crashes in the middle of a step, and makes the network and the disks fast.
    pub(crate) fn disable_faults(&mut self) {
        self.loss_permille = 0;
        self.duplication_permille = 0;
        self.delayed_permille = 0;
        self.message_delay_range = (50, 200);
        self.sync_duration_range = (50, 200);
        self.leader_sync_factor = 1;
        self.log_read_duration_range = (50, 200);
        self.mid_step_crashes_per_100k = 0;
    }

    fn reduce_faults(&mut self, divisor: u64) {
        for what in [
            &mut self.loss_permille,
            &mut self.crash_rate,
            &mut self.mid_step_crashes_per_100k,
            &mut self.pause_rate,
            &mut self.disk_stall_rate,
            &mut self.fsync_failure_rate,
            &mut self.disk_full_rate,
            &mut self.wipe_rate,
            &mut self.link_cut_rate,
            &mut self.partition_rate,
        ] {
            *what /= divisor;
        }
    }

    fn increase_all_faults(&mut self) {
        self.crash_rate = self.crash_rate.max(400);
        self.mid_step_crashes_per_100k = self.mid_step_crashes_per_100k.max(500);
        self.pause_rate = self.pause_rate.max(200);
        self.disk_stall_rate = self.disk_stall_rate.max(200);
        self.link_cut_rate = self.link_cut_rate.max(1_000);
        self.partition_rate = self.partition_rate.max(500);
        self.loss_permille = self.loss_permille.max(50);
        self.member_change_rate = self.member_change_rate.max(1_000);
        self.link_reset_rate = self.link_reset_rate.max(200);
    }

    fn increase_network_faults(&mut self, random: &mut Random) {
        self.link_cut_rate = random.pick(&[1_000, 3_000]);
        self.partition_rate = random.pick(&[500, 1_500]);
        self.loss_permille = random.pick(&[0, 50, 200]);
        self.duplication_permille = random.pick(&[50, 200]);
        self.delayed_permille = random.pick(&[10, 100]);
        self.link_reset_rate = random.pick(&[200, 1_000]);
    }

    fn increase_disk_faults(&mut self) {
        self.crash_rate = 500;
        self.mid_step_crashes_per_100k = 1_000;
        self.disk_stall_rate = 400;
        self.fsync_failure_rate = 150;
        self.disk_full_rate = 150;
        self.wipe_rate = self.wipe_rate.max(40);
        self.machine_disk_loss_permille = 300;
    }

    fn increase_membership_changes(&mut self, random: &mut Random) {
        self.member_change_rate = random.pick(&[3_000, 8_000]);
        self.wipe_rate = self.wipe_rate.max(30);
        self.partition_rate = random.pick(&[100, 800]);
        self.crash_rate = random.pick(&[100, 400]);
        self.node_count = random.pick(&[1, 2, 3, 4, 5]);
    }

    fn increase_snapshots(&mut self, random: &mut Random) {
        self.snapshot_rate = random.pick(&[5_000, 15_000]);
        self.compaction_margin_entries = random.pick(&[0, 2, 10]);
        self.crash_rate = random.pick(&[200, 600]);
        self.partition_rate = random.pick(&[300, 1_000]);
        self.background_proposal_rate = random.pick(&[10_000, 40_000]);
        self.limits.max_cached_entry_bytes = random.pick(&[0, 200]);
        self.snapshot_loss_permille = random.pick(&[100, 400]);
    }

    fn increase_reads(&mut self, random: &mut Random) {
        self.clients = 4;
        self.read_permille = 800;
        self.max_think_ticks = 1;
        self.pause_rate = random.pick(&[200, 800]);
        self.leader_transfer_rate = random.pick(&[0, 800]);
        self.partition_rate = random.pick(&[200, 800]);
        if random.permille(650) {
            self.provoke_stale_reads(random);
        }
    }

    /// Tunes the run to provoke stale lease reads. Network and disks are fast and leaders are often isolated, so a new
    /// leader may be elected and commit at the earliest moment that the lease rules allow.
    fn provoke_stale_reads(&mut self, random: &mut Random) {
        self.provokes_stale_reads = true;
        // The node with the fastest clock tends to win elections, but the node with the slowest clock has the longest
        // lease. Frequent leadership transfers make the slowest node lead too.
        self.leader_transfer_rate = 6_000;
        self.clients = 6;
        self.message_delay_range = (10, 120);
        self.sync_duration_range = (10, 80);
        // With a narrower range of election timeouts, two candidates that need each other's votes could split the vote
        // forever.
        self.election_tick_range.1 = self.election_tick_range.0 + 4;
        self.heartbeat_ticks = 1;
        self.loss_permille = 0;
        self.delayed_permille = 0;
        self.network_heal_rate = 8_000;
        self.partition_rate = 3_000;

        match random.below(3) {
            // Frequent crashes make followers restart and forget that they must not vote during the leader's lease.
            0 => {
                self.link_cut_rate = 6_000;
                self.crash_rate = 2_500;
            }
            // Membership changes let a different majority elect the next leader.
            1 => self.member_change_rate = 6_000,
            _ => {}
        }
    }

    /// Returns the core's configuration for one node.
    pub(crate) fn config(&self, id: NodeId, initial: Configuration, seed: u64) -> Config {
        let mut config = Config::new(id, []);
        config.initial = initial;
        config.heartbeat_ticks = self.heartbeat_ticks;
        (
            config.election_timeout_ticks_min,
            config.election_timeout_ticks_max,
        ) = self.election_tick_range;
        config.alone_ticks = self.election_tick_range.1;
        config.append_entries_max = self.limits.max_append_entries;
        config.append_bytes_max = self.limits.max_append_bytes;
        // This value is below the largest possible `max_append_bytes`, so that both limits on the size of an
        // AppendEntries take effect.
        config.append_bytes_idle_max = 300;
        config.inflight_max = self.limits.max_inflight_messages;
        config.inflight_bytes_max = self.limits.max_inflight_bytes;
        config.uncommitted_bytes_max = self.limits.max_uncommitted_bytes;
        config.tail_bytes_max = self.limits.max_cached_entry_bytes;
        config.reads_max = self.limits.max_pending_reads;
        config.compaction_margin_entries = self.compaction_margin_entries;
        config.compaction_hold_entries_max = self.max_retained_entries;
        config.lease_drift_ticks = self.lease_drift_ticks;
        config.birth = Some(Bytes::from_static(b"birth"));
        config.seed = seed;
        config
    }
}

impl Limits {
    fn generate(random: &mut Random) -> Self {
        Self {
            max_append_entries: random.pick(&[1, 3, 64]),
            max_append_bytes: random.pick(&[1, 300, 10_000]),
            max_inflight_messages: random.pick(&[1, 3, 16]),
            max_inflight_bytes: random.pick(&[1, 500, 100_000]),
            max_uncommitted_bytes: random.pick(&[400, 2_000, 100_000]),
            max_cached_entry_bytes: random.pick(&[0, 300, 100_000]),
            max_pending_reads: random.pick(&[2, 100]),
        }
    }
}
