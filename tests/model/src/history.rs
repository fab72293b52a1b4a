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
    majority,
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
    pub committed: Vec<Entry>,
    /// For each committed entry, the term in which it was first committed.
    pub committed_in: Vec<Term>,
    /// The pending reads, each with its node and the commit index when it started.
    pub reads: Vec<(ReadId, NodeId, LogIndex)>,
    /// The configuration before the first entry.
    pub initial: Arc<Configuration>,
}

impl Hash for History {
    /// Hashes every field except `initial`, which is the same in all states.
    fn hash<H: Hasher>(&self, state: &mut H) {
        (
            &self.leaders,
            &self.votes,
            &self.committed,
            &self.committed_in,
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
            committed: Vec::new(),
            committed_in: Vec::new(),
            reads: Vec::new(),
            initial: Arc::new(initial),
        }
    }

    /// Returns the highest committed index.
    #[must_use]
    pub fn last(&self) -> LogIndex {
        LogIndex(self.committed.len() as u64)
    }

    /// The committed entry at `index`.
    #[must_use]
    pub fn get(&self, index: LogIndex) -> Option<&Entry> {
        self.committed.get(index.0.checked_sub(1)? as usize)
    }

    /// The configuration as of the committed entry at `index`.
    fn configuration_at(&self, index: LogIndex) -> Configuration {
        let upto = self.committed.iter().take(index.0 as usize).rev();
        let mut configurations = upto.filter(|entry| entry.kind == EntryKind::Configuration);
        let last = configurations
            .next()
            .and_then(|e| Configuration::decode(&e.data).ok());
        last.unwrap_or_else(|| Configuration::clone(&self.initial))
    }

    /// Records the last step of `nodes[at]`, and checks all invariants.
    pub(crate) fn record(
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
        } else if before.view.role == Role::Leader && outcome.events.has(Event::SteppedDown) {
            // The leader may have stepped down because it committed a configuration without itself.
            self.record_commits(nodes, node, before.view.term, &mut events)?;
        }
        let (id, commit) = (node.id(), node.view.commit);
        ensure(commit <= self.last(), Invariant::CommittedIsDurable, || {
            format!(
                "node {id} considers {commit} committed, but no leader has committed beyond {}",
                self.last()
            )
        })?;
        for entry in &outcome.applied {
            ensure(
                self.get(entry.id.index) == Some(entry),
                Invariant::StateMachineSafety,
                || {
                    format!(
                        "node {id} applies {entry:?}, but the committed entry is {:?}",
                        self.get(entry.id.index)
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

    /// Records the vote or refusal in a message that was just sent.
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
        let (id, term) = (node.id(), node.view.term);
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
        while self.last() < view.commit {
            let next = self.last().next();
            let Some(entry) = view.log.get(next) else {
                let detail = format!(
                    "node {} considers {next} committed, but does not have it",
                    leader.id()
                );
                return Err(Invariant::CommittedIsDurable.violated(detail));
            };
            let has = |id: &NodeId| {
                let node = nodes.iter().find(|node| node.id() == *id);
                node.is_some_and(|node| node.disk.log.covers(entry))
            };
            let (c, id) = (&view.configuration, leader.id());
            let halves = majority(&c.voters, has) && majority(&c.voters_outgoing, has);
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
            history.committed.push(entry.clone());
            history.committed_in.push(term);
            for other in nodes.iter().filter(|node| node.view.role == Role::Leader) {
                self.check_leader_completeness(other)?;
            }
        }
        self.check_one_pending_change(leader)?;
        let same = |entry: &Entry| entry.id.index > view.commit || view.log.covers(entry);
        ensure(
            self.committed.iter().all(same),
            Invariant::StateMachineSafety,
            || {
                format!(
                    "node {} considers {:?} committed, but the committed entry is {:?}",
                    leader.id(),
                    view.log,
                    self.committed
                )
            },
        )
    }

    /// Checks that a leader has all entries that were committed in earlier terms.
    fn check_leader_completeness(&self, leader: &Node) -> Result<(), Violation> {
        let (id, term, log) = (leader.id(), leader.view.term, &leader.view.log);
        let older = self
            .committed
            .iter()
            .zip(&self.committed_in)
            .filter(|(_, detail)| **detail < term);
        let missing = older
            .map(|(entry, _)| entry)
            .find(|entry| !log.covers(entry));
        ensure(missing.is_none(), Invariant::LeaderCompleteness, || {
            format!("node {id} leads term {term} without {missing:?}, which is committed")
        })
    }

    /// Checks that a leader has at most one configuration beyond the highest commit index of any leader.
    fn check_one_pending_change(&self, leader: &Node) -> Result<(), Violation> {
        let behind = leader
            .view
            .log
            .entries
            .iter()
            .filter(|entry| entry.id.index > self.last());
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
        let before = self.configuration_at(self.last());
        events.add_if(next.is_joint(), Event::JointCommitted);
        events.add_if(before.is_joint() && !next.is_joint(), Event::JointLeft);
        let mut added = next.voters.iter().filter(|id| !before.voters.contains(*id));
        events.add_if(added.next().is_some(), Event::VoterAdded);
        let mut promoted = next.voters.iter().filter(|id| before.joining.contains(*id));
        events.add_if(promoted.next().is_some(), Event::LearnerPromoted);
    }

    fn check_snapshot(&self, id: NodeId, snapshot: &SnapshotMeta) -> Result<(), Violation> {
        let last = snapshot.last;
        let entry = self.get(last.index).map(|entry| entry.id);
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
        for (read, index) in &out.answered {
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
        for read in &out.failed {
            Arc::make_mut(self).reads.retain(|(id, ..)| id != read);
            events.add(Event::ReadFailed);
        }
        Ok(())
    }
}
