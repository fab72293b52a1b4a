//! The state that a storage finds when it is opened.

use crate::log::Log;
use crate::membership::Configuration;
use crate::{Entry, HardState, LogId, LogIndex, SnapshotMeta, Term};

/// The durable state of a node when it starts, for [`Raft::new`](crate::Raft::new).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The current term, and the candidate that the node voted for in that term.
    pub hard_state: HardState,
    /// The latest snapshot. The caller has already restored the application state from it.
    pub snapshot: Option<SnapshotMeta>,
    /// The last entry that was removed from the start of the log, or [`LogId::ZERO`] if none was. The snapshot covers
    /// it.
    pub log_start: LogId,
    /// The last entry, or `log_start` if the log is empty.
    pub last: LogId,
    /// The first entry of each term in the log, in order.
    pub terms: Vec<LogId>,
    /// The configurations in the log with their indexes, in order. Those that the snapshot covers may be omitted.
    pub configurations: Vec<(LogIndex, Configuration)>,
    /// The most recent log entries that are available in memory. The list can be empty.
    pub tail: Vec<Entry>,
    /// The index up to which the caller's state is already applied. This is at least the end of the snapshot, or more
    /// if the state has storage of its own. Only later entries are returned as committed.
    pub applied: LogIndex,
}

impl Recovered {
    /// Checks that this state is consistent, and describes the first problem. A node with inconsistent state would send
    /// incorrect messages.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let Self {
            last,
            tail,
            log_start,
            ..
        } = self;
        let snapshot = self.snapshot.as_ref().map_or(LogId::ZERO, |s| s.last);
        let term = self.hard_state.term;

        if term > Term::MAX || last.index > LogIndex::LIMIT {
            return Err(format!(
                "term {term} or last entry {last} is impossibly high"
            ));
        }
        if last.term > term {
            return Err(format!(
                "the last entry {last} has a higher term than the node, which is in term {term}"
            ));
        }
        for id in [last, log_start, &snapshot] {
            if (id.term == Term(0)) != (id.index == LogIndex::ZERO) {
                return Err(format!("{id} is not a possible log position"));
            }
        }

        if log_start.index > snapshot.index {
            return Err(format!(
                "the log starts after entry {log_start}, but the snapshot ends at entry {snapshot}"
            ));
        }
        if last < &snapshot {
            return Err(format!(
                "the log ends at entry {last}, but the snapshot covers entries up to {snapshot}"
            ));
        }
        if self.applied > last.index {
            return Err(format!(
                "entry {} was applied, but the log ends at entry {last}",
                self.applied
            ));
        }

        let log_len = last.index.0.saturating_sub(log_start.index.0);
        if tail.len() as u64 > log_len {
            return Err(format!(
                "found {} entries, which is too many for a log that ends at {last}",
                tail.len()
            ));
        }

        let log = Log::new(*log_start, *last, self.terms.clone(), tail.clone());
        log.check()?;
        if !log.contains(snapshot) {
            return Err(format!(
                "the log does not contain entry {snapshot}, at which the snapshot ends"
            ));
        }

        for (entry, index) in tail.iter().zip(log.tail_first().0..) {
            if entry.id.index != LogIndex(index) || !log.contains(entry.id) {
                return Err(format!(
                    "found entry {} where entry {index} should be",
                    entry.id
                ));
            }
        }

        let positions: Vec<LogIndex> = self.configurations.iter().map(|(at, _)| *at).collect();
        let ordered = positions.windows(2).all(|two| two[0] < two[1]);
        let within = positions.last().is_none_or(|at| *at <= last.index);
        let are_valid = self
            .configurations
            .iter()
            .all(|(_, configuration)| configuration.validate().is_none());
        let is_snapshot_valid = self
            .snapshot
            .as_ref()
            .is_none_or(|snapshot| snapshot.configuration.validate().is_none());
        if !ordered || !within || !are_valid || !is_snapshot_valid {
            return Err(format!(
                "the configurations at {positions:?} are invalid or out of order"
            ));
        }
        Ok(())
    }
}
