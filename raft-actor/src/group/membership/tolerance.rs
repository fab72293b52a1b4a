//! How many voters can fail, and which problems reduce that number.
//!
//! This module is pure: the caller passes in the health of the members and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_core::membership::Configuration;
use raft_core::quorum::majority;

use crate::message::status::{FailureTolerance, UnhealthyReason};

/// The failure tolerance of `configuration` if all members except those in `unhealthy` are healthy.
pub(crate) fn compute_tolerance(
    configuration: &Configuration,
    unhealthy: &BTreeMap<NodeId, UnhealthyReason>,
) -> FailureTolerance {
    let of = |voters: &BTreeSet<NodeId>| {
        let healthy = voters
            .iter()
            .filter(|id| !unhealthy.contains_key(id))
            .count();
        let needed = majority(voters.len());
        let possible = voters.len() - needed;
        (healthy.saturating_sub(needed), possible, voters.len())
    };
    let (now, possible, voters) = [&configuration.voters, &configuration.voters_outgoing]
        .into_iter()
        .filter(|voters| !voters.is_empty())
        .map(of)
        .min()
        .unwrap_or((0, 0, 0));

    let why = unhealthy
        .iter()
        .filter(|(id, _)| configuration.votes(**id))
        .map(|(id, why)| (*id, why.clone()))
        .collect();
    FailureTolerance {
        now,
        possible,
        voters,
        why,
    }
}

/// A reduced failure tolerance is logged only after it has lasted this long, so that restarting a node causes no
/// warning.
const WARNING_DELAY: Duration = Duration::from_secs(10);
/// The interval between warnings about the same problem.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Decides when to log that the cluster tolerates fewer voter failures than usual.
#[derive(Debug, Default)]
pub(crate) struct ToleranceMonitor {
    /// When the cluster began to tolerate fewer failures than it would with all voters healthy.
    reduced_since: Option<Instant>,
    last_warning: Option<Instant>,
    single_copy: SingleCopyState,
}

/// Whether only a single disk is guaranteed to have all acknowledged data, and whether this was logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SingleCopyState {
    #[default]
    NotSingleCopy,
    SingleCopySince(Instant),
    Logged,
}

/// A change of the failure tolerance that must be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ToleranceNotice<'t> {
    Reduced(&'t FailureTolerance),
    Restored(&'t FailureTolerance),
    /// Only a single disk is guaranteed to have all acknowledged data. This is logged once.
    SingleCopy,
    /// Acknowledged data is on several disks again. The value is the number of voters, a majority of which has the
    /// data.
    MultipleCopies(usize),
}

impl ToleranceMonitor {
    /// Takes the current failure tolerance, which is `None` unless this node is the leader, and returns what to log.
    pub(crate) fn update<'t>(
        &mut self,
        tolerance: Option<&'t FailureTolerance>,
        now: Instant,
    ) -> Option<ToleranceNotice<'t>> {
        let Some(tolerance) = tolerance else {
            *self = Self::default();
            return None;
        };
        if let Some(notice) = self.update_single_copy(tolerance, now) {
            return Some(notice);
        }

        if !tolerance.is_reduced() {
            self.reduced_since = None;
            let has_warned = self.last_warning.take().is_some();
            return has_warned.then_some(ToleranceNotice::Restored(tolerance));
        }

        let since = *self.reduced_since.get_or_insert(now);
        let due = match self.last_warning {
            Some(last_warning) => last_warning + WARNING_INTERVAL,
            None => since + WARNING_DELAY,
        };
        if now < due {
            return None;
        }

        self.last_warning = Some(now);
        Some(ToleranceNotice::Reduced(tolerance))
    }

    fn update_single_copy(
        &mut self,
        tolerance: &FailureTolerance,
        now: Instant,
    ) -> Option<ToleranceNotice<'static>> {
        if !tolerance.is_single_copy() {
            let was_logged = self.single_copy == SingleCopyState::Logged;
            self.single_copy = SingleCopyState::NotSingleCopy;
            return was_logged.then_some(ToleranceNotice::MultipleCopies(tolerance.voters));
        }

        match self.single_copy {
            SingleCopyState::NotSingleCopy => {
                self.single_copy = SingleCopyState::SingleCopySince(now);
                None
            }
            SingleCopyState::SingleCopySince(since) if now >= since + WARNING_DELAY => {
                self.single_copy = SingleCopyState::Logged;
                Some(ToleranceNotice::SingleCopy)
            }
            _ => None,
        }
    }
}

impl fmt::Display for FailureTolerance {
    /// Formats the tolerance, for example as `0 of 3 voters may fail, instead of 1: node 2: silent`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} voters may fail", self.now, self.voters)?;
        if self.is_single_copy() {
            write!(
                f,
                "; only this voter's disk is guaranteed to contain all acknowledged data"
            )?;
        }
        if self.is_reduced() {
            write!(f, ", instead of {}", self.possible)?;
        }

        for (at, (id, why)) in self.why.iter().enumerate() {
            let comma = if at == 0 { ":" } else { "," };
            write!(f, "{comma} node {id}: {why}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_core::membership::{Change, MemberChange, apply};

    use super::*;

    fn unhealthy_nodes(ids: &[u64]) -> BTreeMap<NodeId, UnhealthyReason> {
        ids.iter()
            .map(|id| (NodeId(*id), UnhealthyReason::Silent))
            .collect()
    }

    #[test]
    fn a_minority_of_the_remaining_voters_can_fail() {
        for (voters, down, now, possible) in [
            (1, &[][..], 0, 0),
            (2, &[], 0, 0),
            (2, &[2], 0, 0),
            (3, &[], 1, 1),
            (3, &[2], 0, 1),
            // The quorum is lost already, so no more voters can fail.
            (3, &[2, 3], 0, 1),
            (4, &[], 1, 1),
            (4, &[4], 0, 1),
            (5, &[], 2, 2),
            (5, &[1], 1, 2),
            (5, &[1, 5], 0, 2),
            (6, &[], 2, 2),
            (7, &[1], 2, 3),
            // An unhealthy node that is not a voter does not reduce the tolerance.
            (3, &[9], 1, 1),
        ] {
            let of = Configuration::of((1..=voters).map(NodeId));
            let found = compute_tolerance(&of, &unhealthy_nodes(down));
            assert_eq!(
                (found.now, found.possible),
                (now, possible),
                "{voters} {down:?}"
            );

            let blamed: Vec<u64> = found.why.iter().map(|(id, _)| id.0).collect();
            let voting: Vec<u64> = down.iter().copied().filter(|id| *id <= voters).collect();
            assert_eq!((found.voters as u64, blamed), (voters, voting));
        }
    }

    #[test]
    fn joint_tolerance_is_that_of_the_weaker_voter_set() {
        // The voters change from {1, 2, 3} to {1, 4, 5}. If a voter in one half has failed, that half tolerates no more
        // failures.
        let removals = [2, 3].map(|id| MemberChange::Remove(NodeId(id)));
        let additions = [4, 5].map(|id| MemberChange::AddVoter(NodeId(id)));
        let change = Change::EnterJoint {
            steps: removals.into_iter().chain(additions).collect(),
            auto_leave: true,
        };
        let joint = apply(&Configuration::of([1, 2, 3].map(NodeId)), &change).unwrap();

        for (down, now) in [(&[][..], 1), (&[2], 0), (&[4], 0), (&[2, 4], 0)] {
            let found = compute_tolerance(&joint, &unhealthy_nodes(down));
            assert_eq!((found.now, found.possible), (now, 1), "{down:?}");
            assert_eq!(found.why.len(), down.len(), "{down:?}");
        }
    }

    #[test]
    fn learners_do_not_change_the_tolerance() {
        let change = Change::Simple(vec![MemberChange::AddLearner(NodeId(4))]);
        let of = apply(&Configuration::of([1, 2, 3].map(NodeId)), &change).unwrap();
        let well = compute_tolerance(&of, &unhealthy_nodes(&[]));
        let down = compute_tolerance(&of, &unhealthy_nodes(&[4]));
        assert_eq!((well.now, well.voters), (1, 3));
        assert_eq!(well, down);
    }

    #[test]
    fn a_lasting_problem_and_its_end_are_logged() {
        let of = Configuration::of([1, 2, 3].map(NodeId));
        let whole = compute_tolerance(&of, &unhealthy_nodes(&[]));
        let reduced = compute_tolerance(&of, &unhealthy_nodes(&[2]));
        let mut alarm = ToleranceMonitor::default();
        let begin = Instant::now();
        let mut update = |tolerance, seconds: f64| {
            let now = begin + Duration::from_secs_f64(seconds);
            alarm.update(tolerance, now)
        };

        // A short outage of a node is not logged.
        assert_eq!(update(Some(&whole), 0.0), None);
        assert_eq!(update(Some(&reduced), 1.0), None);
        assert_eq!(update(Some(&reduced), 2.9), None);
        assert_eq!(update(Some(&whole), 3.0), None);

        // A long outage is logged once, and then every minute until it ends.
        for (seconds, is_logged) in [
            (4.0, false),
            (13.9, false),
            (14.0, true),
            (14.1, false),
            (73.9, false),
            (74.0, true),
        ] {
            let notice = is_logged.then_some(ToleranceNotice::Reduced(&reduced));
            assert_eq!(update(Some(&reduced), seconds), notice, "{seconds}");
        }
        assert_eq!(
            update(Some(&whole), 75.0),
            Some(ToleranceNotice::Restored(&whole))
        );
        assert_eq!(update(Some(&whole), 76.0), None);

        // While another node is the leader, that node logs the tolerance, and this node's state is reset.
        assert_eq!(update(Some(&reduced), 80.0), None);
        assert_eq!(
            update(Some(&reduced), 90.0),
            Some(ToleranceNotice::Reduced(&reduced))
        );
        assert_eq!(update(None, 91.0), None);
        assert_eq!(update(Some(&whole), 92.0), None);
    }

    #[test]
    fn the_single_copy_warning_is_logged_once() {
        let [one, three] = [1, 3].map(|voters| {
            let of = Configuration::of((1..=voters).map(NodeId));
            compute_tolerance(&of, &unhealthy_nodes(&[]))
        });
        assert!(one.is_single_copy() && !three.is_single_copy());
        assert_eq!(
            one.to_string(),
            "0 of 1 voters may fail; only this voter's disk is guaranteed to contain all acknowledged data"
        );

        let mut alarm = ToleranceMonitor::default();
        let begin = Instant::now();
        for (tolerance, seconds, notice) in [
            // If other nodes join soon enough, the warning about a single copy of the data is not logged.
            (&one, 0, None),
            (&three, 1, None),
            (&one, 2, None),
            (&one, 12, Some(ToleranceNotice::SingleCopy)),
            (&one, 4_000, None),
            (&three, 4_001, Some(ToleranceNotice::MultipleCopies(3))),
            (&three, 4_002, None),
        ] {
            let now = begin + Duration::from_secs(seconds);
            assert_eq!(alarm.update(Some(tolerance), now), notice, "{seconds}");
        }
    }

    #[test]
    fn the_tolerance_message_lists_the_unhealthy_voters() {
        let of = Configuration::of([1, 2, 3].map(NodeId));
        let whole = compute_tolerance(&of, &BTreeMap::new());
        assert_eq!(whole.to_string(), "1 of 3 voters may fail");
        assert!(!whole.is_reduced());

        let why = BTreeMap::from([
            (
                NodeId(2),
                UnhealthyReason::NotConnected("connection refused".into()),
            ),
            (NodeId(3), UnhealthyReason::Behind(20_000)),
        ]);
        let reduced = compute_tolerance(&of, &why);
        assert!(reduced.is_reduced());
        assert_eq!(
            reduced.to_string(),
            "0 of 3 voters may fail, instead of 1: node 2: not connected: connection refused, node 3: 20000 entries not acknowledged or not applied"
        );
    }
}
