//! The state that a node has written: the contents of its disk once all pending writes complete.

use raft_core::membership::Configuration;
use raft_core::{
    AppendOutcome, DurableMessage, EntryKind, HardState, LogIndex, NodeId, Persist, Recovered,
    SnapshotMeta,
};

use crate::log::Log;

#[derive(Clone, Debug, Default)]
pub(super) struct DiskState {
    pub(super) hard_state: HardState,
    pub(super) snapshot: Option<SnapshotMeta>,
    pub(super) log: Log,
}

impl DiskState {
    /// Applies a write, and asserts that a real storage would accept it.
    pub(super) fn write(&mut self, persist: &Persist) {
        if let Some(new) = persist.hard_state {
            let old = std::mem::replace(&mut self.hard_state, new);
            let same = new.term == old.term;
            assert!(new.term >= old.term, "a term goes back");
            assert!(
                !same || old.voted_for.is_none() || old.voted_for == new.voted_for,
                "a vote is taken back"
            );
        }

        if let Some(write) = &persist.snapshot {
            if write.replaces_log {
                self.log.entries.clear();
                self.log.start = write.log_start;
            }
            assert_eq!(self.log.id_at(write.log_start.index), Some(write.log_start));
            while self.log.start.index < write.log_start.index {
                self.log.start = self.log.entries.pop_front().expect("it is in the log").id;
            }
            let last = write.snapshot.last;
            assert_eq!(
                self.log.id_at(last.index),
                Some(last),
                "a snapshot of another log"
            );
            self.snapshot = Some(write.snapshot.clone());
        }

        if let Some(from) = persist.truncate_from {
            let covered = self
                .snapshot
                .as_ref()
                .map_or(LogIndex::ZERO, |s| s.last.index);
            assert!(from > covered, "a snapshot's end is cut off");
            while self.log.last().index >= from && self.log.entries.pop_back().is_some() {}
        }

        for entry in persist.append.iter() {
            let last = self.log.last();
            assert!(entry.id.index == last.index.next() && entry.id.term >= last.term);
            if entry.kind == EntryKind::Configuration {
                Configuration::decode(&entry.data).expect("what is in the log can be read");
            }
            self.log.entries.push_back(entry.clone());
        }
        assert!(self.log.last().term <= self.hard_state.term);
    }

    /// Asserts that the term, vote or entries that `message` reports are on the disk.
    pub(super) fn assert_supports(&self, node: NodeId, to: NodeId, message: &DurableMessage) {
        assert_ne!(to, node);
        assert_eq!(message.term(), self.hard_state.term, "{message:?}");
        let vote = self.hard_state.voted_for;
        match message {
            DurableMessage::RequestVote(m) => {
                assert_eq!((vote, m.last), (Some(node), self.log.last()));
            }
            DurableMessage::VoteResponse(m) => assert!(!m.granted || vote == Some(to)),
            DurableMessage::AppendResponse(m) => {
                if let AppendOutcome::Accepted { matched } = m.outcome {
                    assert!(
                        matched <= self.log.last().index,
                        "acknowledged what is not there"
                    );
                }
            }
        }
    }

    /// Returns the state from which the node restarts, with at most `tail` entries in memory.
    pub(super) fn recovered_state(&self, applied: LogIndex, tail: usize) -> Recovered {
        let snapshot = self.snapshot.clone();
        self.log.recover(self.hard_state, snapshot, applied, tail)
    }
}
