//! How a leader changes the membership and transfers the leadership: one request at a time, in the order in which they
//! arrived.
//!
//! Invariants:
//! - At most [`QUEUE_MAX`] requests wait. Each has a deadline until it begins. Then it ends with the change, or when
//!   this node stops leading.
//! - No change begins that would leave less than a majority of healthy voters, unless it is forced.
//! - A leader transfers the leadership before it removes its own vote. So the cluster has no leader for a round trip or
//!   two, and not for an election timeout.
//! - If the only voter leaves, a learner that has joined and caught up becomes a voter first.
//! - All changes are made here, except for those that the protocol makes itself: it leaves joint configurations, and
//!   promotes learners.

mod begin;
mod healthy;
mod request;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use raft_core::membership::{Configuration, MemberChange};
use raft_core::{Input, LogIndex, NodeId, Raft, Rejection, Term};
use raft_net::PeerCertificate;

use self::begin::{Begin, about_members, begin_change, begin_transfer};
pub(crate) use self::request::{Origin, Plan, Undone, Wanted};
use crate::config::step::Step;
use crate::membership::joining::JoinRequest;
use crate::membership::requests::Done;
use crate::metrics::ChangeOutcome;
use crate::proposals::Proposed;
use crate::view::GroupView;
use crate::view::Link;
use crate::{MembershipChanged, MembershipError};

/// The most requests that wait.
const QUEUE_MAX: usize = 64;

/// How long a request waits if it is not repeated. Nodes repeat theirs every two seconds.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Changes {
    /// The requests that have not begun.
    queue: VecDeque<Pending>,
    /// What the protocol was asked last, for the first request of the queue.
    attempt: Option<Attempt>,
    under_way: Option<UnderWay>,
    /// The result of the last transfer, which the end of the turn handles.
    handed_over: Option<HandedOver>,
    /// The requests that have ended, until their results are returned.
    ended: VecDeque<EndedChange>,
}

/// What the group has to do next.
pub(crate) enum ChangeAction {
    /// Pass this to the protocol, and its answer to [`Changes::answered`].
    Step(Input),
    Tell(EndedChange),
}

/// A request has ended.
pub(crate) struct EndedChange {
    pub(crate) origin: Origin,
    pub(crate) result: Result<Done, Undone>,
    /// The outcome for the metrics. `None` for a transfer, or if this node did not lead.
    pub(crate) outcome: Option<ChangeOutcome>,
}

/// A change or a transfer that has not begun.
struct Pending {
    origin: Origin,
    since: Instant,
    deadline: Instant,
    goal: Goal,
    /// Whether the change removes this leader's vote without a transfer before, because no other node can take over the
    /// leadership, or the transfer has failed.
    steps_down: bool,
}

enum Goal {
    Change { plan: Plan, forced: bool },
    Transfer { to: Option<NodeId> },
}

enum Attempt {
    /// To transfer the leadership, on request.
    Transfer,
    /// To transfer it, because the change removes this leader's vote.
    MakeWay,
    /// To make a learner a voter, because the only voter leaves.
    Replace,
    /// To note that a learner is wanted as a voter. The configuration remains as it is.
    Note(Configuration),
    /// To make the change.
    Change { removes: bool },
}

enum UnderWay {
    /// The entry is in this leader's log.
    Change {
        origin: Origin,
        first: LogIndex,
        term: Term,
    },
    /// The leadership is being transferred, on request.
    Transfer { origin: Origin },
    /// It is being transferred, because the first change of the queue removes this leader's vote.
    MakeWay,
}

#[derive(Clone, Copy)]
struct HandedOver {
    to: NodeId,
    still_leads: bool,
}

impl UnderWay {
    fn origin(&self) -> Option<Origin> {
        match self {
            Self::Change { origin, .. } | Self::Transfer { origin } => Some(*origin),
            Self::MakeWay => None,
        }
    }
}

impl Changes {
    /// Changes the membership, if this node leads.
    pub(crate) fn change<L>(&mut self, wanted: Wanted, view: &GroupView<L>) {
        let Wanted {
            origin,
            plan,
            forced,
            deadline,
        } = wanted;
        self.enqueue(origin, deadline, Goal::Change { plan, forced }, view);
    }

    /// Transfers the leadership, if this node leads.
    pub(crate) fn transfer<L>(&mut self, origin: Origin, to: Option<NodeId>, view: &GroupView<L>) {
        let deadline = view.now.instant + PATIENCE;
        self.enqueue(origin, deadline, Goal::Transfer { to }, view);
    }

    fn enqueue<L>(&mut self, origin: Origin, deadline: Instant, goal: Goal, view: &GroupView<L>) {
        let pending = Pending {
            origin,
            since: view.now.instant,
            deadline,
            goal,
            steps_down: false,
        };
        if !view.leads() {
            self.end_one(pending, Err(Undone::NotLeader));
        } else if self.has(origin, deadline) {
            // The result goes to the origin of the request that is already here, which is the same.
        } else if self.queue.len() >= QUEUE_MAX {
            self.end_one(pending, Err(Undone::Error(MembershipError::Busy)));
        } else {
            self.queue.push_back(pending);
        }
    }

    /// Whether the same request is already here. If it waits, its deadline is now at least `deadline`.
    fn has(&mut self, origin: Origin, deadline: Instant) -> bool {
        if !origin.repeats() {
            return false;
        }
        let mut queue = self.queue.iter_mut();
        if let Some(pending) = queue.find(|pending| pending.origin == origin) {
            pending.deadline = pending.deadline.max(deadline);
            return true;
        }
        self.under_way.as_ref().and_then(UnderWay::origin) == Some(origin)
    }

    /// Forgets everything.
    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }

    /// A transfer to `to` has ended.
    pub(crate) fn transfer_ended(&mut self, to: NodeId, still_leads: bool) {
        self.handed_over = Some(HandedOver { to, still_leads });
    }

    /// Ends requests that have succeeded, failed or timed out. Call it at the end of each turn, and then
    /// [`next`](Self::next) until it returns `None`. Returns `false` if there is nothing to do.
    pub(crate) fn settle<L>(&mut self, view: &GroupView<L>) -> bool {
        let handed_over = self.handed_over.take();
        if self.queue.is_empty() && self.under_way.is_none() {
            return !self.ended.is_empty();
        }
        if let Some(raft) = view.raft() {
            self.settle_under_way(handed_over, raft, view);
        }
        let (now, leads) = (view.now.instant, view.leads());
        if leads && self.under_way.is_some() {
            return true;
        }
        for pending in std::mem::take(&mut self.queue) {
            if !leads {
                self.end_one(pending, Err(Undone::NotLeader));
            } else if pending.deadline <= now {
                let waited = now.saturating_duration_since(pending.since);
                let error = MembershipError::TimedOut { waited };
                self.end_one(pending, Err(Undone::Error(error)));
            } else {
                self.queue.push_back(pending);
            }
        }
        true
    }

    fn settle_under_way<L>(
        &mut self,
        handed_over: Option<HandedOver>,
        raft: &Raft,
        view: &GroupView<L>,
    ) {
        match self.under_way.take() {
            None => {}
            Some(UnderWay::Change {
                origin,
                first,
                term,
            }) => {
                // Only the leader of a term appends in it, and it truncates nothing. So what is committed there is what
                // it appended.
                let ours = raft.term() == term;
                let configuration = raft.committed_configuration();
                if ours && raft.commit() >= first && !configuration.is_joint() {
                    let changed = changed(Some(first), configuration, raft);
                    tracing::debug!(at = first.0, "the membership is committed: {configuration}");
                    self.change_ended(origin, Ok(changed));
                } else if !ours || view.leading().is_none() {
                    self.change_ended(origin, Err(Undone::Deposed));
                } else {
                    self.under_way = Some(UnderWay::Change {
                        origin,
                        first,
                        term,
                    });
                }
            }
            Some(UnderWay::Transfer { origin }) => match handed_over {
                // The request is repeated to the next leader, which knows whether it is the requested one.
                Some(HandedOver {
                    still_leads: false, ..
                }) => self.transfer_done(origin, Err(Undone::Deposed)),
                Some(HandedOver { to, .. }) => {
                    let error = MembershipError::NotTransferred { to };
                    self.transfer_done(origin, Err(Undone::Error(error)));
                }
                None if view.leading().is_none() => {
                    self.transfer_done(origin, Err(Undone::NotLeader))
                }
                None => self.under_way = Some(UnderWay::Transfer { origin }),
            },
            Some(UnderWay::MakeWay) => match handed_over {
                Some(HandedOver {
                    still_leads: false, ..
                }) => view.steps.at(Step::LeaveTransferred),
                Some(HandedOver { to, .. }) => {
                    if let Some(first) = self.queue.front_mut() {
                        tracing::warn!(
                            "node {to} did not take over the leadership: stepping down without transferring it"
                        );
                        first.steps_down = true;
                    }
                }
                None if view.leading().is_none() => {}
                None => self.under_way = Some(UnderWay::MakeWay),
            },
        }
    }

    /// What to do next. `admit` returns the steps that add a node to the current configuration.
    pub(crate) fn next<L: Link>(
        &mut self,
        view: &GroupView<L>,
        admit: impl Fn(
            &JoinRequest,
            Option<&PeerCertificate>,
        ) -> Result<Vec<MemberChange>, MembershipError>,
    ) -> Option<ChangeAction> {
        loop {
            if let Some(ended) = self.ended.pop_front() {
                return Some(ChangeAction::Tell(ended));
            }
            if self.under_way.is_some() || !view.leads() {
                return None;
            }
            let raft = view.raft()?;
            if raft.change_is_under_way() || raft.configuration().is_joint() {
                return None;
            }
            let first = self.queue.front()?;
            let begin = match &first.goal {
                Goal::Transfer { to } => begin_transfer(*to, first.since, raft, view),
                Goal::Change { plan, forced } => {
                    let steps = match plan {
                        Plan::Members(steps) => about_members(steps, raft.configuration()),
                        Plan::Upkeep(steps) => Ok(steps.clone()),
                        Plan::Admit { request, shown } => admit(request, shown.as_ref()),
                    };
                    begin_change(steps, *forced, first.steps_down, raft, view)
                }
            };
            match begin {
                Begin::Wait => return None,
                Begin::End(result) => self.end_first(result),
                Begin::Ask(attempt, input) => {
                    self.attempt = Some(attempt);
                    return Some(ChangeAction::Step(input));
                }
            }
        }
    }

    /// The protocol has answered. Returns `false` if the first request has to wait for the next turn.
    pub(crate) fn answered<L>(&mut self, answer: Option<Proposed>, view: &GroupView<L>) -> bool {
        // If the node has failed in this step, all requests have ended.
        let (Some(attempt), Some(raft)) = (self.attempt.take(), view.raft()) else {
            return false;
        };
        match (attempt, answer) {
            (Attempt::Transfer, None) => {
                let first = self.queue.pop_front();
                self.under_way = first.map(|first| UnderWay::Transfer {
                    origin: first.origin,
                });
            }
            (Attempt::Transfer, Some(Proposed::Rejected(Rejection::NoCandidate(_)))) => {
                self.end_first(Err(Undone::Error(MembershipError::NoCandidate)));
            }
            (Attempt::MakeWay, None) => self.under_way = Some(UnderWay::MakeWay),
            (Attempt::MakeWay, Some(Proposed::Rejected(Rejection::NoCandidate(_)))) => {
                if let Some(first) = self.queue.front_mut() {
                    first.steps_down = true;
                }
            }
            (Attempt::Note(target), Some(Proposed::Appended { .. })) => {
                self.end_first(Ok(Done::Changed(changed(None, &target, raft))));
            }
            (Attempt::Change { removes }, Some(Proposed::Appended { first, term, .. })) => {
                if removes {
                    view.steps.at(Step::LeaveAppended);
                }
                let pending = self.queue.pop_front();
                self.under_way = pending.map(|pending| UnderWay::Change {
                    origin: pending.origin,
                    first,
                    term,
                });
            }
            (Attempt::Change { .. }, Some(Proposed::Rejected(Rejection::Change(error)))) => {
                self.end_first(Err(Undone::Error(error.into())));
            }
            // For example, because a transfer is under way.
            _ => return false,
        }
        true
    }

    fn end_first(&mut self, result: Result<Done, Undone>) {
        if let Some(first) = self.queue.pop_front() {
            self.end_one(first, result);
        }
    }

    fn end_one(&mut self, pending: Pending, result: Result<Done, Undone>) {
        let outcome = match pending.goal {
            Goal::Change { .. } => outcome_of(&result),
            Goal::Transfer { .. } => None,
        };
        let origin = pending.origin;
        self.ended.push_back(EndedChange {
            origin,
            result,
            outcome,
        });
    }

    fn change_ended(&mut self, origin: Origin, result: Result<MembershipChanged, Undone>) {
        let result = result.map(Done::Changed);
        let outcome = outcome_of(&result);
        self.ended.push_back(EndedChange {
            origin,
            result,
            outcome,
        });
    }

    fn transfer_done(&mut self, origin: Origin, result: Result<Done, Undone>) {
        let outcome = None;
        self.ended.push_back(EndedChange {
            origin,
            result,
            outcome,
        });
    }
}

/// The outcome for the metrics. `None` if this node did not lead.
fn outcome_of(result: &Result<Done, Undone>) -> Option<ChangeOutcome> {
    Some(match result {
        Ok(Done::Changed(MembershipChanged { index: None, .. })) => ChangeOutcome::Unneeded,
        Ok(_) => ChangeOutcome::Committed,
        Err(Undone::NotLeader) => return None,
        Err(Undone::Deposed) => ChangeOutcome::Deposed,
        Err(Undone::Error(MembershipError::TimedOut { .. })) => ChangeOutcome::TimedOut,
        Err(Undone::Error(_)) => ChangeOutcome::Refused,
    })
}

/// The committed membership. The learners that this leader was asked to promote are catching up, even if they have just
/// begun. The others remain learners until they are needed.
fn changed(
    index: Option<LogIndex>,
    configuration: &Configuration,
    raft: &Raft,
) -> MembershipChanged {
    let joining = configuration.joining.iter().copied();
    let will_vote = |id: &NodeId| raft.is_promotion_pending(*id) || raft.configuration().votes(*id);
    MembershipChanged {
        index,
        configuration: configuration.clone(),
        catching_up: joining.filter(will_vote).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_request_is_queued_once_and_waits_longer() {
        let (now, node) = (Instant::now(), NodeId(2));
        let origin = Origin::Peer { node, request: 7 };
        let pending = |origin| Pending {
            origin,
            since: now,
            deadline: now + PATIENCE,
            goal: Goal::Transfer { to: None },
            steps_down: false,
        };
        let mut changes = Changes::default();
        let later = now + 2 * PATIENCE;
        assert!(!changes.has(origin, later));
        changes.queue.push_back(pending(origin));
        assert!(changes.has(origin, later));
        assert_eq!(changes.queue[0].deadline, later);
        assert!(changes.has(origin, now));
        assert_eq!(changes.queue[0].deadline, later);
        // The same number from another node, another number from the same node, and the same number from this node.
        for (node, request) in [(NodeId(3), 7), (node, 8)] {
            assert!(!changes.has(Origin::Peer { node, request }, later));
        }
        assert!(!changes.has(Origin::Own(7), later));
        // The leader's own changes are never repetitions.
        let upkeep = Origin::Upkeep("test");
        changes.queue.push_back(pending(upkeep));
        assert!(!changes.has(upkeep, later));

        changes.queue.clear();
        changes.under_way = Some(UnderWay::Transfer { origin });
        assert!(changes.has(origin, later) && !changes.has(upkeep, later));
        changes.under_way = Some(UnderWay::MakeWay);
        assert!(!changes.has(origin, later));
    }
}
