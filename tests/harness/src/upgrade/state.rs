//! Three replicas with a state machine are upgraded one at a time, rolled back and upgraded again, under client load.
//! Then the cluster switches to the current library version. This runs for each version that a released cluster can use.
//!
//! - The first node changed in each direction stays offline until the leader has compacted the entries it missed, so
//!   the state passes between the builds as a snapshot, in both directions.
//! - In each mixed cluster, a node of each build leads for a while. A new node of the other build joins and leaves.
//! - After each change, a client retries a proposal from before the first change and must get the same response.
//! - The cluster keeps its library version until the switch. SQLite databases have checksums only from version 4 on.
//! - If both builds support the current version, the cluster switches while it is mixed.
//! - The leader compares the databases every second, and no node may report a difference.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use raft_actor::current_library_version;

use super::{Setup, versions};
use crate::builds::Build;
use crate::database::conversion::has_checksums;
use crate::random::Random;
use crate::replicas::client::{ReservedSequence, Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::{self, EQUAL};
use crate::replicas::machine::{Command, Response};
use crate::replicas::marks::{ExactlyOnceStats, Timeline, with_exactly_once_load};
use crate::replicas::program::Database;
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;
use crate::report::Report;

/// Arguments for frequent snapshots and a short log, so that a node that was offline for a second needs a snapshot.
const FREQUENT_SNAPSHOT_ARGS: [&str; 4] = ["--every-entries", "200", "--margin", "50"];
/// The arguments for frequent checkpoints. With a database, the log keeps 100 times the margin, and compaction pauses
/// after a full snapshot.
const FREQUENT_CHECKPOINT_ARGS: [&str; 3] = [
    "--every-entries=200",
    "--margin=1",
    "--snapshot-pause-ms=1000",
];
const COMPARISON_ARGS: [&str; 2] = ["--compare-every-ms=1000", "--log"];
/// Creates enough data that a snapshot is sent in several chunks.
const FILL_COMMAND: Command = Command::Fill { chunks: 3, seed: 7 };
/// The library version from which SQLite databases have checksums.
const CHECKSUMS_VERSION: u32 = 4;
const SNAPSHOTS_RECEIVED_METRIC: &str = "raft_snapshots_total{event=\"received\"}";

/// Runs the upgrades with the state in `database`, or in memory.
pub(super) fn run(
    setup: &Setup<'_>,
    report: &mut Report,
    mut random: Random,
    database: Option<Database>,
) -> Result<()> {
    let seed = random.next_u64();
    let results = versions::test_each(setup, |version| {
        let random = Random::new(seed ^ u64::from(version));
        test_upgrade(setup, database, version, random)
    })?;

    let state = database.map_or("memory", Database::name);
    for (version, stats) in results {
        report.print_progress(&format!("from library version {version}: {stats}"));

        let name = format!("{state}_from_{version}");
        let figures = &mut report.metrics;
        figures.add_exactly(&format!("{name}_lost"), stats.lost_count, "count", 0);
        figures.add_exactly(&format!("{name}_twice"), stats.twice, "count", 0);
        figures.add_without_limit(&format!("{name}_marks"), stats.proposed_count, "count");
    }
    Ok(())
}

fn test_upgrade(
    setup: &Setup<'_>,
    database: Option<Database>,
    version: u32,
    mut random: Random,
) -> Result<ExactlyOnceStats> {
    let mut args = COMPARISON_ARGS.to_vec();
    match database {
        None => args.extend(FREQUENT_SNAPSHOT_ARGS),
        Some(database) => {
            args.extend(FREQUENT_CHECKPOINT_ARGS);
            args.extend(["--database", database.name()]);
        }
    }
    let replicas = Replicas::new(&setup.dir.join(format!("version-{version}")), &args)?;
    let slots = setup.start_three_voters(&replicas, version)?;
    let session = Session::open(&replicas.clients(), WAIT_TIMEOUT)?;

    let stats = with_exactly_once_load(&replicas, &mut random, |timeline, random| {
        let mut upgrade = RollingUpgrade {
            setup,
            replicas: &replicas,
            timeline,
            database,
            library_version: version,
            nodes: slots.map(|slot| (slot, Build::Released)),
            first_proposals: Vec::new(),
        };
        upgrade.make_first_proposals(&session)?;
        upgrade.check_all_nodes()?;

        upgrade.change_all_builds(Build::Current, Checks::All, random)?;
        upgrade.change_all_builds(Build::Released, Checks::All, random)?;
        let checks = setup.full_or_quick(Checks::All, Checks::RestartsOnly);
        upgrade.change_all_builds(Build::Current, checks, random)?;

        if version < current_library_version() {
            upgrade.switch_version(random)?;
        }
        upgrade.check_all_nodes()
    })?;

    comparisons::expect_no_alarm(&replicas)?;
    Ok(stats)
}

/// A committed proposal whose id stays in use, so that the cluster must keep its response.
pub(super) struct RecordedProposal<'a> {
    reserved_sequence: ReservedSequence<'a>,
    command: Command,
    index_and_response: (u64, Response),
}

impl<'a> RecordedProposal<'a> {
    pub(super) fn propose(slot: &Slot, session: &'a Session, command: Command) -> Result<Self> {
        let name = session.reserve();
        let response = propose(&slot.link, &command, name.to_id(), WAIT_TIMEOUT)?;
        Ok(Self {
            reserved_sequence: name,
            command,
            index_and_response: response,
        })
    }

    /// Repeats the proposal with the same id, and expects the same index and response.
    pub(super) fn retry_and_compare(&self, slot: &Slot) -> Result<()> {
        let command = &self.command;
        let first = self.index_and_response;
        let again = propose(
            &slot.link,
            command,
            self.reserved_sequence.to_id(),
            WAIT_TIMEOUT,
        )
        .with_context(|| format!("ask {slot} again for {command:?}"))?;
        ensure!(
            again == first,
            "{slot} answers {command:?} with {again:?}, but the first answer was {first:?}"
        );
        Ok(())
    }
}

/// What is tested while the nodes change their build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Checks {
    /// Also the transfer of a snapshot, a leader of each build, joins and comparisons.
    All,
    /// Only that each restarted node catches up and has the right state.
    RestartsOnly,
}

struct RollingUpgrade<'a> {
    setup: &'a Setup<'a>,
    replicas: &'a Replicas,
    timeline: &'a Timeline,
    database: Option<Database>,
    /// The library version that the cluster must be using.
    library_version: u32,
    nodes: [(Arc<Slot>, Build); 3],
    /// The proposals made before the first upgrade, with their responses.
    first_proposals: Vec<RecordedProposal<'a>>,
}

impl<'a> RollingUpgrade<'a> {
    /// Makes the proposals that are retried after each change.
    fn make_first_proposals(&mut self, session: &'a Session) -> Result<()> {
        let leader = self.replicas.wait_leader()?;
        for command in [FILL_COMMAND, Command::Add(3), Command::Add(4)] {
            self.first_proposals
                .push(RecordedProposal::propose(&leader, session, command)?);
        }
        Ok(())
    }

    /// Waits until the node has applied what is committed now, checks its library version, and retries the first
    /// proposals there. Equal responses show that none was applied twice.
    fn check_node(&self, slot: &Slot) -> Result<()> {
        let commit = self.replicas.wait_leader()?.status()?.commit;
        self.replicas
            .wait_status(slot, &format!("to apply {commit}"), |status| {
                status.is_running && status.applied >= commit
            })?;

        for proposal in &self.first_proposals {
            proposal.retry_and_compare(slot)?;
        }
        versions::expect_in_use(slot, self.library_version)
    }

    /// Waits until the SQLite databases have the format of the library version in use.
    fn check_database_formats(&self) -> Result<()> {
        if self.database != Some(Database::Sqlite) {
            return Ok(());
        }

        let needs_checksums = self.library_version >= CHECKSUMS_VERSION;
        for (slot, _) in &self.nodes {
            let what = format!(
                "{slot} to have the format of version {}",
                self.library_version
            );
            self.replicas.wait_until(&what, || {
                (has_checksums(slot) == needs_checksums).then_some(())
            })?;
        }
        Ok(())
    }

    fn check_all_nodes(&self) -> Result<()> {
        self.nodes
            .iter()
            .try_for_each(|(slot, _)| self.check_node(slot))
    }

    /// Changes all nodes to the build `to`, one at a time, and followers before the leader.
    fn change_all_builds(&mut self, to: Build, checks: Checks, random: &mut Random) -> Result<()> {
        for changed in 1..=self.nodes.len() {
            self.timeline.start_phase(&format!("{to} {changed}"));
            let leader = self.replicas.wait_leader()?;
            let at = (0..self.nodes.len())
                .filter(|at| self.nodes[*at].1 != to)
                .min_by_key(|at| self.nodes[*at].0.number == leader.number)
                .context("a node")?;

            let is_first = changed == 1;
            self.change_node_build(at, to, is_first && checks == Checks::All, random)?;

            let is_mixed = changed < self.nodes.len();
            if is_mixed && checks == Checks::All {
                // With `--quick`, nodes join only once in each direction.
                let with_joins = is_first || !self.setup.is_quick;
                for build in [to, to.other()] {
                    self.test_leader(build, with_joins)
                        .with_context(|| format!("a {build} leader, {changed} nodes are {to}"))?;
                }
            }
        }
        Ok(())
    }

    /// Lets a node of `build` lead the mixed cluster for a while.
    fn test_leader(&self, build: Build, with_join: bool) -> Result<()> {
        self.transfer_to_build(build)?;
        self.wait_for_progress()?;

        if with_join {
            let slot = self.setup.join(self.replicas, build.other())?;
            self.check_node(&slot)?;
            self.replicas.make_node_leave(&slot)?;
        }
        self.check_all_nodes()
    }

    /// Waits for further responses to the clients, and for a comparison that finds the databases equal.
    fn wait_for_progress(&self) -> Result<()> {
        let wanted = self.timeline.response_count() + self.setup.full_or_quick(500, 50);
        if self.database.is_some() {
            comparisons::wait_for_next(self.replicas, EQUAL)?;
        }
        self.timeline.wait_for_responses(self.replicas, wanted)
    }

    /// Switches the upgraded cluster to the current library version, and then tries to roll a node back.
    fn switch_version(&mut self, random: &mut Random) -> Result<()> {
        self.timeline.start_phase("switch");
        if versions::can_roll_back_after_switch() {
            self.change_node_build(0, Build::Released, false, random)?;
        }
        self.check_all_nodes()?;
        self.check_database_formats()?;

        versions::switch(self.replicas)?;
        self.library_version = current_library_version();
        self.check_database_formats()?;
        self.wait_for_progress()?;

        if versions::can_roll_back_after_switch() {
            // Each build opens a folder in which the other one has switched.
            self.change_node_build(0, Build::Current, false, random)?;
            self.change_node_build(1, Build::Released, false, random)?;
            self.wait_for_progress()
        } else {
            let leader = self.replicas.wait_leader()?;
            versions::expect_refused_rollback(self.setup, self.replicas, &leader)
        }
    }

    /// Kills or stops a node, and restarts it on the same folder with the build `to`.
    fn change_node_build(
        &mut self,
        at: usize,
        to: Build,
        by_snapshot: bool,
        random: &mut Random,
    ) -> Result<()> {
        let slot = Arc::clone(&self.nodes[at].0);
        if random.below(2) == 0 {
            slot.kill()?;
        } else {
            self.replicas.retry_request(&slot, &Request::Shutdown)?;
            slot.expect_exit(0, "")?;
        }
        self.nodes[at].1 = to;

        if by_snapshot {
            // `last_index` is an upper bound on the stopped node's last log index, because each client has at most one
            // uncommitted entry.
            let last_index = self.replicas.wait_leader()?.status()?.commit + 20;
            self.replicas
                .wait_until("the missed entries to be compacted", || {
                    let metrics = self.replicas.leader(None)?.link.metrics().ok()?;
                    (*metrics.get("raft_log_start_index")? > last_index).then_some(())
                })?;
        }

        self.setup.start(self.replicas, &slot, to)?;
        self.check_node(&slot)?;
        if by_snapshot {
            let received = slot
                .link
                .metrics()?
                .get(SNAPSHOTS_RECEIVED_METRIC)
                .copied()
                .unwrap_or(0);
            let tail = slot.log_tail();
            ensure!(received > 0, "{slot} received no snapshot: {tail}");
        }
        Ok(())
    }

    /// Transfers the leadership to a node of `build`.
    fn transfer_to_build(&self, build: Build) -> Result<()> {
        let of = |slot: &Slot| self.nodes.iter().find(|(at, _)| at.number == slot.number);
        let target = self.nodes.iter().find(|(_, of)| *of == build);
        let id = self.replicas.wait_running(&target.context("a node")?.0)?;
        self.replicas
            .wait_until(&format!("a leader of the {build} build"), || {
                let leader = self.replicas.leader(None)?;
                if of(&leader)?.1 == build {
                    return Some(());
                }
                // A transfer may fail under load; the next poll then retries it.
                let transfer = Request::Transfer { to: Some(id) };
                let _ = leader.link.call(transfer, Duration::from_secs(5));
                thread::sleep(Duration::from_millis(100));
                None
            })
    }
}
