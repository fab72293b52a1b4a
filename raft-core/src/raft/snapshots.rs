//! Snapshots, which replace the beginning of the log (paper §7, thesis §5).
//!
//! This crate does not handle the content of snapshots. The caller takes a snapshot of the applied state and reports
//! it. If a follower needs an entry that the leader no longer has, the leader requests that the caller send it the
//! snapshot. The file is transferred separately from the messages. When it is durable on the follower, the caller there
//! reports it.

use std::collections::btree_map::Entry;

use super::{Raft, RoleState};
use crate::membership::Configuration;
use crate::{
    AppendOutcome, Effect, InstallSnapshot, LogId, LogIndex, NodeId, SnapshotMeta, SnapshotWrite,
    Term, Violation,
};

impl Raft {
    /// Overrides `compaction_margin_entries` and `compaction_hold_entries_max` for future snapshots. The caller can
    /// adjust these limits to the sizes of old entries, which this crate does not know.
    #[doc(hidden)]
    pub fn set_compaction_limits(&mut self, margin_entries: u64, hold_entries_max: u64) {
        self.config.compaction_margin_entries = margin_entries;
        self.config.compaction_hold_entries_max = hold_entries_max;
    }

    /// Handles a snapshot that the caller has taken. Compacts the log, but keeps some entries before the snapshot.
    pub(super) fn snapshot_taken(&mut self, snapshot: SnapshotMeta) {
        let last = snapshot.last;
        if self.snapshot_at(last.index).as_ref() != Some(&snapshot) {
            return;
        }

        let start = self.compaction_limit(last.index);
        self.log.compact(start.max(self.log.start().index));
        self.configurations.compact(last.index);

        self.snapshot = Some(snapshot.clone());
        self.output.snapshot = Some(Box::new(SnapshotWrite {
            snapshot,
            log_start: self.log.start(),
            replaces_log: false,
        }));
    }

    /// Returns the index up to which the log can be compacted after a snapshot that ends at `last`. The configured
    /// margin is kept, and so are entries that reachable followers lack. Otherwise, a follower could never catch up
    /// with a log that grows faster than a snapshot is transferred.
    fn compaction_limit(&self, last: LogIndex) -> LogIndex {
        let margin = LogIndex(last.0.saturating_sub(self.config.compaction_margin_entries));
        let held = LogIndex(
            last.0
                .saturating_sub(self.config.compaction_hold_entries_max),
        );
        let RoleState::Leader(state) = &self.role else {
            return margin;
        };

        state
            .peers
            .iter()
            .filter(|(_, peer)| peer.was_active || peer.active)
            .map(|(id, peer)| {
                let sending = self.snapshot_transfers.get(id).copied().unwrap_or_default();
                peer.matched.max(sending)
            })
            .filter(|needed| *needed >= held)
            .fold(margin, LogIndex::min)
    }

    /// Sends a follower the snapshot, unless a transfer to it is in progress.
    pub(super) fn send_snapshot(&mut self, to: NodeId) {
        let term = self.term();
        let Some(snapshot) = self.snapshot.clone() else {
            return;
        };
        let Some(peer) = self.peer(to) else {
            return;
        };
        peer.wait_for_snapshot();

        if let Entry::Vacant(sending) = self.snapshot_transfers.entry(to) {
            sending.insert(snapshot.last.index);
            let message = InstallSnapshot { term, snapshot };
            let effect = Effect::SendSnapshot { to, message };
            self.output.effects.push(effect);
        }
    }

    pub(super) fn snapshot_sent(&mut self, to: NodeId, arrived: bool) {
        let Some(last) = self.snapshot_transfers.remove(&to) else {
            return;
        };
        if let Some(peer) = self.peer(to) {
            peer.record_snapshot_sent(arrived.then_some(last));
        }
    }

    pub(super) fn snapshot_received(
        &mut self,
        from: NodeId,
        m: &InstallSnapshot,
    ) -> Result<(), Violation> {
        if let Err(reason) = self.validate_snapshot(from, m) {
            self.ignore(from, reason);
            return Ok(());
        }

        if m.term > self.term() {
            self.become_follower(m.term, None);
        } else if m.term < self.term() {
            self.send_term(from);
            return Ok(());
        }
        self.follow(from);

        let last = m.snapshot.last;
        if self.contradicts_committed(last) {
            return Err(self.committed_conflict(from, last.index));
        }
        if self.writes.is_full() {
            return Ok(());
        }

        if last.index <= self.commit || self.log.contains(last) {
            // There is nothing to install: this log contains everything that the snapshot covers, and it is committed.
            self.commit = self.commit.max(last.index);
            let matched = self.commit;
            self.answer_append(from, AppendOutcome::Accepted { matched });
            return Ok(());
        }

        self.install(m.snapshot.clone());
        let matched = last.index;
        self.answer_append(from, AppendOutcome::Accepted { matched });
        Ok(())
    }

    /// Returns whether `last` conflicts with the entries that this node knows to be committed. `last` must be the last
    /// entry of a snapshot, and is therefore committed too. The check compares it with the terms in the local log. For
    /// compacted entries, only an upper bound on the term is known, because terms never decrease.
    #[must_use]
    pub fn contradicts_committed(&self, last: LogId) -> bool {
        if last.index > self.commit {
            return self
                .log
                .term_at(self.commit)
                .is_some_and(|term| term > last.term);
        }

        match self.log.term_at(last.index) {
            Some(term) => term != last.term,
            None => last.term > self.log.start().term,
        }
    }

    /// Replaces the whole log with `snapshot`, because the log contradicts it or ends before it.
    fn install(&mut self, snapshot: SnapshotMeta) {
        let SnapshotMeta {
            last,
            configuration,
        } = snapshot.clone();

        // Earlier writes must not confirm entries after the commit index, because these belonged to the old log.
        self.writes.truncate(self.commit.next());
        self.log.reset(last);

        let changed = *self.configurations.latest() != configuration;
        self.configurations.reset(last.index, configuration);
        if changed {
            self.configuration_changed();
        }

        self.commit = last.index;
        self.snapshot = Some(snapshot.clone());
        self.restoring = Some((self.writes.next(), snapshot.clone()));
        self.output.snapshot = Some(Box::new(SnapshotWrite {
            snapshot,
            log_start: last,
            replaces_log: true,
        }));
    }
}

impl InstallSnapshot {
    /// Returns whether a correct leader could have sent this message. Invalid messages are ignored. The caller can run
    /// this check before the transfer of the snapshot file starts.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let SnapshotMeta {
            last,
            configuration,
        } = &self.snapshot;

        let terms = Term(1)..=Term::MAX;
        let are_terms_valid =
            terms.contains(&self.term) && terms.contains(&last.term) && last.term <= self.term;
        let is_index_valid = last.index > LogIndex::ZERO && last.index <= LogIndex::LIMIT;

        are_terms_valid
            && is_index_valid
            && **configuration != Configuration::default()
            && configuration.validate().is_none()
    }
}
