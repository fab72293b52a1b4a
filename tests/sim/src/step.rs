//! One step of one core: passes the input, records the result, runs the checks and carries out the effects.
//!
//! The order matters. First, all changes to the node's own view of its state are recorded at once, because the core
//! already assumes them. Then the checks run. Only then are the effects carried out one by one, and the node may die
//! between any two.

use raft_core::{
    AppendOutcome, DurableMessage, Effect, Input, Message, NodeId, OpenMessage, PreVoteResponse,
    Role, Term,
};

use crate::broken::Check;
use crate::events::Event;
use crate::node::Seen;
use crate::sets::Quorums;
use crate::world::World;

/// The request that caused an input, so that `Appended` and `Rejected` can be attributed to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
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
pub(crate) enum Kind {
    Tick,
    PreVote {
        transfer: bool,
    },
    PreVoteGranted,
    PreVoteRefused,
    /// AppendEntries, a heartbeat or a commit index of this term.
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
pub(crate) struct About {
    pub(crate) kind: Kind,
    pub(crate) before: Seen,
    /// The leader that the node knew.
    pub(crate) leader: Option<NodeId>,
    /// The peer whose process the input reports as gone.
    pub(crate) gone: Option<NodeId>,
    /// The term of the message, if the input is a message.
    pub(crate) message_term: Option<Term>,
    /// Whether the core reported that it was waiting for its disk.
    pub(crate) awaits_disk: bool,
    /// The voters before the step, if this node was the leader.
    pub(crate) quorums: Option<Quorums>,
    pub(crate) context: Context,
}

impl About {
    /// Whether the input is a message that only a leader sends.
    pub(crate) fn is_from_leader(&self) -> bool {
        matches!(
            self.kind,
            Kind::FromLeader(_) | Kind::TimeoutNow | Kind::SnapshotReceived
        )
    }
}

fn kind(input: &Input) -> Kind {
    match input {
        Input::Tick => Kind::Tick,
        Input::Received(envelope) => match &envelope.message {
            Message::Open(OpenMessage::PreVote(m)) => Kind::PreVote {
                transfer: m.transfer,
            },
            Message::Open(OpenMessage::PreVoteResponse(PreVoteResponse { granted, .. })) => {
                match granted {
                    true => Kind::PreVoteGranted,
                    false => Kind::PreVoteRefused,
                }
            }
            Message::Open(OpenMessage::AppendEntries(m)) => Kind::FromLeader(m.term),
            Message::Open(OpenMessage::Heartbeat(m)) => Kind::FromLeader(m.term),
            Message::Open(OpenMessage::CommitAdvanced(m)) => Kind::FromLeader(m.term),
            Message::Open(OpenMessage::TimeoutNow(_)) => Kind::TimeoutNow,
            Message::Durable(DurableMessage::AppendResponse(m)) => match m.outcome {
                AppendOutcome::Rejected { .. } => Kind::AppendRefused,
                AppendOutcome::Accepted { .. } => Kind::Other,
            },
            _ => Kind::Other,
        },
        Input::SnapshotReceived { .. } => Kind::SnapshotReceived,
        Input::ChangeMembership(_) => Kind::Change,
        Input::Persisted { .. } => Kind::Persisted,
        Input::SnapshotTaken(_) => Kind::SnapshotTaken,
        Input::PeerGone(_) => Kind::Gone,
        Input::Campaign => Kind::Campaign,
        _ => Kind::Other,
    }
}

impl World {
    /// Passes `input` to a running node's core, checks the invariants and carries out the effects.
    pub(crate) fn step(&mut self, n: usize, input: Input, context: Context) -> Check {
        let node = &mut self.nodes[n];
        let (id, Some(run)) = (node.id, node.run.as_mut()) else {
            return Ok(());
        };
        self.steps += 1;
        let leads = run.seen.role == Role::Leader;
        let about = About {
            kind: kind(&input),
            before: run.seen,
            leader: run.raft.leader(),
            gone: match &input {
                Input::PeerGone(peer) => Some(*peer),
                _ => None,
            },
            message_term: match &input {
                Input::Received(envelope) => Some(envelope.message.term()),
                Input::SnapshotReceived { message, .. } => Some(message.term),
                _ => None,
            },
            awaits_disk: run.raft.awaits_disk(),
            quorums: leads.then(|| Quorums::of(run.raft.configuration())),
            context,
        };
        self.digest = crate::digest::input(self.digest, self.now, n, &input);
        if self.trace {
            println!(
                "{:9.3}  n{id} <- {}",
                self.now as f64 / crate::fate::TICK as f64,
                crate::text::input(&input)
            );
        }
        let effects = run.raft.step(input);
        self.digest = crate::digest::effects(self.digest, &effects);
        if self.trace {
            for line in effects.iter().flat_map(crate::text::effect) {
                println!("           |  {line}");
            }
        }
        self.observe(n, &about, &effects)?;
        self.inspect(n, &about, &effects)?;
        self.witness(n, &about, &effects);
        let run = self.nodes[n].run.as_mut().unwrap();
        run.seen = Seen::of(&run.raft);
        self.carry_out_all(n, &about, effects)
    }

    fn carry_out_all(&mut self, n: usize, about: &About, effects: Vec<Effect>) -> Check {
        let several = effects.len() > 1;
        let dies = several && self.rough && self.random.rarely(self.fate.crash_between);
        let last = match dies {
            true => self.random.below(effects.len() as u64 - 1) as usize + 1,
            false => effects.len(),
        };
        for effect in effects.into_iter().take(last) {
            self.carry_out(n, about, effect)?;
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
    fn witness(&mut self, n: usize, about: &About, effects: &[Effect]) {
        let run = self.nodes[n].run.as_ref().unwrap();
        let (role, ticks, gone_at) = (run.raft.role(), run.ticks, run.gone_at);
        let (term, leader) = (run.raft.term(), run.raft.leader());
        let Seen {
            role: old_role,
            term: old_term,
            ..
        } = about.before;
        let of_own_term = about.message_term == Some(old_term);
        if about.message_term.is_some_and(|message| message < old_term) {
            self.counts.add(Event::OldTermTaught);
        }
        match about.kind {
            Kind::PreVoteRefused => self.counts.add(Event::PreVoteRefused),
            Kind::AppendRefused if of_own_term => self.counts.add(Event::AppendRefused),
            Kind::FromLeader(_) if of_own_term && old_role == Role::Candidate => {
                self.count(Event::CandidateSawLeader);
            }
            Kind::Gone if about.leader.is_some() && leader.is_none() => {
                self.nodes[n].run.as_mut().unwrap().gone_at = Some(ticks);
            }
            Kind::Campaign if role != old_role || term != old_term => {
                self.count(Event::OperatorCampaign);
            }
            _ => {}
        }
        let stands = matches!(role, Role::PreCandidate | Role::Candidate);
        let stood = matches!(old_role, Role::PreCandidate | Role::Candidate);
        let soon = gone_at.is_some_and(|at| ticks <= at + 4);
        if stands && !stood && (soon || about.kind == Kind::Gone) {
            self.nodes[n].run.as_mut().unwrap().gone_at = None;
            self.count(Event::EarlyCampaign);
        }
        let taken = |effect: &Effect| matches!(effect, Effect::Persist(p) if p.snapshot.is_some());
        if matches!(about.kind, Kind::SnapshotTaken | Kind::SnapshotReceived) {
            match effects.iter().any(taken) {
                false => self.count(Event::SnapshotStale),
                true if about.kind == Kind::SnapshotTaken => self.count(Event::SnapshotTaken),
                true => {}
            }
        }
    }
}
