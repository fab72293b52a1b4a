//! How a change begins: with the steps that lead from the current configuration to the requested one.

use std::time::Instant;

use raft_core::membership::{Change, ChangeError, Configuration, MemberChange, apply};
use raft_core::{Input, NodeId, Raft};

use crate::MembershipError;
use crate::membership::changes::healthy::{Guard, guard};
use crate::membership::changes::{Attempt, Undone};
use crate::membership::requests::Done;
use crate::view::GroupView;
use crate::view::Link;

/// How a request begins.
pub(crate) enum Begin {
    Ask(Attempt, Input),
    /// It is done, or fails.
    End(Result<Done, Undone>),
    /// Something else must happen first.
    Wait,
}

impl Begin {
    fn fail(error: impl Into<MembershipError>) -> Self {
        Self::End(Err(Undone::Error(error.into())))
    }
}

/// Begins a change with these steps. With `steps_down`, the leadership is not transferred before.
pub(crate) fn begin_change<L: Link>(
    steps: Result<Vec<MemberChange>, MembershipError>,
    forced: bool,
    steps_down: bool,
    raft: &Raft,
    view: &GroupView<L>,
) -> Begin {
    let now = raft.configuration();
    let planned = steps.and_then(|steps| {
        let change = Change::Auto(steps);
        let target = apply(now, &change)?;
        Ok((change, target))
    });
    // A spare takes over a vote that is given up, but a new leader does not know yet which spares are up to date.
    let spares_unknown =
        !view.knows_its_peers() && now.joining.iter().any(|id| !raft.has_caught_up(*id));
    let (change, target) = match planned {
        Ok((_, target)) if spares_unknown && target.voters.len() < now.voters.len() => {
            return Begin::Wait;
        }
        Err(MembershipError::LastVoter) if spares_unknown => return Begin::Wait,
        Ok(planned) => planned,
        Err(MembershipError::LastVoter) if now.voters.len() == 1 => return replace_voter(raft),
        Err(error) => return Begin::fail(error),
    };
    let input = Input::ChangeMembership(change);
    if target == *now {
        return Begin::Ask(Attempt::Note(target), input);
    }
    match guard(view, raft, &target) {
        _ if forced => {}
        Guard::Pass => {}
        Guard::Wait => return Begin::Wait,
        Guard::Refuse(error) => {
            tracing::warn!("refused to change the membership to {target}: {error}");
            return Begin::fail(error);
        }
    }
    let loses_vote = now.votes(view.id) && !target.voters.contains(&view.id);
    if loses_vote
        && !steps_down
        && let Some(to) = view.successor(raft, |id| target.voters.contains(&id))
    {
        tracing::info!(%to, "transferring the leadership to node {to}, because this node will no longer be a voter");
        return Begin::Ask(Attempt::MakeWay, Input::TransferLeadership { to: Some(to) });
    }
    let removes = now.members().iter().any(|id| !target.contains(*id));
    Begin::Ask(Attempt::Change { removes }, input)
}

/// Begins a transfer that was requested at `since`. A node that is catching up gets some time to finish.
pub(crate) fn begin_transfer<L: Link>(
    to: Option<NodeId>,
    since: Instant,
    raft: &Raft,
    view: &GroupView<L>,
) -> Begin {
    let voters = &raft.configuration().voters;
    let is_connected = |id| view.peers.get(&id).is_some_and(|peer| peer.connected);
    let error = match to.or_else(|| view.successor(raft, |_| true)) {
        Some(to) if to == view.id => return Begin::End(Ok(Done::Transferred(to))),
        Some(to) if voters.contains(&to) && is_connected(to) && !view.can_serve(to) => {
            MembershipError::NotTransferred { to }
        }
        Some(to) => {
            return Begin::Ask(
                Attempt::Transfer,
                Input::TransferLeadership { to: Some(to) },
            );
        }
        None => MembershipError::NoCandidate,
    };
    match voters.len() > 1 && view.now.instant < since + view.silence_max() {
        true => Begin::Wait,
        false => Begin::fail(error),
    }
}

/// The only voter wants to leave: a learner that has joined and caught up becomes a voter first.
fn replace_voter(raft: &Raft) -> Begin {
    let joining = &raft.configuration().joining;
    if let Some(heir) = joining.iter().copied().find(|id| raft.has_caught_up(*id)) {
        tracing::info!(peer = %heir, "node {heir} becomes a voter, because the only voter is about to leave");
        let change = Change::Simple(vec![MemberChange::AddVoter(heir)]);
        return Begin::Ask(Attempt::Replace, Input::ChangeMembership(change));
    }
    let status = raft.status();
    let heard = |id| status.peers.iter().any(|peer| peer.id == id && peer.active);
    match joining.iter().any(|id| heard(*id)) {
        true => Begin::Wait,
        false => Begin::fail(MembershipError::LastVoter),
    }
}

/// Returns the same steps, provided that each concerns a member, or removes a former member.
pub(crate) fn about_members(
    steps: &[MemberChange],
    configuration: &Configuration,
) -> Result<Vec<MemberChange>, MembershipError> {
    for step in steps {
        let (MemberChange::AddVoter(id)
        | MemberChange::AddLearner(id)
        | MemberChange::Join(id)
        | MemberChange::Remove(id)
        | MemberChange::SetPriority(id, _)
        | MemberChange::Describe(id, _)) = step;
        if *id == NodeId(0) {
            return Err(ChangeError::NodeIdZero.into());
        }
        if configuration.contains(*id) {
            continue;
        }
        if !configuration.has_departed(*id) {
            return Err(MembershipError::NotAMember(*id));
        }
        if !matches!(step, MemberChange::Remove(_)) {
            return Err(MembershipError::IdUsed(*id));
        }
    }
    Ok(steps.to_vec())
}
