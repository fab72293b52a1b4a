//! Recovers a cluster that has permanently lost its majority.
//!
//! A recovery keeps one node or several as the voters, and must run on the folder of each of them, with the same list.
//! No entry is added to the log, because two nodes must never have different entries with the same term and index. A
//! single batch writes:
//!
//! - the record `forced`, which makes these nodes the voters, regardless of the configurations now in the log.
//! - the same configuration as the known members, and as the configuration of the snapshot, if there is one. It
//!   contains what this folder knows about the voters, and prevents the ids of all other members from being reused.
//! - a new cluster id, which is computed from the old one and the voters. Nodes that were recovered with the same list
//!   have the same id. A node that was not recovered, or that returns later, belongs to another cluster. A single
//!   voter draws a random id instead, so that two restores of one backup are different clusters.
//! - a much higher term, up to [`MAX_RAISED_TERM`]. The lost nodes may have reached higher terms than this one, and
//!   programs use terms as fencing tokens.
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
    DurableState, OpenError, SnapshotSource as _, StorageError,
    database::{Change, OpenMode},
    folder::{
        Folder,
        mark::{Mark, MarkRecord},
        store::{
            content::DatabaseContent,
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
#[non_exhaustive]
pub enum RecoveryResult {
    /// This call has recovered the folder.
    Now,
    /// The folder had already been recovered, and was not changed.
    Before,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    LostMajority,
    /// A restore also drops the notes, which describe the old cluster.
    Restore(RestoredCursors),
}

/// What a restore does with the cursors of its source. For internal use only.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoredCursors {
    /// The cursors are kept. Those beyond the end of the log are moved back to the end.
    Keep,
    /// The cursors are deleted.
    Forget,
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

        let in_effect = configuration_in_effect(found);
        check_are_members(voters, &known, in_effect)?;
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

        // Even if the store has this recovery, two kinds of folder need it again. A backup would otherwise start as its
        // original, which may still be in use. And only a recovery enables a retired folder.
        let is_recorded = is_recovery_recorded(found, view.mark, &known, voters);
        let is_backup = owner.start_count == 0;
        let done = is_recorded && !is_backup && !view.mark.is_retired();

        // Several voters must arrive at the same id without contact, so they derive it. A single voter draws a random id,
        // which also separates a backup from its original.
        let cluster = if done {
            cluster_before
        } else if voters.len() == 1 {
            random
        } else if is_recorded {
            // An earlier recovery has stored this id. Deriving another one would separate this node from the other voters.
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
            changes: membership_changes(found),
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

        let mut change = Change::new();
        // With a start count of 0, the folder would count as a backup.
        owner.start_count = owner.start_count.max(1);
        state::put(&mut change, "identity", &owner);

        let mut records = self.put_new_cluster(&found.records, &mut change);
        raise_term(&mut records, &mut change);
        if let Purpose::Restore(cursors) = purpose {
            reset_cursors(&mut records, cursors, self.last.index, &mut change);
        }
        records.count_change(&mut change);
        let written = db.write(&mut change)?;

        // The mark file comes last: it must never claim more than the store has, and a disabled folder must stay disabled
        // until it belongs to the new cluster.
        if let Some(mut mark) = Mark::open(folder.path())? {
            if mark.record().is_retired() {
                mark.write_conversion(None)?;
            }
            mark.set_frame(written.frame);
            mark.write_synced(DurableState {
                starts: owner.start_count,
                records: records.revision,
                hard_state: records.hard_state,
                ..mark.record().required
            })?;
        }

        // The database has to be closed before the folder is unlocked.
        drop(db);
        drop(folder);
        Ok(())
    }

    /// Adds the new cluster id and the new members to `change`, and returns the records with them.
    fn put_new_cluster(&self, before: &NodeRecords, change: &mut Change) -> NodeRecords {
        let forced = ForcedConfiguration {
            through: self.last.index,
            configuration: self.configuration.clone(),
        };
        let mut records = NodeRecords {
            cluster: Some(self.cluster),
            forced: Some(forced.clone()),
            ..before.clone()
        };

        records.set_known_members(change, &self.configuration);
        state::put(change, "cluster", &self.cluster);
        // A node that receives the snapshot would otherwise adopt the lost voters from it.
        if let Some(mut pointer) = before.pointer.clone() {
            pointer.meta.configuration = Arc::new(self.configuration.clone());
            state::put(change, "snapshot", &pointer);
        }
        state::put(change, "forced", &forced);
        records
    }
}

/// Raises the term by [`TERM_STEP`], unless that would exceed [`MAX_RAISED_TERM`].
fn raise_term(records: &mut NodeRecords, change: &mut Change) {
    let term = Term(records.hard_state.term.0 + TERM_STEP);
    if term.0 <= MAX_RAISED_TERM {
        records.hard_state = HardState {
            term,
            voted_for: None,
        };
        state::put(change, "hard_state", &records.hard_state);
    }
}

/// Deletes the notes, and moves the cursors that are kept back to at most `last`. The new cluster assigns the later
/// indexes again, and a cursor beyond `last` would skip their new entries.
fn reset_cursors(
    records: &mut NodeRecords,
    cursors: RestoredCursors,
    last: LogIndex,
    change: &mut Change,
) {
    for (name, at) in records.cursors.clone() {
        let at = if name.starts_with(notes::PREFIX) || cursors == RestoredCursors::Forget {
            None
        } else {
            Some(at.min(last))
        };
        records.set_cursor(change, &name, at);
    }
}

/// Returns the newest configuration in the log or in the snapshot, if there is one.
fn configuration_in_effect(found: &DatabaseContent) -> Option<&Configuration> {
    if let Some((_, newest)) = found.configurations.last() {
        return Some(newest);
    }

    let pointer = found.records.pointer.as_ref()?;
    let in_snapshot = &*pointer.meta.configuration;
    (!in_snapshot.voters.is_empty()).then_some(in_snapshot)
}

/// Returns the indexes of the membership changes in the log.
fn membership_changes(found: &DatabaseContent) -> Vec<LogIndex> {
    // The configuration that an earlier recovery forced is listed at the index `through`, and is no membership change.
    let forced = found.records.forced.as_ref();
    let through = forced.map_or(LogIndex::ZERO, |forced| forced.through);

    let indexes = found.configurations.iter().map(|(index, _)| *index);
    indexes.filter(|index| *index > through).collect()
}

/// Checks that there are `voters`, and that all of them are members.
fn check_are_members(
    voters: &BTreeSet<NodeId>,
    known: &Configuration,
    in_effect: Option<&Configuration>,
) -> Result<(), OfflineError> {
    if voters.is_empty() {
        return Err(OfflineError::NoVoters);
    }

    // Nodes that joined after the members were last stored appear only in the log. A log that is behind may not list its
    // own node yet.
    let mut members = known.members();
    let in_log = in_effect.into_iter().flat_map(Configuration::members);
    members.extend(in_log.filter(|id| !known.has_departed(*id)));

    match voters.iter().find(|node| !members.contains(node)) {
        Some(&node) => Err(OfflineError::NotAMember { node, members }),
        None => Ok(()),
    }
}

/// Whether the store already has a recovery with these `voters`, and the members have not changed since.
fn is_recovery_recorded(
    found: &DatabaseContent,
    mark: MarkRecord,
    known: &Configuration,
    voters: &BTreeSet<NodeId>,
) -> bool {
    let Some(forced) = &found.records.forced else {
        return false;
    };

    // A disabled folder must leave its cluster even if it was recovered earlier. The folder has already left if an
    // interrupted recovery has raised the stored term beyond the term in the mark file.
    let raised_term = mark.required.hard_state.term.0 + TERM_STEP;
    if mark.is_retired() && found.hard_state().term.0 < raised_term {
        return false;
    }

    forced.configuration.voters == *voters
        && configuration_in_effect(found) == Some(&forced.configuration)
        && known.members() == *voters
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
