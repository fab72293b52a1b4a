//! Runs one step of a node's Raft core: passes the input, records the result, runs the checks and carries out the
//! effects.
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
use crate::sets::VoterSets;
use crate::simulation::World;
use crate::violation::Check;

/// The request that caused an input, so that the resulting `Effect::Appended` or `Effect::Rejected` can be attributed
/// to that request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    None,
    /// A client's write.
    Write {
        client_index: usize,
        attempt_id: u64,
    },
    /// A batch of commands without a client.
    Bulk,
    /// An operator's membership change.
    MembershipChange,
    LeaderTransfer,
}

/// The kinds of input that the checks distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputKind {
    Tick,
    PreVote {
        is_leader_transfer: bool,
    },
    PreVoteGranted,
    PreVoteRefused,
    /// An AppendEntries, heartbeat or commit index message with the given term.
    FromLeader(Term),
    AppendRefused,
    TimeoutNow,
    SnapshotReceived,
    MembershipChange,
    Persisted,
    SnapshotTaken,
    PeerGone,
    Campaign,
    Other,
}

/// A summary of an input, and of the node's state before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepInfo {
    pub(crate) kind: InputKind,
    pub(crate) before: CoreState,
    /// The leader that the node knew before the step.
    pub(crate) leader: Option<NodeId>,
    /// If the input is `Input::PeerGone`, the peer whose process has exited.
    pub(crate) exited_peer: Option<NodeId>,
    /// The term of the message, if the input is a message.
    pub(crate) message_term: Option<Term>,
    /// Whether the core reported that it was waiting for its disk.
    pub(crate) awaits_disk: bool,
    /// The voters before the step, if this node was the leader.
    pub(crate) voters_before: Option<VoterSets>,
    pub(crate) origin: Origin,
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

fn classify_input(input: &Input) -> InputKind {
    match input {
        Input::Tick => InputKind::Tick,
        Input::Received(envelope) => match &envelope.message {
            Message::Open(OpenMessage::PreVote(m)) => InputKind::PreVote {
                is_leader_transfer: m.transfer,
            },
            Message::Open(OpenMessage::PreVoteResponse(PreVoteResponse { granted, .. })) => {
                if *granted {
                    InputKind::PreVoteGranted
                } else {
                    InputKind::PreVoteRefused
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
        Input::ChangeMembership(_) => InputKind::MembershipChange,
        Input::Persisted { .. } => InputKind::Persisted,
        Input::SnapshotTaken(_) => InputKind::SnapshotTaken,
        Input::PeerGone(_) => InputKind::PeerGone,
        Input::Campaign => InputKind::Campaign,
        _ => InputKind::Other,
    }
}

impl World {
    /// Passes `input` to a running node's core, checks the invariants and carries out the effects.
    pub(crate) fn step(&mut self, n: usize, input: Input, origin: Origin) -> Check {
        let node = &mut self.nodes[n];
        let id = node.id;
        let Some(process) = &mut node.process else {
            return Ok(());
        };

        self.step_count += 1;
        let leads = process.last_state.role == Role::Leader;
        let info = StepInfo {
            kind: classify_input(&input),
            before: process.last_state,
            leader: process.raft.leader(),
            exited_peer: match &input {
                Input::PeerGone(peer) => Some(*peer),
                _ => None,
            },
            message_term: match &input {
                Input::Received(envelope) => Some(envelope.message.term()),
                Input::SnapshotReceived { message, .. } => Some(message.term),
                _ => None,
            },
            awaits_disk: process.raft.awaits_disk(),
            voters_before: leads.then(|| VoterSets::new(process.raft.configuration())),
            origin,
        };

        self.run_digest = crate::digest::hash_input(self.run_digest, self.now, n, &input);
        if self.prints_trace {
            println!(
                "{:9.3}  n{id} <- {}",
                self.now as f64 / crate::params::TICK as f64,
                crate::text::format_input(&input)
            );
        }

        let effects = process.raft.step(input);
        self.run_digest = crate::digest::hash_effects(self.run_digest, &effects);
        if self.prints_trace {
            for line in effects.iter().flat_map(crate::text::format_effect) {
                println!("           |  {line}");
            }
        }

        self.record_step(n, &info, &effects)?;
        self.check_node(n, &info, &effects)?;
        self.count_step_events(n, &info, &effects);

        let process = self.nodes[n].process.as_mut().unwrap();
        process.last_state = CoreState::from_raft(&process.raft);
        self.execute_effects(n, &info, effects)
    }

    fn execute_effects(&mut self, n: usize, info: &StepInfo, effects: Vec<Effect>) -> Check {
        let several = effects.len() > 1;
        let dies = several
            && self.in_fault_phase
            && self.random.per_100k(self.params.mid_step_crashes_per_100k);
        let last = if dies {
            self.random.below(effects.len() as u64 - 1) as usize + 1
        } else {
            effects.len()
        };

        for effect in effects.into_iter().take(last) {
            self.execute_effect(n, info, effect)?;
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
    fn count_step_events(&mut self, n: usize, info: &StepInfo, effects: &[Effect]) {
        let process = self.nodes[n].process.as_ref().unwrap();
        let role = process.raft.role();
        let ticks = process.ticks;
        let leader_gone_tick = process.leader_exit_tick;
        let term = process.raft.term();
        let leader = process.raft.leader();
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
            InputKind::PeerGone if info.leader.is_some() && leader.is_none() => {
                self.nodes[n].process.as_mut().unwrap().leader_exit_tick = Some(ticks);
            }
            InputKind::Campaign if role != old_role || term != old_term => {
                self.count(Event::OperatorCampaign);
            }
            _ => {}
        }

        let stands = matches!(role, Role::PreCandidate | Role::Candidate);
        let stood = matches!(old_role, Role::PreCandidate | Role::Candidate);
        let soon = leader_gone_tick.is_some_and(|at| ticks <= at + 4);
        if stands && !stood && (soon || info.kind == InputKind::PeerGone) {
            self.nodes[n].process.as_mut().unwrap().leader_exit_tick = None;
            self.count(Event::EarlyCampaign);
        }

        let taken = |effect: &Effect| matches!(effect, Effect::Persist(p) if p.snapshot.is_some());
        if matches!(
            info.kind,
            InputKind::SnapshotTaken | InputKind::SnapshotReceived
        ) {
            if !effects.iter().any(taken) {
                self.count(Event::SnapshotDeclined);
            } else if info.kind == InputKind::SnapshotTaken {
                self.count(Event::SnapshotTaken);
            }
        }
    }
}
