//! Recovers a cluster that has permanently lost its majority.
//!
//! This has to be done on the folder of each remaining node, with the same voters. No entry is added to the log,
//! because two nodes must never have different entries with the same term and index. A single batch writes:
//!
//! - the record `forced`, which makes these nodes the voters, regardless of the configurations now in the log.
//! - the same configuration as the known members, and as the configuration of the snapshot, if there is one. It
//!   contains what this folder knows about the voters, and prevents the ids of all other members from being reused.
//! - a new cluster id, which is computed from the old one and the voters. Nodes that were recovered with the same list
//!   have the same id. A node that was not recovered, or that returns later, belongs to another cluster. A single
//!   voter draws a random id instead, so that two restores of one backup are different clusters.
//! - a much higher term. The lost nodes may have reached higher terms than this one, and programs use terms as fencing
//!   tokens.
//! - if the folder is a backup, its first start, so that the folder is no longer treated as a backup.
//!
//! A folder that a conversion or an incomplete repair has disabled is enabled once it belongs to the new cluster.
//!
//! A recovery cannot see the other nodes' folders. If only some of the remaining nodes have a membership change in
//! their logs, the others would later receive it at an index where they no longer ignore configurations. So
//! [`Recovery::changes`] lists the changes in this log, for the operator to compare between the nodes.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use raft_core::{
    ClusterId, HardState, LogId, LogIndex, NodeId, TERM_LEAP_MAX, Term, membership::Configuration,
};

use super::{
    OfflineError,
    consistent::{inspect_data, open_snapshot, read_stopped},
};
use crate::{
    OpenError, SnapshotSource as _, StorageError,
    database::{Change, OpenMode},
    folder::{
        Folder,
        mark::Mark,
        store::{
            open::{FolderView, make_writable},
            state::{self, NodeRecords},
        },
    },
    format::records::ForcedConfiguration,
    notes,
    snapshot::random_id,
};

/// How much a recovery raises the term.
const TERM_STEP: u64 = 1_000_000;
/// A recovery raises no term beyond this, because a new node must be able to follow from term 0.
const MAX_RAISED_TERM: u64 = TERM_LEAP_MAX / 2;

/// A checked plan for forcing a new set of voters on a data folder. Creating the plan does not change the folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    dir: PathBuf,
    /// The node to which the folder belongs.
    pub node: NodeId,
    /// The voters after the recovery.
    pub voters: BTreeSet<NodeId>,
    /// The voters before the recovery.
    pub voters_before: BTreeSet<NodeId>,
    /// The configuration after the recovery: the new voters, with all details that this folder has about them.
    configuration: Configuration,
    /// The last entry of this folder's log.
    pub last: LogId,
    /// The last entry that this folder's snapshot covers.
    pub covered: LogId,
    /// The indexes of the membership changes in this folder's log. All remaining nodes should have the same ones.
    pub changes: Vec<LogIndex>,
    /// The current cluster id.
    pub cluster_before: ClusterId,
    /// The cluster id after the recovery, which must be the same on all remaining nodes. With a single voter, each plan
    /// has a random id.
    pub cluster: ClusterId,
    /// Whether the folder was already recovered with these voters, so that there is nothing to do.
    pub done: bool,
}

/// Whether a recovery has changed the folder, or had already been carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryResult {
    /// This call has recovered the folder.
    Now,
    /// The folder had already been recovered, and was not changed.
    Before,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    LostMajority,
    /// A restore also drops the notes, which describe the old cluster. Cursors beyond the end of the log are moved back
    /// to the end.
    Restore,
}

impl Recovery {
    /// Checks the folder, and returns what a recovery with these voters would do.
    ///
    /// # Errors
    /// See [`OfflineError`]. For example, one of the voters is not a member. Returns [`OpenError::Locked`] while the
    /// node is running.
    pub fn plan(dir: &Path, voters: &BTreeSet<NodeId>) -> Result<Self, OfflineError> {
        let view = read_stopped(dir)?;

        // A damaged snapshot must be repaired first, while other folders still have the same cluster id.
        if let Some(file) = open_snapshot(&view)? {
            for chunk in 0..file.info().chunks() {
                file.read_chunk(chunk)
                    .map_err(|error| OpenError::from(error).in_folder(dir))?;
            }
        }

        Self::plan_from_view(dir, &view, voters, ClusterId(random_id()?))
    }

    /// Plans the recovery. `random` becomes the new cluster id if there is only one voter.
    fn plan_from_view(
        dir: &Path,
        view: &FolderView,
        voters: &BTreeSet<NodeId>,
        random: ClusterId,
    ) -> Result<Self, OfflineError> {
        let dir = dir.to_owned();
        let Some((_, found, owner)) = &view.database else {
            return Err(OfflineError::Empty { dir });
        };

        let state = &found.records;
        let no_cluster = || OfflineError::NoCluster { dir: dir.clone() };
        let node = owner.node.ok_or_else(no_cluster)?;
        let known = state.last_known_members().ok_or_else(no_cluster)?;
        let cluster_before = state.cluster.ok_or_else(no_cluster)?;
        if known.has_departed(node) {
            return Err(OfflineError::Departed { dir, node });
        }

        let in_snapshot = state
            .pointer
            .as_ref()
            .map(|pointer| &*pointer.meta.configuration)
            .filter(|configuration| !configuration.voters.is_empty());
        let in_effect = found
            .configurations
            .last()
            .map(|(_, last)| last)
            .or(in_snapshot);

        // Nodes that joined after the members were last stored appear only in the log. A log that is behind may not
        // list its own node yet.
        let mut members = known.members();
        let in_log = in_effect.iter().flat_map(|c| c.members());
        members.extend(in_log.filter(|id| !known.has_departed(*id)));

        if voters.is_empty() {
            return Err(OfflineError::NoVoters);
        }
        if let Some(&node) = voters.iter().find(|node| !members.contains(node)) {
            return Err(OfflineError::NotAMember { node, members });
        }
        if !voters.contains(&node) {
            let voters = voters.clone();
            return Err(OfflineError::NotAVoter { dir, node, voters });
        }

        let before = in_effect.unwrap_or(&known);
        let voters_before = before
            .voters
            .union(&before.voters_outgoing)
            .copied()
            .collect();
        let configuration = reduce_to_voters(before, &known, voters);

        let forced = state.forced.as_ref();
        let through = forced.map_or(LogIndex::ZERO, |forced| forced.through);
        let changes = found.configurations.iter().map(|(at, _)| *at);
        let in_force = forced.map(|forced| &forced.configuration);

        // A disabled folder must leave its cluster even if it was recovered earlier. The folder has already left if an
        // interrupted recovery has raised the stored term beyond the term in the mark file.
        let is_disabled = view.mark.is_retired();
        let raised_term = view.mark.required.hard_state.term.0 + TERM_STEP;
        let is_in_force = in_force.is_some_and(|forced| forced.voters == *voters)
            && (!is_disabled || found.hard_state().term.0 >= raised_term)
            && in_effect == in_force
            && known.members() == *voters;

        // A backup, which has no starts, never counts as already recovered: it has the same records as the recovered
        // folder, which may still be in use.
        let done = is_in_force && owner.start_count > 0 && !is_disabled;
        let cluster = if voters.len() == 1 && !done {
            random
        } else if is_in_force {
            cluster_before
        } else {
            cluster_after(cluster_before, voters)
        };

        Ok(Self {
            dir,
            node,
            voters: voters.clone(),
            voters_before,
            configuration,
            last: found.outline.last(),
            covered: found.outline.snapshot_last(),
            // The configuration that an earlier recovery forced is listed at the index `through`. Skip it, because it
            // is not a membership change.
            changes: changes.filter(|at| *at > through).collect(),
            cluster_before,
            cluster,
            done,
        })
    }

    /// Carries out the recovery in a single synced write.
    ///
    /// # Errors
    /// The errors of [`plan`](Self::plan), and [`OfflineError::Moving`] if the folder has changed since the plan.
    pub fn carry_out(&self) -> Result<RecoveryResult, OfflineError> {
        self.carry_out_as(Purpose::LostMajority)
    }

    pub(super) fn carry_out_as(&self, purpose: Purpose) -> Result<RecoveryResult, OfflineError> {
        if self.done {
            return Ok(RecoveryResult::Before);
        }

        let folder = Folder::open(&self.dir)?;
        let view = inspect_data(folder, OpenMode::WriteExisting)?;
        if Self::plan_from_view(&self.dir, &view, &self.voters, self.cluster)? != *self {
            return Err(OfflineError::Moving {
                dir: self.dir.clone(),
                tries: 1,
            });
        }

        self.write_recovery(view, purpose)
            .map_err(|error| error.in_folder(&self.dir))?;
        Ok(RecoveryResult::Now)
    }

    fn write_recovery(&self, view: FolderView, purpose: Purpose) -> Result<(), OpenError> {
        let FolderView {
            folder, database, ..
        } = view;
        let Some((db, found, mut owner)) = database else {
            return Err(StorageError::Closed.into());
        };
        let db = make_writable(db, &found)?;

        let forced = ForcedConfiguration {
            through: self.last.index,
            configuration: self.configuration.clone(),
        };
        let mut state = NodeRecords {
            cluster: Some(self.cluster),
            forced: Some(forced.clone()),
            ..found.records.clone()
        };

        let mut change = Change::new();
        owner.start_count = owner.start_count.max(1);
        state::put(&mut change, "identity", &owner);
        state.set_known_members(&mut change, &self.configuration);
        state::put(&mut change, "cluster", &self.cluster);
        if let Some(mut pointer) = found.records.pointer.clone() {
            pointer.meta.configuration = Arc::new(self.configuration.clone());
            state::put(&mut change, "snapshot", &pointer);
        }
        state::put(&mut change, "forced", &forced);

        let term = Term(found.hard_state().term.0 + TERM_STEP);
        if term.0 <= MAX_RAISED_TERM {
            state.hard_state = HardState {
                term,
                voted_for: None,
            };
            state::put(&mut change, "hard_state", &state.hard_state);
        }

        if purpose == Purpose::Restore {
            for (name, at) in &found.records.cursors {
                let at = if name.starts_with(notes::PREFIX) {
                    None
                } else {
                    Some(self.last.index.min(*at))
                };
                state.set_cursor(&mut change, name, at);
            }
        }

        state.count_change(&mut change);
        let written = db.write(&mut change)?;

        if let Some(mut mark) = Mark::open(folder.path())? {
            if mark.record().is_retired() {
                mark.write_conversion(None)?;
            }
            mark.set_frame(written.frame);
            let mut claim = mark.record().required;
            claim.starts = owner.start_count;
            claim.records = state.revision;
            claim.hard_state = state.hard_state;
            mark.write_synced(claim)?;
        }

        // The database has to be closed before the folder is unlocked.
        drop(db);
        drop(folder);
        Ok(())
    }
}

/// Returns the configuration `before`, reduced to these voters. If `before` has no details about the voters, because
/// the membership has never changed, the details are taken from the `known` members.
fn reduce_to_voters(
    before: &Configuration,
    known: &Configuration,
    voters: &BTreeSet<NodeId>,
) -> Configuration {
    let mut reduced = before.reduced_to(voters.iter().copied());
    let known = known.reduced_to(voters.iter().copied());

    for (id, member) in known.about {
        reduced.about.entry(id).or_insert(member);
    }
    reduced.last_id = reduced.last_id.max(known.last_id);
    reduced
}

/// Returns the id of a cluster after a recovery with several voters. It is the 128-bit FNV-1a hash of the text
/// `raft-actor recovery 1`, the old id, and the ids of the voters in order, each in big-endian bytes. It does not have
/// to be secret, only different from before, and equal for all remaining nodes.
#[must_use]
pub fn cluster_after(before: ClusterId, voters: &BTreeSet<NodeId>) -> ClusterId {
    const FNV_OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const FNV_PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

    let mut hash = FNV_OFFSET_BASIS;
    let mut mix = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u128::from(*byte)).wrapping_mul(FNV_PRIME);
        }
    };

    mix(b"raft-actor recovery 1");
    mix(&before.0.to_be_bytes());
    for voter in voters {
        mix(&voter.0.to_be_bytes());
    }
    ClusterId(hash)
}
