//! The history that the invariants refer to, and the invariants that involve more than one node.
//!
//! No node knows this history. It is part of the model's state because the same node states can violate an invariant
//! after one history but not after another.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use raft_core::{
    AppendOutcome, DurableMessage, Entry, EntryKind, Envelope, LogIndex, Message, NodeId, ReadId,
    Role, SnapshotMeta, Term, membership::Configuration,
};

use crate::compare::{
    check_log_matching, check_match_indexes, check_message_is_durable, has_uncommitted_older_entry,
    holds_for_majority,
};
use crate::invariant::{Event, Events, Invariant, Violation, ensure};
use crate::node::{Node, Outcome};
use crate::packet::{Packet, PacketBody};

/// The elections, votes, commits and reads that led to a state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The leader of each term, sorted by term.
    pub leaders: Vec<(Term, NodeId)>,
    /// The votes that were sent, as sorted tuples of voter, term and candidate.
    pub votes: Vec<(NodeId, Term, NodeId)>,
    /// The entries that any leader has committed.
    pub committed_entries: Vec<Entry>,
    /// For each committed entry, the term in which it was first committed.
    pub commit_terms: Vec<Term>,
    /// The pending reads, each with its node and the commit index when it started.
    pub reads: Vec<(ReadId, NodeId, LogIndex)>,
    /// The cluster configuration that applies before the first log entry.
    pub initial_configuration: Arc<Configuration>,
}

impl Hash for History {
    /// Hashes every field except `initial_configuration`, which is the same in all states.
    fn hash<H: Hasher>(&self, state: &mut H) {
        (
            &self.leaders,
            &self.votes,
            &self.committed_entries,
            &self.commit_terms,
            &self.reads,
        )
            .hash(state);
    }
}

impl History {
    /// Creates an empty history.
    #[must_use]
    pub fn new(initial: Configuration) -> Self {
        Self {
            leaders: Vec::new(),
            votes: Vec::new(),
            committed_entries: Vec::new(),
            commit_terms: Vec::new(),
            reads: Vec::new(),
            initial_configuration: Arc::new(initial),
        }
    }

    /// Returns the highest committed index.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.committed_entries.len() as u64)
    }

    /// The committed entry at `index`.
    #[must_use]
    pub fn committed_entry(&self, index: LogIndex) -> Option<&Entry> {
        self.committed_entries.get(index.0.checked_sub(1)? as usize)
    }

    /// The configuration as of the committed entry at `index`.
    fn configuration_at(&self, index: LogIndex) -> Configuration {
        let upto = self.committed_entries.iter().take(index.0 as usize).rev();
        let mut configurations = upto.filter(|entry| entry.kind == EntryKind::Configuration);
        let last = configurations
            .next()
            .and_then(|e| Configuration::decode(&e.data).ok());
        last.unwrap_or_else(|| Configuration::clone(&self.initial_configuration))
    }

    /// Records the last step of `nodes[at]`, and checks all invariants.
    pub(crate) fn record_step(
        self: &mut Arc<Self>,
        before: &Node,
        nodes: &[Arc<Node>],
        at: usize,
        outcome: &Outcome,
        skips_durability_check: bool,
    ) -> Result<Events, Violation> {
        let mut events = outcome.events;
        let node = &nodes[at];
        for packet in &outcome.packets {
            let honest = check_message_is_durable(nodes, node, packet);
            honest.or_else(|violation| {
                if skips_durability_check {
                    Ok(())
                } else {
                    Err(violation)
                }
            })?;
            self.record_message(packet, &mut events)?;
        }

        if node.view.role == Role::Leader {
            self.record_leader(node, &mut events)?;
            self.record_commits(nodes, node, node.view.term, &mut events)?;
        } else if before.view.role == Role::Leader && outcome.events.contains(Event::SteppedDown) {
            // The leader may have stepped down because it committed a configuration without itself.
            self.record_commits(nodes, node, before.view.term, &mut events)?;
        }

        let id = node.id();
        let commit = node.view.commit;
        ensure(
            commit <= self.last_index(),
            Invariant::CommittedIsDurable,
            || {
                format!(
                    "node {id} considers {commit} committed, but no leader has committed beyond {}",
                    self.last_index()
                )
            },
        )?;

        for entry in &outcome.applied_entries {
            ensure(
                self.committed_entry(entry.id.index) == Some(entry),
                Invariant::StateMachineSafety,
                || {
                    format!(
                        "node {id} applies {entry:?}, but the committed entry is {:?}",
                        self.committed_entry(entry.id.index)
                    )
                },
            )?;
        }
        for snapshot in &outcome.snapshots {
            self.check_snapshot(id, snapshot)?;
        }

        self.record_reads(node, outcome, &mut events)?;
        check_log_matching(nodes, at)?;
        check_match_indexes(nodes)?;
        events.add_if(
            has_uncommitted_older_entry(nodes, node),
            Event::OlderTermUncommitted,
        );
        Ok(events)
    }

    /// Records the vote that a newly sent message grants or refuses.
    fn record_message(
        self: &mut Arc<Self>,
        packet: &Packet,
        events: &mut Events,
    ) -> Result<(), Violation> {
        let PacketBody::Message(Envelope {
            from,
            to,
            message: Message::Durable(message),
        }) = packet.body()
        else {
            return Ok(());
        };

        match message {
            DurableMessage::RequestVote(m) => {
                let rivals = self.votes.iter().any(|(voter, term, candidate)| {
                    voter == candidate && voter != from && *term == m.term
                });
                events.add_if(rivals, Event::SplitVote);
                self.record_vote(*from, m.term, *from)
            }
            DurableMessage::VoteResponse(m) if m.granted => self.record_vote(*from, m.term, *to),
            DurableMessage::VoteResponse(_) => {
                events.add(Event::VoteRefused);
                Ok(())
            }
            DurableMessage::AppendResponse(m) => {
                let refused = matches!(m.outcome, AppendOutcome::Rejected { .. });
                events.add_if(refused, Event::AppendRefused);
                Ok(())
            }
        }
    }

    fn record_vote(
        self: &mut Arc<Self>,
        voter: NodeId,
        term: Term,
        candidate: NodeId,
    ) -> Result<(), Violation> {
        match self
            .votes
            .binary_search_by_key(&(voter, term), |(v, t, _)| (*v, *t))
        {
            Ok(at) => ensure(self.votes[at].2 == candidate, Invariant::OneVote, || {
                let first = self.votes[at].2;
                format!("node {voter} votes in term {term} for {first}, and then for {candidate}")
            }),
            Err(at) => {
                Arc::make_mut(self)
                    .votes
                    .insert(at, (voter, term, candidate));
                Ok(())
            }
        }
    }

    fn record_leader(
        self: &mut Arc<Self>,
        node: &Node,
        events: &mut Events,
    ) -> Result<(), Violation> {
        let id = node.id();
        let term = node.view.term;
        match self.leaders.binary_search_by_key(&term, |(term, _)| *term) {
            Ok(at) => {
                let other = self.leaders[at].1;
                return ensure(other == id, Invariant::ElectionSafety, || {
                    format!("nodes {other} and {id} both lead term {term}")
                });
            }
            Err(at) => Arc::make_mut(self).leaders.insert(at, (term, id)),
        }
        events.add_if(self.leaders.len() == 2, Event::ElectedAgain);
        events.add_if(self.leaders.len() == 3, Event::ElectedThrice);
        events.add_if(node.view.configuration.is_joint(), Event::JointElected);
        self.check_leader_completeness(node)
    }

    /// Records and checks the entries that `leader` has newly committed, if any.
    fn record_commits(
        self: &mut Arc<Self>,
        nodes: &[Arc<Node>],
        leader: &Node,
        term: Term,
        events: &mut Events,
    ) -> Result<(), Violation> {
        let view = &leader.view;
        while self.last_index() < view.commit {
            let next = self.last_index().next();
            let Some(entry) = view.log.get(next) else {
                let detail = format!(
                    "node {} considers {next} committed, but does not have it",
                    leader.id()
                );
                return Err(Invariant::CommittedIsDurable.to_violation(detail));
            };

            let has = |id: &NodeId| {
                let node = nodes.iter().find(|node| node.id() == *id);
                node.is_some_and(|node| node.disk.log.covers(entry))
            };
            let c = &view.configuration;
            let id = leader.id();
            let halves =
                holds_for_majority(&c.voters, has) && holds_for_majority(&c.voters_outgoing, has);
            ensure(halves, Invariant::CommittedIsDurable, || {
                format!(
                    "node {id} considers {} committed, but no majority of {c} has it",
                    entry.id
                )
            })?;

            events.add(Event::Committed);
            events.add_if(entry.id.term < term, Event::OlderTermCommitted);
            self.record_configuration_events(entry, events);

            let history = Arc::make_mut(self);
            history.committed_entries.push(entry.clone());
            history.commit_terms.push(term);
            for other in nodes.iter().filter(|node| node.view.role == Role::Leader) {
                self.check_leader_completeness(other)?;
            }
        }

        self.check_one_pending_change(leader)?;
        let same = |entry: &Entry| entry.id.index > view.commit || view.log.covers(entry);
        ensure(
            self.committed_entries.iter().all(same),
            Invariant::StateMachineSafety,
            || {
                format!(
                    "node {} considers {:?} committed, but the committed entry is {:?}",
                    leader.id(),
                    view.log,
                    self.committed_entries
                )
            },
        )
    }

    /// Checks that a leader has all entries that were committed in earlier terms.
    fn check_leader_completeness(&self, leader: &Node) -> Result<(), Violation> {
        let id = leader.id();
        let term = leader.view.term;
        let log = &leader.view.log;
        let older = self
            .committed_entries
            .iter()
            .zip(&self.commit_terms)
            .filter(|(_, detail)| **detail < term);
        let missing = older
            .map(|(entry, _)| entry)
            .find(|entry| !log.covers(entry));
        ensure(missing.is_none(), Invariant::LeaderCompleteness, || {
            format!("node {id} leads term {term} without {missing:?}, which is committed")
        })
    }

    /// Checks that a leader's log has at most one configuration entry beyond the highest commit index of any leader.
    fn check_one_pending_change(&self, leader: &Node) -> Result<(), Violation> {
        let behind = leader
            .view
            .log
            .entries
            .iter()
            .filter(|entry| entry.id.index > self.last_index());
        let open = behind
            .filter(|entry| entry.kind == EntryKind::Configuration)
            .count();
        ensure(open <= 1, Invariant::OneChange, || {
            let id = leader.id();
            format!("the log of leader {id} has {open} configurations that are not committed")
        })
    }

    fn record_configuration_events(&self, entry: &Entry, events: &mut Events) {
        if entry.kind != EntryKind::Configuration {
            return;
        }
        let Ok(next) = Configuration::decode(&entry.data) else {
            return;
        };
        let before = self.configuration_at(self.last_index());
        events.add_if(next.is_joint(), Event::JointCommitted);
        events.add_if(before.is_joint() && !next.is_joint(), Event::JointLeft);
        let mut added = next.voters.iter().filter(|id| !before.voters.contains(*id));
        events.add_if(added.next().is_some(), Event::VoterAdded);
        let mut promoted = next.voters.iter().filter(|id| before.joining.contains(*id));
        events.add_if(promoted.next().is_some(), Event::LearnerPromoted);
    }

    fn check_snapshot(&self, id: NodeId, snapshot: &SnapshotMeta) -> Result<(), Violation> {
        let last = snapshot.last;
        let entry = self.committed_entry(last.index).map(|entry| entry.id);
        ensure(entry == Some(last), Invariant::SnapshotIsCommitted, || {
            format!(
                "the snapshot of node {id} ends at {last}, but the committed entry is {entry:?}"
            )
        })?;
        let configuration = self.configuration_at(last.index);
        ensure(
            Configuration::clone(&snapshot.configuration) == configuration,
            Invariant::SnapshotIsCommitted,
            || {
                let has = &snapshot.configuration;
                format!(
                    "the snapshot of node {id} through {last} has {has}, \
                     but the configuration at that index is {configuration}"
                )
            },
        )
    }

    fn record_reads(
        self: &mut Arc<Self>,
        node: &Node,
        out: &Outcome,
        events: &mut Events,
    ) -> Result<(), Violation> {
        for (read, index) in &out.answered_reads {
            let Some(at) = self.reads.iter().position(|(id, ..)| id == read) else {
                continue;
            };
            let (_, asked, floor) = Arc::make_mut(self).reads.remove(at);
            ensure(*index >= floor, Invariant::ReadsLinearizable, || {
                format!(
                    "node {asked} answers a read at {index}, but {floor} was committed when the read arrived"
                )
            })?;

            let leads = node.view.role == Role::Leader;
            events.add(if leads {
                Event::ReadByLeader
            } else {
                Event::ReadByFollower
            });
            let first = self.leaders.first().map(|(term, _)| *term);
            events.add_if(
                first.is_some_and(|first| node.view.term > first),
                Event::ReadInLaterTerm,
            );
        }

        for read in &out.failed_reads {
            Arc::make_mut(self).reads.retain(|(id, ..)| id != read);
            events.add(Event::ReadFailed);
        }
        Ok(())
    }
}
