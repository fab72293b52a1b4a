//! A single node with the id 1, whose inputs and peers are controlled by a test.

use bytes::Bytes;
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, Config, DurableMessage, Effect, Entry, EntryKind,
    Envelope, HardState, Heartbeat, Input, LogId, LogIndex, Message, NodeId, OpenMessage,
    PreVoteResponse, Raft, RequestVote, Role, Round, Term, Violation, VoteResponse, WriteId,
};

use super::disk::Disk;

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

pub(crate) fn entry(term: u64, index: u64) -> Entry {
    Entry::new(
        Term(term),
        LogIndex(index),
        EntryKind::Command,
        Bytes::from(format!("{index}@{term}")),
    )
}

pub(crate) fn config(voters: u64) -> Config {
    let mut config = Config::new(NodeId(1), (1..=voters).map(NodeId));
    config.heartbeat_ticks = 2;
    config.election_timeout_ticks_min = 10;
    config.election_timeout_ticks_max = 20;
    config
}

/// Returns a disk whose log has one entry for each term in `terms`.
pub(crate) fn disk(term: u64, vote: Option<u64>, terms: &[u64]) -> Disk {
    let mut disk = Disk::default();
    disk.hard_state = HardState {
        term: Term(term),
        voted_for: vote.map(NodeId),
    };
    disk.log = terms.iter().zip(1..).map(|(t, i)| entry(*t, i)).collect();
    disk
}

/// Node 1, and the last write that it started.
pub(crate) struct Node {
    pub(crate) raft: Raft,
    pub(crate) last_write: WriteId,
}

impl Node {
    pub(crate) fn with_config(config: Config, disk: &Disk) -> Self {
        Self {
            raft: Raft::new(config, disk.recover(usize::MAX)).unwrap(),
            last_write: WriteId(0),
        }
    }

    /// Creates node 1 of a three-node cluster. It is in `term`, and its log has one entry for each term in `terms`.
    pub(crate) fn new(term: u64, vote: Option<u64>, terms: &[u64]) -> Self {
        Self::with_config(config(3), &disk(term, vote, terms))
    }

    /// Creates a node that has won the election for `term + 1`. Its writes as the leader are not durable yet.
    pub(crate) fn leader(config: Config, term: u64, terms: &[u64]) -> Self {
        let voters = config.initial.voters.len() as u64;
        let mut node = Self::with_config(config, &disk(term, None, terms));
        let term = Term(term + 1);
        node.step(Input::Campaign);
        for peer in 2..=voters {
            node.receive_open(
                peer,
                OpenMessage::PreVoteResponse(PreVoteResponse {
                    term,
                    granted: true,
                }),
            );
        }
        node.confirm_writes();
        for peer in 2..=voters {
            node.receive_durable(
                peer,
                DurableMessage::VoteResponse(VoteResponse {
                    term,
                    granted: true,
                }),
            );
        }
        assert_eq!(node.raft.role(), Role::Leader);
        node
    }

    pub(crate) fn step(&mut self, input: Input) -> Vec<Effect> {
        let effects = self.raft.step(input);
        for effect in &effects {
            match effect {
                Effect::Persist(persist) => self.last_write = persist.write,
                Effect::Halt(Violation::Invariant(broken)) => panic!("{broken}"),
                _ => {}
            }
        }
        effects
    }

    pub(crate) fn receive(&mut self, from: u64, message: impl Into<Message>) -> Vec<Effect> {
        let from = NodeId(from);
        let to = NodeId(1);
        let message = message.into();
        self.step(Input::Received(Envelope { from, to, message }))
    }

    pub(crate) fn receive_open(&mut self, from: u64, message: OpenMessage) -> Vec<Effect> {
        self.receive(from, message)
    }

    pub(crate) fn receive_durable(&mut self, from: u64, message: DurableMessage) -> Vec<Effect> {
        self.receive(from, message)
    }

    pub(crate) fn confirm_writes(&mut self) -> Vec<Effect> {
        let through = self.last_write;
        self.step(Input::Persisted { through })
    }

    pub(crate) fn receive_append(
        &mut self,
        from: u64,
        term: u64,
        prev: LogId,
        entries: &[Entry],
        commit: u64,
    ) -> Vec<Effect> {
        let message = AppendEntries {
            term: Term(term),
            prev,
            entries: entries.into(),
            commit: LogIndex(commit),
        };
        self.receive_open(from, OpenMessage::AppendEntries(message))
    }

    pub(crate) fn acknowledge(&mut self, from: u64, matched: u64) -> Vec<Effect> {
        let outcome = AppendOutcome::Accepted {
            matched: LogIndex(matched),
        };
        self.receive_append_response(from, outcome)
    }

    pub(crate) fn receive_rejection(&mut self, from: u64, prev: u64, hint: LogId) -> Vec<Effect> {
        let prev = LogIndex(prev);
        self.receive_append_response(from, AppendOutcome::Rejected { prev, hint })
    }

    pub(crate) fn receive_append_response(
        &mut self,
        from: u64,
        outcome: AppendOutcome,
    ) -> Vec<Effect> {
        let term = self.raft.term();
        let response = AppendResponse { term, outcome };
        self.receive_durable(from, DurableMessage::AppendResponse(response))
    }

    pub(crate) fn commit_index(&self) -> u64 {
        self.raft.status().commit.0
    }
}

pub(crate) fn messages_awaiting_disk(effects: &[Effect]) -> Vec<DurableMessage> {
    let persists = effects.iter().filter_map(|effect| match effect {
        Effect::Persist(persist) => Some(persist.then.peek()),
        _ => None,
    });
    persists.flatten().map(|(_, m)| m.clone()).collect()
}

pub(crate) fn sent_messages(effects: &[Effect]) -> Vec<OpenMessage> {
    let sends = effects.iter().filter_map(|effect| match effect {
        Effect::Send { message, .. } => Some(message.clone()),
        _ => None,
    });
    sends.collect()
}

pub(crate) fn append_outcome(effects: &[Effect]) -> AppendOutcome {
    match &messages_awaiting_disk(effects)[..] {
        [DurableMessage::AppendResponse(m)] => m.outcome.clone(),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn vote_granted(effects: &[Effect]) -> Option<bool> {
    match &messages_awaiting_disk(effects)[..] {
        [DurableMessage::VoteResponse(m)] => Some(m.granted),
        [] => None,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn request_vote(term: u64, last: LogId) -> DurableMessage {
    let term = Term(term);
    DurableMessage::RequestVote(RequestVote {
        term,
        last,
        transfer: false,
    })
}

pub(crate) fn heartbeat(term: u64, commit: u64) -> OpenMessage {
    let term = Term(term);
    let commit = LogIndex(commit);
    let round = Round(1);
    OpenMessage::Heartbeat(Heartbeat {
        term,
        commit,
        round,
    })
}
