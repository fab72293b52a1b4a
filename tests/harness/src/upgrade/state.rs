//! Three replicas with a state machine are upgraded one at a time, rolled back and upgraded again, under client load.
//!
//! - The first node changed in each direction stays offline until the leader has compacted the entries it missed, so
//!   the state passes between the versions as a snapshot, in both directions.
//! - After each change, a client retries a proposal from before the first change and must get the same response.
//! - In the mixed cluster, a node of each version joins through a leader of the other version, then leaves.
//! - Current nodes compare their databases every second, and no node may report a difference.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{Setup, Version, expect_old_version_refuses, switch};
use crate::random::Random;
use crate::releases::Release;
use crate::replicas::client::{ReservedSequence, Session, propose};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::comparisons::{self, EQUAL, INCOMPLETE};
use crate::replicas::machine::{Command, Response};
use crate::replicas::marks::{Timeline, with_exactly_once_load};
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

/// Runs the upgrade with the state in `database`, or in memory.
pub(super) fn test_state_machine_upgrade(
    settings: &Setup,
    report: &mut Report,
    database: Option<Database>,
) -> Result<()> {
    let name = database.map_or("state", Database::name);
    let args = match database {
        None => FREQUENT_SNAPSHOT_ARGS.to_vec(),
        Some(_) => [&FREQUENT_CHECKPOINT_ARGS[..], &["--database", name]].concat(),
    };
    let members = Replicas::new(&settings.dir.join(name), &args)?;
    let slots = start_three_voters(settings, &members, Version::Released)?;
    let session = Session::open(&members.clients(), WAIT_TIMEOUT)?;

    let mut random = Random::new(settings.seed);
    let mut joined = 0;
    let stats = with_exactly_once_load(&members, &mut random, |timeline, random| {
        let mut state = RollingUpgrade {
            settings,
            replicas: &members,
            timeline,
            nodes: slots
                .into_iter()
                .map(|at| (at, Version::Released))
                .collect(),
            first_proposals: Vec::new(),
            has_fingerprints: database.is_some(),
        };
        state.make_first_proposals(&session)?;

        let targets = [Version::Current, Version::Released, Version::Current];
        for to in &targets[..settings.full_or_quick(3, 2)] {
            joined += state.change_all_versions(*to, random)?;
        }
        if !settings.is_quick {
            state.switch_version()?;
        }
        timeline.wait_for_responses(&members, 500)
    })?;
    comparisons::expect_no_alarm(&members)?;

    report.print_progress(&format!("{name}: {joined} joined and left, {stats}"));
    let figures = &mut report.metrics;
    figures.add_exactly(&format!("{name}_lost"), stats.lost_count, "count", 0);
    figures.add_exactly(&format!("{name}_twice"), stats.twice, "count", 0);
    figures.add_without_limit(&format!("{name}_marks"), stats.proposed_count, "count");
    figures.add_at_least(
        &format!("{name}_joined"),
        joined,
        "count",
        settings.full_or_quick(12, 2),
    );
    Ok(())
}

/// Starts a cluster of three voters.
pub(super) fn start_three_voters(
    run: &Setup,
    members: &Replicas,
    version: Version,
) -> Result<Vec<Arc<Slot>>> {
    let slots = (0..3)
        .map(|_| add_node(run, members, version))
        .collect::<Result<Vec<_>>>()?;
    for slot in &slots {
        members.wait_voter(slot)?;
    }
    Ok(slots)
}

/// Starts one more node. The first node creates the cluster, and later ones join it.
fn add_node(run: &Setup, members: &Replicas, version: Version) -> Result<Arc<Slot>> {
    let addresses = members.running_addresses();
    let slot = if addresses.is_empty() {
        members.add(&["--lead"])?
    } else {
        members.add(&["--join", &addresses])?
    };
    run.start(members, &slot, version)?;
    Ok(slot)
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

struct RollingUpgrade<'a> {
    settings: &'a Setup,
    replicas: &'a Replicas,
    timeline: &'a Timeline,
    has_fingerprints: bool,
    nodes: Vec<(Arc<Slot>, Version)>,
    /// The proposals made before the first version change, with their responses.
    first_proposals: Vec<RecordedProposal<'a>>,
}

impl<'a> RollingUpgrade<'a> {
    /// Makes the proposals that are retried after each version change.
    fn make_first_proposals(&mut self, session: &'a Session) -> Result<()> {
        let leader = self.replicas.wait_leader()?;
        for command in [FILL_COMMAND, Command::Add(3), Command::Add(4)] {
            self.first_proposals
                .push(RecordedProposal::propose(&leader, session, command)?);
        }
        Ok(())
    }

    /// Retries the first proposals at `slot`. Equal responses show that none was applied twice.
    fn retry_first_proposals(&self, slot: &Slot) -> Result<()> {
        self.first_proposals
            .iter()
            .try_for_each(|first| first.retry_and_compare(slot))
    }

    /// Changes all nodes to version `to`, one at a time. Returns how many extra nodes joined and left meanwhile.
    fn change_all_versions(&mut self, to: Version, random: &mut Random) -> Result<u64> {
        let mut joined = 0;
        for changed in 0..self.nodes.len() {
            self.timeline.start_phase(&format!("{to} {}", changed + 1));
            let leader = self.replicas.wait_leader()?;
            let mut left = (0..self.nodes.len()).filter(|at| self.nodes[*at].1 != to);
            let next = left
                .clone()
                .find(|at| self.nodes[*at].0.number != leader.number);
            let at = next.or_else(|| left.next()).context("a node")?;
            self.change_node_version(at, to, changed == 0, random)?;

            let is_mixed = changed + 1 < self.nodes.len();
            if self.has_fingerprints && to == Version::Current {
                // Only a current leader starts comparisons so often.
                self.transfer_to_version(to)?;
                comparisons::wait_for_next(
                    self.replicas,
                    if is_mixed && self.settings.release < Release::named("e5aaa45f")? {
                        INCOMPLETE
                    } else {
                        EQUAL
                    },
                )?;
            }

            // With `--quick`, only one node joins during an upgrade and one during a rollback.
            if is_mixed && (!self.settings.is_quick || changed == 0) {
                for version in [to, to.opposite_version()] {
                    self.join_and_leave(version)?;
                    joined += 1;
                    if self.settings.is_quick {
                        break;
                    }
                }
            }
        }
        Ok(joined)
    }

    /// Switches the cluster to the new library version once all nodes are upgraded. After that, a rollback must fail.
    fn switch_version(&self) -> Result<()> {
        if !self.settings.release.needs_switch() {
            return Ok(());
        }
        self.timeline.start_phase("switch");
        switch(self.settings, self.replicas, &self.replicas.running())?;
        let leader = self.replicas.wait_leader()?;
        expect_old_version_refuses(self.settings, self.replicas, &leader)?;
        for (slot, _) in &self.nodes {
            self.wait_caught_up(slot)?;
            self.retry_first_proposals(slot)?;
        }
        Ok(())
    }

    /// Kills or stops a node, and restarts it on the same folder with version `to`.
    fn change_node_version(
        &mut self,
        at: usize,
        to: Version,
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

        self.settings
            .start_with(self.replicas, &slot, to, &COMPARISON_ARGS)?;
        self.wait_caught_up(&slot)?;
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

        self.retry_first_proposals(&slot)
    }

    /// Waits until the node has applied what is committed now.
    fn wait_caught_up(&self, slot: &Slot) -> Result<()> {
        let commit = self.replicas.wait_leader()?.status()?.commit;
        let members = self.replicas;
        members.wait_status(slot, &format!("to apply {commit}"), |status| {
            status.is_running && status.applied >= commit
        })?;
        Ok(())
    }

    /// Makes a new node of `version` join through a leader of the other version, and then leave again.
    fn join_and_leave(&self, version: Version) -> Result<()> {
        self.transfer_to_version(version.opposite_version())?;
        let slot = add_node(self.settings, self.replicas, version)?;
        self.wait_caught_up(&slot)?;
        self.retry_first_proposals(&slot)?;
        self.replicas.make_node_leave(&slot)
    }

    /// Transfers the leadership to a node of this version.
    fn transfer_to_version(&self, version: Version) -> Result<()> {
        let of = |slot: &Slot| self.nodes.iter().find(|(at, _)| at.number == slot.number);
        let target = self.nodes.iter().find(|(_, of)| *of == version);
        let id = self.replicas.wait_running(&target.context("a node")?.0)?;
        self.replicas
            .wait_until(&format!("a leader of the {version} version"), || {
                let leader = self.replicas.leader(None)?;
                if of(&leader)?.1 == version {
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

const SNAPSHOTS_RECEIVED_METRIC: &str = "raft_snapshots_total{event=\"received\"}";
