//! Begins the first queued membership change or leadership transfer: validates the request, and passes it to Raft.

use std::time::Instant;

use raft_core::membership::{Change, ChangeError, Configuration, MemberChange, apply};
use raft_core::quorum::majority;
use raft_core::{Input, NodeId, Raft, Rejection};

use super::{Action, InProgress, change_response};
use crate::MembershipError;
use crate::config::step::Step;
use crate::group::membership::requests::Response;
use crate::group::{Group, Ports};
use crate::shared::proposal::Proposed;

/// What an attempt to begin the first request has achieved.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// The request has begun, has ended, or can be tried again at once.
    Progressed,
    /// The request stays first in the queue, and is tried again after a later event.
    MustWait,
}

type BeginResult = Result<Attempt, MembershipError>;

impl<P: Ports> Group<P> {
    /// Begins or ends the first request of the queue. Returns `false` if there is none, or if it has to wait.
    pub(crate) fn begin_first_request(&mut self) -> bool {
        let Some(first) = self.changes.queue.front() else {
            return false;
        };
        let Some(raft) = self.view.raft() else {
            return false;
        };
        let is_changing = raft.change_is_under_way() || raft.configuration().is_joint();
        if is_changing || self.changes.in_progress.is_some() || !self.view.leads() {
            return false;
        }

        let forced = matches!(first.action, Action::Change { forced: true, .. });
        let skip_handover = first.skip_handover;
        let result = match &first.action {
            Action::Transfer { target } => self.begin_transfer(*target, first.queued_at),
            Action::Change { steps, .. } => validate_steps(steps, raft.configuration())
                .and_then(|steps| self.begin_change(steps, forced, skip_handover)),
            Action::Maintenance(steps) => self.begin_change(steps.clone(), forced, skip_handover),
            Action::Admit(request, certificate) => {
                let steps = self.admissions.admission_steps(
                    request,
                    certificate.as_ref(),
                    &self.view,
                    |id| self.view.address_of(id, self.ports.local()),
                );
                match steps {
                    Ok(steps) => self.begin_change(steps, forced, skip_handover),
                    Err(failure) => {
                        self.changes.end_first_request(Err(failure));
                        return true;
                    }
                }
            }
        };

        match result {
            Ok(attempt) => attempt == Attempt::Progressed,
            Err(error) => {
                self.changes.end_first_request(Err(error.into()));
                true
            }
        }
    }

    /// Begins a change. Unless it is `forced`, a change is refused if it leaves no healthy majority. With
    /// `skip_handover`, this leader gives up its vote without transferring the leadership first.
    fn begin_change(
        &mut self,
        steps: Vec<MemberChange>,
        forced: bool,
        skip_handover: bool,
    ) -> BeginResult {
        let view = &self.view;
        let change = Change::Auto(steps);
        let Some(raft) = view.raft() else {
            return Ok(Attempt::MustWait);
        };
        let current = raft.configuration();

        // A learner replaces a voter that is removed, but a new leader does not know yet which learners are up to date.
        let learners_unknown =
            !view.knows_peer_health() && current.joining.iter().any(|id| !raft.has_caught_up(*id));
        let target = match apply(current, &change) {
            Ok(target) if learners_unknown && target.voters.len() < current.voters.len() => {
                return Ok(Attempt::MustWait);
            }
            Err(ChangeError::NoVoters) if learners_unknown => return Ok(Attempt::MustWait),
            Err(ChangeError::NoVoters) if current.voters.len() == 1 => {
                // A learner must be promoted first. The request stays queued, and is tried again afterwards.
                if let Some(promotion) = replace_only_voter(raft)? {
                    self.step(Input::ChangeMembership(promotion));
                }
                return Ok(Attempt::MustWait);
            }
            target => target?,
        };
        if target == *current {
            return Ok(self.complete_without_entry(change, &target));
        }

        // Without a healthy majority, the new voters could commit nothing, not even a change that undoes this one.
        let status = raft.status();
        let is_healthy = |id| view.unhealthy_reason(id, &status).is_none();
        if !forced && let Some(error) = healthy_majority_error(current, &target, is_healthy) {
            // A new leader may not have heard from its peers yet.
            if !view.knows_peer_health() {
                return Ok(Attempt::MustWait);
            }
            tracing::warn!("refused to change the membership to {target}: {error}");
            return Err(error);
        }

        // A transfer before the change spares the cluster an election timeout without a leader.
        let loses_vote = current.votes(view.id) && !target.voters.contains(&view.id);
        if loses_vote
            && !skip_handover
            && let Some(to) = view.best_successor(raft, |id| target.voters.contains(&id))
        {
            return Ok(self.transfer_before_change(to));
        }

        let removes_member = current.members().iter().any(|id| !target.contains(*id));
        self.append_change(change, removes_member)
    }

    /// Ends the first request, whose `change` leaves the `configuration` as it is and so needs no log entry.
    fn complete_without_entry(&mut self, change: Change, configuration: &Configuration) -> Attempt {
        // Raft must still record that a learner is to be promoted.
        let answer = self.step(Input::ChangeMembership(change));
        if !matches!(answer, Some(Proposed::Appended { .. })) {
            return Attempt::MustWait;
        }
        let Some(raft) = self.view.raft() else {
            return Attempt::MustWait;
        };

        let response = change_response(None, configuration, raft);
        self.changes.end_first_request(Ok(response));
        Attempt::Progressed
    }

    /// Passes the `change` of the first request to Raft. If Raft appends it, the request is in progress.
    fn append_change(&mut self, change: Change, removes_member: bool) -> BeginResult {
        match self.step(Input::ChangeMembership(change)) {
            Some(Proposed::Appended {
                first_index, term, ..
            }) => {
                if removes_member {
                    self.view.config.steps.reach(Step::LeaveAppended);
                }

                let origin = self.changes.queue.pop_front().map(|pending| pending.origin);
                self.changes.in_progress = origin.map(|origin| InProgress::Change {
                    origin,
                    first_index,
                    term,
                });
                Ok(Attempt::Progressed)
            }
            Some(Proposed::Rejected(Rejection::Change(error))) => Err(error.into()),
            // Raft accepts no change at the moment, for example because a transfer is in progress.
            _ => Ok(Attempt::MustWait),
        }
    }

    /// Transfers the leadership before a change that removes this leader as a voter.
    fn transfer_before_change(&mut self, to: NodeId) -> Attempt {
        tracing::info!(%to, "transferring the leadership to node {to}, because this node will no longer be a voter");
        let answer = self.step(Input::TransferLeadership { to: Some(to) });
        match (answer, self.changes.queue.front_mut()) {
            (None, Some(_)) => self.changes.in_progress = Some(InProgress::TransferBeforeChange),
            (Some(Proposed::Rejected(Rejection::NoCandidate(_))), Some(first)) => {
                first.skip_handover = true
            }
            _ => return Attempt::MustWait,
        }
        Attempt::Progressed
    }

    /// Begins a transfer that was requested at `since`. If the target is still catching up, it gets some time to
    /// finish.
    fn begin_transfer(&mut self, to: Option<NodeId>, since: Instant) -> BeginResult {
        let view = &self.view;
        let Some(raft) = view.raft() else {
            return Ok(Attempt::MustWait);
        };

        let voters = &raft.configuration().voters;
        let may_wait = voters.len() > 1 && view.now.instant < since + view.offline_timeout();
        let wait_or_fail = |error| {
            if may_wait {
                Ok(Attempt::MustWait)
            } else {
                Err(error)
            }
        };
        let Some(to) = to.or_else(|| view.best_successor(raft, |_| true)) else {
            return wait_or_fail(MembershipError::NoCandidate);
        };

        if to == view.id {
            self.changes
                .end_first_request(Ok(Response::Transferred(to)));
            return Ok(Attempt::Progressed);
        }

        if voters.contains(&to) && view.is_connected(to) && !view.can_serve(to) {
            return wait_or_fail(MembershipError::NotTransferred { to });
        }

        match self.step(Input::TransferLeadership { to: Some(to) }) {
            None => {
                let origin = self.changes.queue.pop_front().map(|pending| pending.origin);
                self.changes.in_progress = origin.map(|origin| InProgress::Transfer { origin });
                Ok(Attempt::Progressed)
            }
            Some(Proposed::Rejected(Rejection::NoCandidate(_))) => {
                Err(MembershipError::NoCandidate)
            }
            Some(_) => Ok(Attempt::MustWait),
        }
    }
}

/// Returns an error if the voters change, and less than a majority of those in `target` is healthy.
pub(crate) fn healthy_majority_error(
    current: &Configuration,
    target: &Configuration,
    is_healthy: impl Fn(NodeId) -> bool,
) -> Option<MembershipError> {
    if target.voters == current.voters && target.voters_outgoing == current.voters_outgoing {
        return None;
    }

    for voters in [&target.voters, &target.voters_outgoing] {
        let voters: Vec<NodeId> = voters.iter().copied().collect();
        let mut healthy = voters.clone();
        healthy.retain(|id| is_healthy(*id));
        if !voters.is_empty() && healthy.len() < majority(voters.len()) {
            return Some(MembershipError::NoHealthyQuorum { voters, healthy });
        }
    }
    None
}

/// The change that promotes a learner, so that the only voter can leave. `None` while the learners are catching up.
fn replace_only_voter(raft: &Raft) -> Result<Option<Change>, MembershipError> {
    let joining = &raft.configuration().joining;
    if let Some(id) = joining.iter().copied().find(|id| raft.has_caught_up(*id)) {
        tracing::info!(peer = %id, "node {id} becomes a voter, because the only voter is about to leave");
        return Ok(Some(Change::Simple(vec![MemberChange::AddVoter(id)])));
    }

    let is_catching_up = raft
        .status()
        .peers
        .iter()
        .any(|peer| peer.active && joining.contains(&peer.id));
    if is_catching_up {
        Ok(None)
    } else {
        Err(MembershipError::LastVoter)
    }
}

/// Returns the membership changes unchanged if each one refers to a member or removes a former member, and an error
/// otherwise.
pub(crate) fn validate_steps(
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
