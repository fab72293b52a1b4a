//! Reads that use a database without visiting the applier, so that they do not wait for a running command.
//!
//! Invariants:
//! - A database shows only committed transactions, so any state at or after the read index is linearizable.
//! - The applier publishes an index after its transaction is committed, and only while it would answer reads itself.

use std::any::Any;
use std::sync::{Arc, Mutex, Weak};

use raft_core::LogIndex;
use raft_net::lock;

use super::reads::ConfirmedReads;

/// The part of a database that other threads can read.
pub(crate) type ReadHandle = dyn Any + Send + Sync;

/// Connects the applier, the node and the callers of direct reads.
#[derive(Default)]
pub(crate) struct DirectReads(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last applied entry, or `None` while the state must not be read.
    applied: Option<LogIndex>,
    handle: Option<Weak<ReadHandle>>,
    /// The last entry that a leader has acknowledged to this node.
    acknowledged: LogIndex,
    /// Whether a wait for the acknowledged entries has timed out, and the database has not had all of them since.
    is_far_behind: bool,
    waiting: Vec<ConfirmedReads>,
    has_ended: bool,
}

impl DirectReads {
    /// Returns the database if it may be read. With `sees_own_writes`, it must have all acknowledged entries, unless
    /// it is too far behind to wait for them.
    pub(crate) fn handle(&self, sees_own_writes: bool) -> Option<Arc<ReadHandle>> {
        let state = lock(&self.0);
        let is_behind = state.applied? < state.acknowledged && !state.is_far_behind;
        if sees_own_writes && is_behind {
            return None;
        }
        state.handle.as_ref()?.upgrade()
    }

    pub(crate) fn acknowledge(&self, index: LogIndex) {
        let mut state = lock(&self.0);
        state.acknowledged = state.acknowledged.max(index);
    }

    /// Lets stale reads skip the wait for the acknowledged entries, until the database has caught up.
    pub(crate) fn stop_waiting_for_own_writes(&self) {
        self.update(|state| state.is_far_behind = true);
    }

    /// Returns the last entry that a leader has acknowledged to this node.
    pub(crate) fn acknowledged(&self) -> LogIndex {
        lock(&self.0).acknowledged
    }

    /// Answers `reads` as soon as their index is applied.
    pub(crate) fn wait(&self, reads: ConfirmedReads) {
        self.update(|state| state.waiting.push(reads));
    }

    pub(crate) fn publish(&self, applied: Option<LogIndex>, handle: Option<Weak<ReadHandle>>) {
        self.update(|state| {
            state.applied = applied;
            state.handle = handle;
        });
    }

    /// Drops all waiting and later reads, whose callers then receive `NodeEnded`.
    pub(crate) fn end(&self) {
        self.update(|state| state.has_ended = true);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.0);
        change(&mut state);
        if state.has_ended {
            state.applied = None;
            state.waiting.clear();
            return;
        }

        let applied = state.applied;
        let is_applied = |index: LogIndex| applied.is_some_and(|applied| index <= applied);
        if is_applied(state.acknowledged) {
            state.is_far_behind = false;
        }

        let done: Vec<_> = state
            .waiting
            .extract_if(.., |reads| {
                is_applied(reads.index) || lock(&reads.jobs).is_empty()
            })
            .collect();
        drop(state);

        for reads in done {
            while let Some(job) = reads.pop() {
                (job.callback)(Ok(None));
            }
        }
    }
}
