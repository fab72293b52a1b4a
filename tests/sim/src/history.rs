//! The whole history of a run, and the invariants that must hold across it (Raft paper, figure 3).
//!
//! Invariants, by name:
//! - `log-matching`: a given entry has the same predecessor on every node, and therefore the same log prefix.
//! - `election-safety`: a term has one leader. `election-quorum`: a quorum voted for that leader.
//! - `leader-completeness`: a leader has all entries that earlier leaders committed.
//! - `leader-append-only`: a leader only appends to its log.
//! - `commit-quorum`: a leader commits only entries that are durable on a quorum of its configuration, and counts only
//!   entries of its own term (§5.4.2).
//! - `committed-never-changes`: the committed sequence only grows.
//! - `quorums-intersects`: the quorums of consecutive committed configurations intersect.
//! - `ids-grow`: the highest assigned id never decreases, so no id is assigned twice.
//! - `one-change-at-a-time`: a leader's log has at most one uncommitted configuration from its own term.
//! - `sessions-once`: a command with a session has one result, however often it is committed.

use raft_core::membership::Configuration;
use raft_core::{Entry, EntryKind, LogId, LogIndex, NodeId, SnapshotMeta, Term};

use crate::hasher::FastMap;
use crate::machine::{Command, Machine, entry_hash};
use crate::sets::{NodeSet, VoterSets};
use crate::shadow::ShadowLog;
use crate::violation::{Check, Violation, ensure, fail};

/// One entry in the cluster-wide sequence of committed entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommittedEntry {
    pub(crate) id: LogId,
    pub(crate) entry_hash: u64,
    /// The digest of all entries up to and including this one.
    pub(crate) prefix_digest: u64,
    /// A hash of the state machine after this entry.
    pub(crate) state_machine_hash: u64,
    /// The term of the leader that committed this entry.
    commit_term: Term,
}

/// An entry that some node has appended, with the id of the entry before it.
struct AppendedEntry {
    previous_id: LogId,
    entry_hash: u64,
    entry: Entry,
}

/// The log of the leader of one term.
struct LeaderLog {
    node: NodeId,
    /// Up to this index, the leader's log equals the sequence of committed entries. `entry_terms` describes the entries
    /// after this index.
    committed_prefix_end: u64,
    entry_terms: Vec<Term>,
    /// The log indexes of the configuration entries that this leader appended.
    configuration_indexes: Vec<LogIndex>,
}

/// The candidates and the result of the election in one term.
#[derive(Clone, Copy, Default)]
struct Election {
    candidates: NodeSet,
    has_winner: bool,
    is_split_vote_counted: bool,
}

/// The entries, votes, leaders and commits of a run so far.
pub(crate) struct History {
    appended_entries: FastMap<LogId, AppendedEntry>,
    leader_logs: FastMap<Term, LeaderLog>,
    votes: FastMap<(NodeId, Term), NodeId>,
    elections: FastMap<Term, Election>,
    committed_entries: Vec<CommittedEntry>,
    reference_machine: Machine,
    command_results: FastMap<(u8, u32), u64>,
    /// The committed configurations with their log indexes, starting with the initial configuration.
    configurations: Vec<(LogIndex, Configuration)>,
    /// The configurations that some node has appended and that may still be committed.
    pending_configurations: Vec<(LogId, Configuration)>,
    /// The highest index whose effect any client has observed.
    pub(crate) highest_observed_index: LogIndex,
}

impl History {
    pub(crate) fn new(initial: Configuration) -> Self {
        Self {
            appended_entries: FastMap::default(),
            leader_logs: FastMap::default(),
            votes: FastMap::default(),
            elections: FastMap::default(),
            committed_entries: Vec::new(),
            reference_machine: Machine::default(),
            command_results: FastMap::default(),
            configurations: vec![(LogIndex::ZERO, initial)],
            pending_configurations: Vec::new(),
            highest_observed_index: LogIndex::ZERO,
        }
    }

    /// Returns the highest committed index.
    pub(crate) fn commit_index(&self) -> LogIndex {
        LogIndex(self.committed_entries.len() as u64)
    }

    pub(crate) fn get(&self, index: LogIndex) -> Option<&CommittedEntry> {
        self.committed_entries.get(index.0.checked_sub(1)? as usize)
    }

    fn committed_id_at(&self, index: LogIndex) -> Option<LogId> {
        match index {
            LogIndex::ZERO => Some(LogId::ZERO),
            index => self.get(index).map(|committed| committed.id),
        }
    }

    pub(crate) fn is_committed(&self, id: LogId) -> bool {
        self.committed_id_at(id.index) == Some(id)
    }

    /// Whether the leader of `term`, or an earlier one, has committed the entry.
    pub(crate) fn is_committed_by(&self, id: LogId, term: Term) -> bool {
        self.get(id.index)
            .is_some_and(|committed| committed.id == id && committed.commit_term <= term)
    }

    pub(crate) fn is_leader_of(&self, node: NodeId, term: Term) -> bool {
        self.leader_logs
            .get(&term)
            .is_some_and(|leader_log| leader_log.node == node)
    }

    /// Returns the configuration that was in effect at a committed index.
    pub(crate) fn configuration_at(&self, index: LogIndex) -> &Configuration {
        let behind = self.configurations.partition_point(|(at, _)| *at <= index);
        &self.configurations[behind - 1].1
    }

    /// Returns the last committed configuration, and every configuration that may still be committed after it.
    pub(crate) fn possible_configurations(&self) -> impl Iterator<Item = &Configuration> {
        let last = &self.configurations[self.configurations.len() - 1];
        let open = self
            .pending_configurations
            .iter()
            .filter(|(id, _)| id.index > last.0)
            .map(|(_, configuration)| configuration);
        std::iter::once(&last.1).chain(open)
    }

    /// Whether the node is in the last committed configuration, or in one that may still follow it.
    pub(crate) fn may_be_member(&self, id: NodeId) -> bool {
        self.possible_configurations().any(|c| c.contains(id))
    }

    /// Records that `node` appends `entry` after `before`, and checks log matching.
    pub(crate) fn on_append(&mut self, node: NodeId, before: LogId, entry: &Entry) -> Check {
        let hash = entry_hash(entry);
        if let Some(known) = self.appended_entries.get(&entry.id) {
            ensure!(
                known.previous_id == before && known.entry_hash == hash,
                "log-matching",
                "node {node} has entry {} after {before}, but another node has it after {} or with other data",
                entry.id,
                known.previous_id
            );
            return Ok(());
        }

        let known = AppendedEntry {
            previous_id: before,
            entry_hash: hash,
            entry: entry.clone(),
        };
        self.appended_entries.insert(entry.id, known);

        if entry.kind == EntryKind::Configuration {
            let configuration = Configuration::decode(&entry.data).map_err(|error| Violation {
                invariant: "configuration-in-effect",
                detail: format!("entry {} of node {node}: {error}", entry.id),
            })?;
            self.pending_configurations.push((entry.id, configuration));
        }
        Ok(())
    }

    /// Records a vote, and checks that `node` has not voted for another candidate in `term`.
    pub(crate) fn record_vote(&mut self, node: NodeId, term: Term, candidate: NodeId) -> Check {
        let before = *self.votes.entry((node, term)).or_insert(candidate);
        ensure!(
            before == candidate,
            "vote-once",
            "node {node} votes for {before} and for {candidate} in term {term}"
        );
        Ok(())
    }

    /// Records that `node` is a candidate in `term`. Returns `true` if the previous term had a split vote, but only
    /// once for each such term.
    pub(crate) fn record_candidate(&mut self, node: NodeId, term: Term) -> bool {
        self.elections
            .entry(term)
            .or_default()
            .candidates
            .insert(node);
        match self.elections.get_mut(&Term(term.0 - 1)) {
            Some(election)
                if election.candidates.len() > 1
                    && !election.has_winner
                    && !election.is_split_vote_counted =>
            {
                election.is_split_vote_counted = true;
                true
            }
            _ => false,
        }
    }

    /// Records and checks the election of `node`. `log` does not yet contain an entry of `term`.
    pub(crate) fn record_election(&mut self, node: NodeId, term: Term, log: &ShadowLog) -> Check {
        if let Some(leader_log) = self.leader_logs.get(&term) {
            let other = leader_log.node;
            fail!(
                "election-safety",
                "nodes {other} and {node} lead term {term}"
            );
        }

        let granted = |id: NodeId| self.votes.get(&(id, term)) == Some(&node);
        let quorums = VoterSets::new(log.configuration());
        let voters: Vec<NodeId> = quorums.voters().ids().filter(|id| granted(*id)).collect();
        ensure!(
            quorums.is_quorum(NodeSet::from_ids(&voters)),
            "election-quorum",
            "node {node} leads term {term} by the votes of {voters:?} among {}",
            log.configuration()
        );

        let base = self
            .committed_entries
            .partition_point(|committed| committed.commit_term < term) as u64;
        let held = log.last_compacted().index.0 > base
            || log.id_at(LogIndex(base)) == self.committed_id_at(LogIndex(base));
        ensure!(
            held && log.last().index.0 >= base,
            "leader-completeness",
            "node {node} leads term {term} with a log that ends at {} and lacks committed entry {base}",
            log.last()
        );

        let ids = (base + 1..=log.last().index.0).map(|i| log.id_at(LogIndex(i)));
        let leader_log = LeaderLog {
            node,
            committed_prefix_end: base,
            entry_terms: ids.map(|id| id.map_or(Term(0), |id| id.term)).collect(),
            configuration_indexes: Vec::new(),
        };
        self.leader_logs.insert(term, leader_log);
        self.elections.entry(term).or_default().has_winner = true;
        Ok(())
    }

    /// Records an entry that the leader of `term` appends to its own log.
    pub(crate) fn record_leader_append(&mut self, term: Term, entry: &Entry) -> Check {
        let Some(leader_log) = self.leader_logs.get_mut(&term) else {
            return Ok(());
        };
        let next = leader_log.committed_prefix_end + leader_log.entry_terms.len() as u64 + 1;
        ensure!(
            entry.id == LogId::new(term, LogIndex(next)),
            "leader-append-only",
            "the leader of term {term} appends {} where entry {next} should be",
            entry.id
        );
        leader_log.entry_terms.push(term);
        if entry.kind == EntryKind::Configuration {
            leader_log.configuration_indexes.push(entry.id.index);
        }
        Ok(())
    }

    /// Checks that the leader of `term` has appended at most one configuration beyond its commit index.
    pub(crate) fn check_changes(&mut self, term: Term, commit: LogIndex) -> Check {
        let Some(leader_log) = self.leader_logs.get_mut(&term) else {
            return Ok(());
        };
        leader_log.configuration_indexes.retain(|at| *at > commit);
        ensure!(
            leader_log.configuration_indexes.len() <= 1,
            "one-change-at-a-time",
            "the leader of term {term} has uncommitted changes at {:?}",
            leader_log.configuration_indexes
        );
        Ok(())
    }

    /// The entry at `index` in the log of the leader of `term`.
    pub(crate) fn entry_of_leader(&self, term: Term, index: LogIndex) -> Option<LogId> {
        let leader_log = self.leader_logs.get(&term)?;
        if index.0 <= leader_log.committed_prefix_end {
            return self.committed_id_at(index);
        }
        let term = leader_log
            .entry_terms
            .get((index.0 - leader_log.committed_prefix_end - 1) as usize)?;
        Some(LogId::new(*term, index))
    }

    /// Records and checks that the leader of `term` commits up to `through` with a quorum of one of `configurations`.
    /// `holders` returns the nodes on which an entry is durable. Returns whether an entry of an earlier term was
    /// committed.
    pub(crate) fn record_leader_commit(
        &mut self,
        term: Term,
        through: LogIndex,
        configurations: &[VoterSets],
        holders: impl Fn(LogId) -> NodeSet,
    ) -> Result<bool, Violation> {
        let Some(last) = self.entry_of_leader(term, through) else {
            fail!(
                "commit-quorum",
                "the leader of term {term} commits {through}, which it does not have"
            );
        };
        let have = holders(last);
        ensure!(
            last.term == term && configurations.iter().any(|q| q.is_quorum(have)),
            "commit-quorum",
            "the leader of term {term} commits {last}, durable on {:?}, with {configurations:?}",
            have.ids().collect::<Vec<_>>()
        );

        let mut earlier = false;
        while self.commit_index() < through {
            let id = self
                .entry_of_leader(term, self.commit_index().next())
                .unwrap_or(LogId::ZERO);
            earlier |= id.term < term;
            self.append_committed_entry(id, term)?;
        }
        ensure!(
            self.is_committed(last),
            "committed-never-changes",
            "the leader of term {term} commits {last}, but {:?} is committed there",
            self.committed_id_at(through)
        );
        Ok(earlier)
    }

    fn append_committed_entry(&mut self, id: LogId, committed_in: Term) -> Check {
        let Some(known) = self.appended_entries.get(&id) else {
            fail!(
                "log-matching",
                "{id} is committed in term {committed_in}, but no node appended it"
            );
        };
        let last = self
            .committed_entries
            .last()
            .map_or(LogId::ZERO, |committed| committed.id);
        ensure!(
            known.previous_id == last,
            "committed-never-changes",
            "{id}, committed in term {committed_in}, follows {}, but {last} is committed there",
            known.previous_id
        );

        let entry_hash = known.entry_hash;
        let entry = known.entry.clone();
        self.apply_to_reference_machine(&entry, entry_hash)?;
        self.committed_entries.push(CommittedEntry {
            id,
            entry_hash,
            prefix_digest: self.reference_machine.digest,
            state_machine_hash: self.reference_machine.state_hash(),
            commit_term: committed_in,
        });
        if entry.kind == EntryKind::Configuration {
            self.commit_configuration(id)?;
        }
        Ok(())
    }

    fn apply_to_reference_machine(&mut self, entry: &Entry, hash: u64) -> Check {
        let Some(response) = self.reference_machine.apply(entry, hash) else {
            return Ok(());
        };
        let Some(command) = Command::decode(&entry.data) else {
            return Ok(());
        };
        if usize::from(command.session) >= crate::machine::SESSION_COUNT {
            return Ok(());
        }
        let key = (command.session, command.sequence);
        let first = self.command_results.get(&key).copied();
        ensure!(
            first.is_some() == response.is_duplicate && first.is_none_or(|v| v == response.value),
            "sessions-once",
            "{command:?} was answered {first:?}, and now {response:?}"
        );
        self.command_results.insert(key, response.value);
        Ok(())
    }

    /// Returns the result of the first execution of a command, if it is committed.
    pub(crate) fn first_result(&self, session: u8, sequence: u32) -> Option<u64> {
        self.command_results.get(&(session, sequence)).copied()
    }

    fn commit_configuration(&mut self, id: LogId) -> Check {
        let at = self
            .pending_configurations
            .iter()
            .position(|(other, _)| *other == id);
        let Some((_, new)) = at.map(|at| self.pending_configurations.swap_remove(at)) else {
            return Ok(());
        };

        let old = &self.configurations[self.configurations.len() - 1].1;
        // A configuration without voters has no quorums that could intersect.
        let intersects =
            old.voters.is_empty() || VoterSets::new(old).quorums_intersect(VoterSets::new(&new));
        ensure!(
            intersects,
            "quorums-meet",
            "entry {id} changes the configuration from {old} to {new}"
        );

        let before = old.highest_id();
        let after = new.highest_id();
        ensure!(
            after >= before,
            "ids-grow",
            "the highest id is {after} from entry {id} on, but was {before}"
        );

        self.pending_configurations
            .retain(|(other, _)| other.index > id.index);
        self.configurations.push((id.index, new));
        Ok(())
    }

    /// Checks that a snapshot ends at a committed entry and contains the configuration at that index.
    pub(crate) fn check_snapshot(&self, node: NodeId, snapshot: &SnapshotMeta) -> Check {
        ensure!(
            self.is_committed(snapshot.last),
            "snapshot-is-committed",
            "node {node} has a snapshot of {}, but {:?} is committed there",
            snapshot.last,
            self.committed_id_at(snapshot.last.index)
        );
        let expected = self.configuration_at(snapshot.last.index);
        ensure!(
            *expected == *snapshot.configuration,
            "snapshot-configuration",
            "node {node} has a snapshot of {} with {}, but {expected} was in effect there",
            snapshot.last,
            snapshot.configuration
        );
        Ok(())
    }

    /// Checks state machine safety (§5.4.3): the state equals the result of applying the committed sequence.
    pub(crate) fn check_machine(&self, node: NodeId, machine: &Machine) -> Check {
        let expected = match machine.applied_index {
            LogIndex::ZERO => Some(Machine::default().state_hash()),
            index => self
                .get(index)
                .map(|committed| committed.state_machine_hash),
        };
        ensure!(
            expected == Some(machine.state_hash()),
            "state-machine-safety",
            "node {node} has a different state at {}: expected digest {:?}, found {:x}",
            machine.applied_index,
            self.get(machine.applied_index)
                .map(|committed| committed.prefix_digest),
            machine.digest
        );
        Ok(())
    }
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
