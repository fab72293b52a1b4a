//! One step of one core: passes the input, records the result, runs the checks and carries out the effects.
//!
//! The order matters. First, all changes to the node's own view of its state are recorded at once, because the core
//! already assumes them. Then the checks run. Only then are the effects carried out one by one, and the node may die
//! between any two.

use raft_core::{
    AppendOutcome, DurableMessage, Effect, Input, Message, NodeId, OpenMessage, PreVoteResponse,
    Role, Term,
};

use crate::events::Event;
use crate::node::CoreState;
use crate::sets::Quorums;
use crate::violation::Check;
use crate::world::World;

/// The request that caused an input, so that `Appended` and `Rejected` can be attributed to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    None,
    /// A client's write.
    Write {
        client: usize,
        attempt: u64,
    },
    /// A batch of commands without a client.
    Bulk,
    /// An operator's membership change.
    Change,
    Transfer,
}

/// The kinds of input that the checks distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputKind {
    Tick,
    PreVote {
        transfer: bool,
    },
    PreVoteGranted,
    PreVoteRefused,
    /// An AppendEntries, heartbeat or commit index message with the given term.
    FromLeader(Term),
    AppendRefused,
    TimeoutNow,
    SnapshotReceived,
    Change,
    Persisted,
    SnapshotTaken,
    Gone,
    Campaign,
    Other,
}

/// A summary of an input, and of the node's state before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepInfo {
    pub(crate) kind: InputKind,
    pub(crate) before: CoreState,
    /// The leader that the node knew.
    pub(crate) leader: Option<NodeId>,
    /// The peer whose process the input reports as gone.
    pub(crate) gone_peer: Option<NodeId>,
    /// The term of the message, if the input is a message.
    pub(crate) message_term: Option<Term>,
    /// Whether the core reported that it was waiting for its disk.
    pub(crate) awaits_disk: bool,
    /// The voters before the step, if this node was the leader.
    pub(crate) quorums: Option<Quorums>,
    pub(crate) context: Origin,
}

impl StepInfo {
    /// Whether the input is a message that only a leader sends.
    pub(crate) fn is_from_leader(&self) -> bool {
        matches!(
            self.kind,
            InputKind::FromLeader(_) | InputKind::TimeoutNow | InputKind::SnapshotReceived
        )
    }
}

fn kind(input: &Input) -> InputKind {
    match input {
        Input::Tick => InputKind::Tick,
        Input::Received(envelope) => match &envelope.message {
            Message::Open(OpenMessage::PreVote(m)) => InputKind::PreVote {
                transfer: m.transfer,
            },
            Message::Open(OpenMessage::PreVoteResponse(PreVoteResponse { granted, .. })) => {
                match granted {
                    true => InputKind::PreVoteGranted,
                    false => InputKind::PreVoteRefused,
                }
            }
            Message::Open(OpenMessage::AppendEntries(m)) => InputKind::FromLeader(m.term),
            Message::Open(OpenMessage::Heartbeat(m)) => InputKind::FromLeader(m.term),
            Message::Open(OpenMessage::CommitAdvanced(m)) => InputKind::FromLeader(m.term),
            Message::Open(OpenMessage::TimeoutNow(_)) => InputKind::TimeoutNow,
            Message::Durable(DurableMessage::AppendResponse(m)) => match m.outcome {
                AppendOutcome::Rejected { .. } => InputKind::AppendRefused,
                AppendOutcome::Accepted { .. } => InputKind::Other,
            },
            _ => InputKind::Other,
        },
        Input::SnapshotReceived { .. } => InputKind::SnapshotReceived,
        Input::ChangeMembership(_) => InputKind::Change,
        Input::Persisted { .. } => InputKind::Persisted,
        Input::SnapshotTaken(_) => InputKind::SnapshotTaken,
        Input::PeerGone(_) => InputKind::Gone,
        Input::Campaign => InputKind::Campaign,
        _ => InputKind::Other,
    }
}

impl World {
    /// Passes `input` to a running node's core, checks the invariants and carries out the effects.
    pub(crate) fn step(&mut self, n: usize, input: Input, context: Origin) -> Check {
        let node = &mut self.nodes[n];
        let (id, Some(process)) = (node.id, node.process.as_mut()) else {
            return Ok(());
        };
        self.steps += 1;
        let leads = process.last_state.role == Role::Leader;
        let info = StepInfo {
            kind: kind(&input),
            before: process.last_state,
            leader: process.raft.leader(),
            gone_peer: match &input {
                Input::PeerGone(peer) => Some(*peer),
                _ => None,
            },
            message_term: match &input {
                Input::Received(envelope) => Some(envelope.message.term()),
                Input::SnapshotReceived { message, .. } => Some(message.term),
                _ => None,
            },
            awaits_disk: process.raft.awaits_disk(),
            quorums: leads.then(|| Quorums::of(process.raft.configuration())),
            context,
        };
        self.digest = crate::digest::input(self.digest, self.now, n, &input);
        if self.trace {
            println!(
                "{:9.3}  n{id} <- {}",
                self.now as f64 / crate::params::TICK as f64,
                crate::text::input(&input)
            );
        }
        let effects = process.raft.step(input);
        self.digest = crate::digest::effects(self.digest, &effects);
        if self.trace {
            for line in effects.iter().flat_map(crate::text::effect) {
                println!("           |  {line}");
            }
        }
        self.record_step(n, &info, &effects)?;
        self.check_node(n, &info, &effects)?;
        self.count_events(n, &info, &effects);
        let process = self.nodes[n].process.as_mut().unwrap();
        process.last_state = CoreState::of(&process.raft);
        self.carry_out_all(n, &info, effects)
    }

    fn carry_out_all(&mut self, n: usize, info: &StepInfo, effects: Vec<Effect>) -> Check {
        let several = effects.len() > 1;
        let dies = several
            && self.in_fault_phase
            && self.random.per_100k(self.params.crash_between_effects);
        let last = match dies {
            true => self.random.below(effects.len() as u64 - 1) as usize + 1,
            false => effects.len(),
        };
        for effect in effects.into_iter().take(last) {
            self.carry_out(n, info, effect)?;
            if !self.nodes[n].is_up() {
                return Ok(());
            }
        }
        if dies && self.may_crash(n) {
            self.count(Event::CrashBetweenEffects);
            self.crash(n)?;
        }
        Ok(())
    }

    /// Counts the events that this step caused.
    fn count_events(&mut self, n: usize, info: &StepInfo, effects: &[Effect]) {
        let process = self.nodes[n].process.as_ref().unwrap();
        let (role, ticks, leader_gone_tick) =
            (process.raft.role(), process.ticks, process.leader_gone_tick);
        let (term, leader) = (process.raft.term(), process.raft.leader());
        let CoreState {
            role: old_role,
            term: old_term,
            ..
        } = info.before;
        let of_own_term = info.message_term == Some(old_term);
        if info.message_term.is_some_and(|message| message < old_term) {
            self.counts.add(Event::OldTermMessage);
        }
        match info.kind {
            InputKind::PreVoteRefused => self.counts.add(Event::PreVoteRefused),
            InputKind::AppendRefused if of_own_term => self.counts.add(Event::AppendRefused),
            InputKind::FromLeader(_) if of_own_term && old_role == Role::Candidate => {
                self.count(Event::CandidateSawLeader);
            }
            InputKind::Gone if info.leader.is_some() && leader.is_none() => {
                self.nodes[n].process.as_mut().unwrap().leader_gone_tick = Some(ticks);
            }
            InputKind::Campaign if role != old_role || term != old_term => {
                self.count(Event::OperatorCampaign);
            }
            _ => {}
        }
        let stands = matches!(role, Role::PreCandidate | Role::Candidate);
        let stood = matches!(old_role, Role::PreCandidate | Role::Candidate);
        let soon = leader_gone_tick.is_some_and(|at| ticks <= at + 4);
        if stands && !stood && (soon || info.kind == InputKind::Gone) {
            self.nodes[n].process.as_mut().unwrap().leader_gone_tick = None;
            self.count(Event::EarlyCampaign);
        }
        let taken = |effect: &Effect| matches!(effect, Effect::Persist(p) if p.snapshot.is_some());
        if matches!(
            info.kind,
            InputKind::SnapshotTaken | InputKind::SnapshotReceived
        ) {
            match effects.iter().any(taken) {
                false => self.count(Event::SnapshotDeclined),
                true if info.kind == InputKind::SnapshotTaken => self.count(Event::SnapshotTaken),
                true => {}
            }
        }
    }
}
