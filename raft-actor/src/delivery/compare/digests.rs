//! Compares this node's digest (a hash of all applied entries) with those of the other nodes.
//!
//! The leader announces its digest at an entry that it has applied. Every other node then broadcasts its own digest at
//! that entry. A node that differs from a majority has diverged: either its state machine is not deterministic, or its
//! memory is corrupted. If no majority agrees, every node reports the disagreement.
//!
//! A copy, an outvoted node, a node in doubt and one with a damaged database take part, but their digests are no votes: they
//! never stop a node with a state of its own.
//!
//! With `compare_responses` off, a node still computes its digest, because that ties the records of a database to the log.
//!
//! Limits: a node keeps its own digests for the last [`MAX_OWN_DIGESTS`] entries, and its peers' digests for the last
//! [`MAX_COMPARED_ENTRIES`] announced entries. The digests with the highest indexes are dropped first, so a node cannot
//! prevent the comparison by sending digests for entries that will never exist.

mod disagreement;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use disagreement::DigestDisagreement;
use raft_core::{LogIndex, NodeId};

use crate::NodeFailure;
use crate::metrics::Registry;
use crate::monitoring::HealthWarning;
use crate::shared::message::DigestReport;

/// The number of recent entries for which this node keeps its own digest. If the leader asks for the digest of an older
/// entry, this node does not answer.
const MAX_OWN_DIGESTS: usize = 65_536;
/// The number of entries for which the digests of peers are kept.
const MAX_COMPARED_ENTRIES: usize = 64;

/// Compares this node's digests with those of its peers, to detect replicas that have diverged. See the [module](self).
pub(crate) struct Digests {
    pub(crate) own_id: NodeId,
    /// This node's digests for the most recent entries, up to and including `last_index`.
    own_digests: VecDeque<u128>,
    last_index: LogIndex,
    /// The digests that each node has reported, by log index.
    reported: BTreeMap<LogIndex, BTreeMap<NodeId, DigestReport>>,
    /// The indexes for which the leader has requested this node's digest, and which this node has not applied yet.
    unanswered: Vec<LogIndex>,
    /// The highest index for which this node has sent its digest. Digests go to all nodes, so each is sent only once.
    last_answered_index: LogIndex,
    last_announced_index: LogIndex,
    disagreement: DigestDisagreement,
}

impl Digests {
    pub(crate) fn new(own_id: NodeId, metrics: &Registry) -> Self {
        Self {
            own_id,
            own_digests: VecDeque::new(),
            last_index: LogIndex::ZERO,
            reported: BTreeMap::new(),
            unanswered: Vec::new(),
            last_answered_index: LogIndex::ZERO,
            last_announced_index: LogIndex::ZERO,
            disagreement: DigestDisagreement::new(metrics),
        }
    }

    /// Records the digest after the entry at `index`, which was just applied.
    pub(crate) fn push(&mut self, index: LogIndex, digest: u128) {
        if index != self.last_index.next() {
            self.own_digests.clear();
        }

        self.last_index = index;
        self.own_digests.push_back(digest);
        if self.own_digests.len() > MAX_OWN_DIGESTS {
            self.own_digests.pop_front();
        }
    }

    fn digest_at(&self, index: LogIndex) -> Option<u128> {
        let returned = usize::try_from(self.last_index.0.checked_sub(index.0)?).ok()?;
        let at = self.own_digests.len().checked_sub(returned + 1)?;
        self.own_digests.get(at).copied()
    }

    /// Returns the next digest for the leader to announce, or `None` if nothing was applied since the last one.
    pub(crate) fn next_announcement(&mut self) -> Option<(LogIndex, u128)> {
        if self.last_index <= self.last_announced_index {
            return None;
        }

        let digest = self.digest_at(self.last_index)?;
        self.last_announced_index = self.last_index;
        self.record_own(self.last_index, digest);
        Some((self.last_index, digest))
    }

    /// Records the digest of a peer. If `announced`, the peer also asks for this node's digest.
    pub(crate) fn record_peer_digest(
        &mut self,
        from: NodeId,
        index: LogIndex,
        report: DigestReport,
        announced: bool,
    ) {
        let too_old = index.0.saturating_add(MAX_OWN_DIGESTS as u64) <= self.last_index.0;
        let known = self.reported.contains_key(&index);
        let is_full = self.reported.len() >= MAX_COMPARED_ENTRIES;
        if too_old || (is_full && !announced && !known) {
            return;
        }

        self.record(from, index, report);
        if announced && index > self.last_answered_index && !self.unanswered.contains(&index) {
            self.unanswered.push(index);
            if self.unanswered.len() > MAX_COMPARED_ENTRIES {
                self.unanswered.sort_unstable();
                self.unanswered.pop();
            }
        }
    }

    /// Lets this node's current digest take part in the comparison, although the leader has not asked for it.
    pub(crate) fn record_own_digest(&mut self, index: LogIndex, digest: u128) {
        if index != self.last_index {
            self.push(index, digest);
        }
        self.record_own(index, digest);
    }

    /// Forgets the digests that were compared so far, because this node's state is replaced, or an operator trusts it.
    pub(crate) fn forget_reports(&mut self) {
        self.reported.clear();
        self.unanswered.clear();
    }

    /// Records that the fingerprints, which include the digests, were equal at `index`.
    pub(crate) fn record_agreement(&mut self, index: LogIndex, now: Instant) {
        self.reported = self.reported.split_off(&index);
        self.disagreement.record_comparison(now, Some(index), None);
    }

    /// Records whether the node has noted a difference. That difference has the same metric and the same warning as a
    /// tie of digests.
    pub(crate) fn set_tied(&mut self, is_tied: bool) {
        self.disagreement.set_tied(is_tied);
    }

    fn record_own(&mut self, index: LogIndex, digest: u128) {
        let report = DigestReport {
            digest,
            is_vote: true,
        };
        self.record(self.own_id, index, report);
    }

    fn record(&mut self, from: NodeId, index: LogIndex, report: DigestReport) {
        self.reported.entry(index).or_default().insert(from, report);
        while self.reported.len() > MAX_COMPARED_ENTRIES {
            let ahead = self
                .reported
                .range(self.last_index.next()..)
                .next_back()
                .is_some();
            if ahead {
                self.reported.pop_last();
            } else {
                self.reported.pop_first();
            }
        }
    }

    /// Returns the digests that this node must send now: one for each entry that the leader has announced and this node
    /// has applied.
    pub(crate) fn take_due_digests(&mut self) -> Vec<(LogIndex, u128)> {
        let unanswered = std::mem::take(&mut self.unanswered);
        let mut answers = Vec::new();
        for index in unanswered {
            if index > self.last_index {
                self.unanswered.push(index);
                continue;
            }

            self.last_answered_index = self.last_answered_index.max(index);
            if let Some(digest) = self.digest_at(index) {
                self.record_own(index, digest);
                answers.push((index, digest));
            }
        }
        answers
    }

    /// Returns the last entry at which a majority of `voters` has the same digest as this node. A sole voter does not
    /// confirm itself.
    pub(crate) fn last_confirmed(&self, voters: &BTreeSet<NodeId>) -> Option<LogIndex> {
        if voters.len() <= 1 {
            return None;
        }

        let confirms = |reported| {
            let found = compare_digests(reported, self.own_id, voters, true);
            matches!(found, Comparison::Majority { own_digest, majority_digest } if own_digest == majority_digest)
        };
        self.reported
            .iter()
            .rfind(|(_, reported)| confirms(reported))
            .map(|(index, _)| *index)
    }

    /// Compares the digests of `voters`. If no majority agrees, the node reports the disagreement but keeps running. For
    /// a new disagreement, returns the last entry at which a majority agreed, and the entry at which the digests differ.
    ///
    /// # Errors
    /// Fails if this node's digest differs from the majority's.
    pub(crate) fn check_divergence(
        &mut self,
        voters: &BTreeSet<NodeId>,
        is_copy: bool,
        now: Instant,
    ) -> Result<Option<(LogIndex, LogIndex)>, NodeFailure> {
        // Once all nodes agree on an entry, earlier entries no longer matter, because each digest covers them.
        let agree = |reported: &BTreeMap<NodeId, DigestReport>| {
            let mut digests = reported.values().map(|it| it.digest);
            let first = digests.next();
            let all_reported = voters.iter().all(|voter| reported.contains_key(voter));
            all_reported && digests.all(|digest| Some(digest) == first)
        };
        let agreed = self.reported.iter().rfind(|(_, reported)| agree(reported));
        if let Some((&index, _)) = agreed {
            self.reported = self.reported.split_off(&index);
        }

        // A majority that agrees on an entry also agrees on all entries before it.
        let mut last_agreed = None;
        let mut differ: Option<(LogIndex, bool)> = None;
        for (&index, reported) in &self.reported {
            match compare_digests(reported, self.own_id, voters, is_copy) {
                Comparison::Majority {
                    own_digest: own,
                    majority_digest: majority,
                } if own != majority => {
                    return Err(NodeFailure::Diverged {
                        index,
                        own,
                        majority,
                    });
                }
                Comparison::Majority { .. } => {
                    last_agreed = Some(index);
                    differ = None;
                }
                Comparison::NoMajority { is_final } => {
                    if differ.is_none_or(|(_, was_final)| is_final && !was_final) {
                        differ = Some((index, is_final));
                    }
                }
                Comparison::Inconclusive => {}
            }
        }

        Ok(self
            .disagreement
            .record_comparison(now, last_agreed, differ))
    }

    /// Whether one of `voters` has voted for another digest at `index` than this node has.
    pub(crate) fn is_disputed_at(&self, index: LogIndex, voters: &BTreeSet<NodeId>) -> bool {
        let report_of = |id| self.reported.get(&index)?.get(id);
        let own = report_of(&self.own_id).map(|report| report.digest);

        voters
            .iter()
            .filter_map(report_of)
            .any(|report| report.is_vote && Some(report.digest) != own)
    }

    /// The last entry for which a majority had the same digest, as far as this process knows.
    pub(crate) fn last_agreed_index(&self) -> LogIndex {
        self.disagreement.last_agreed_index
    }

    /// Returns a warning if the replicas differ and no majority agrees.
    pub(crate) fn warning(&self) -> Option<HealthWarning> {
        self.disagreement.warning()
    }
}

/// The result of comparing the digests for one entry.
enum Comparison {
    /// This node's digest is missing, or the known digests all match but are too few to form a majority.
    Inconclusive,
    Majority {
        own_digest: u128,
        majority_digest: u128,
    },
    /// No majority has the same digest. If `is_final` is false, the voters that have not reported yet can still form a
    /// majority.
    NoMajority { is_final: bool },
}

/// Compares the digests for one entry. With `counts_all`, digests that are no votes also count towards a majority.
fn compare_digests(
    reported: &BTreeMap<NodeId, DigestReport>,
    own_id: NodeId,
    voters: &BTreeSet<NodeId>,
    counts_all: bool,
) -> Comparison {
    let Some(own_digest) = reported.get(&own_id).map(|it| it.digest) else {
        return Comparison::Inconclusive;
    };

    let reports = voters.iter().filter_map(|voter| reported.get(voter));
    let count = |digest: u128| {
        reports
            .clone()
            .filter(|report| report.digest == digest && (report.is_vote || counts_all))
            .count()
    };
    let digests = reports.clone().map(|it| it.digest);
    let Some(majority) = digests.clone().max_by_key(|digest| count(*digest)) else {
        return Comparison::Inconclusive;
    };

    let missing = voters.len() - digests.clone().count();
    let needed = raft_core::quorum::majority(voters.len());
    // A sole voter may be the one that is wrong, so it cannot outvote a learner.
    if count(majority) >= needed && (count(majority) > 1 || majority == own_digest) {
        Comparison::Majority {
            own_digest,
            majority_digest: majority,
        }
    } else if digests.clone().any(|digest| digest != own_digest) {
        let is_final = count(majority) + missing < needed;
        Comparison::NoMajority { is_final }
    } else {
        Comparison::Inconclusive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The failure of a node whose digest at entry 9 is 10 instead of 9.
    const DIVERGED_FAILURE: Result<(), NodeFailure> = Err(NodeFailure::Diverged {
        index: LogIndex(9),
        own: 10,
        majority: 9,
    });

    fn vote(digest: u128) -> DigestReport {
        DigestReport {
            digest,
            is_vote: true,
        }
    }

    fn node_digests(own: u64, through: u64, digest: impl Fn(u64) -> u128) -> Digests {
        let mut digests = Digests::new(NodeId(own), &Registry::new(NodeId(own)));
        for index in 1..=through {
            digests.push(LogIndex(index), digest(index));
        }
        digests
    }

    /// Lets the nodes exchange their digests, and returns the result of each node's check.
    fn exchange_digests(nodes: &mut [Digests]) -> Vec<Result<(), NodeFailure>> {
        let mut sent: Vec<(NodeId, LogIndex, u128, bool)> = Vec::new();
        let (index, digest) = nodes[0].next_announcement().unwrap();
        sent.push((nodes[0].own_id, index, digest, true));

        while let Some((from, index, digest, announced)) = sent.pop() {
            for node in nodes.iter_mut().filter(|node| node.own_id != from) {
                node.record_peer_digest(from, index, vote(digest), announced);
                let answers = node.take_due_digests();
                sent.extend(answers.into_iter().map(|(i, d)| (node.own_id, i, d, false)));
            }
        }

        let voters = nodes.iter().map(|node| node.own_id).collect();
        let check = |node: &mut Digests| {
            node.check_divergence(&voters, false, Instant::now())
                .map(drop)
        };
        nodes.iter_mut().map(check).collect()
    }

    #[test]
    fn a_digest_at_the_highest_index_is_not_answered() {
        let mut digests = node_digests(1, 9, u128::from);
        digests.record_peer_digest(NodeId(2), LogIndex(u64::MAX), vote(0), true);
        assert!(digests.take_due_digests().is_empty());
    }

    #[test]
    fn only_the_node_that_differs_from_the_majority_has_diverged() {
        let good = |index: u64| u128::from(index);
        let bad = |index: u64| u128::from(index) + u128::from(index >= 7);
        let mut same = [1, 2, 3].map(|id| node_digests(id, 9, good));
        assert!(exchange_digests(&mut same).iter().all(Result::is_ok));

        for wrong in 1..=3 {
            let digest = |id| move |i| if id == wrong { bad(i) } else { good(i) };
            let mut nodes = [1, 2, 3].map(|id| node_digests(id, 9, digest(id)));
            let expected = [1, 2, 3].map(|id| {
                if id == wrong {
                    DIVERGED_FAILURE
                } else {
                    Ok(())
                }
            });
            assert_eq!(exchange_digests(&mut nodes), expected);
        }
    }

    /// One node sends digests for entries that will never exist. That must not hide the divergence of another node.
    #[test]
    fn bogus_digests_do_not_hide_the_divergence_of_another_node() {
        let bad = |index: u64| u128::from(index) + 1;
        let mut nodes = [
            node_digests(1, 9, u128::from),
            node_digests(2, 9, u128::from),
            node_digests(3, 9, bad),
        ];
        for node in &mut nodes {
            for index in 0..1000 {
                let far = LogIndex(1 << 62).0 + index;
                node.record_peer_digest(NodeId(2), LogIndex(far), vote(0), index % 2 == 0);
            }
        }

        assert_eq!(
            exchange_digests(&mut nodes),
            [Ok(()), Ok(()), DIVERGED_FAILURE]
        );
    }

    #[test]
    fn digests_without_a_vote_stop_only_a_copy_and_confirm_an_outvoted_node() {
        let voters = [1, 2, 3].map(NodeId).into();
        let after = |theirs: [u128; 2]| {
            let mut digests = node_digests(1, 9, |index| u128::from(index) + 1);
            digests.next_announcement();
            for (id, digest) in (2..).zip(theirs) {
                let is_vote = id == 2;
                digests.record_peer_digest(
                    NodeId(id),
                    LogIndex(9),
                    DigestReport { digest, is_vote },
                    false,
                );
            }
            digests
        };

        let check = |is_copy| after([9, 9]).check_divergence(&voters, is_copy, Instant::now());
        assert_eq!(check(false), Ok(Some((LogIndex::ZERO, LogIndex(9)))));
        assert_eq!(check(true).map(drop), DIVERGED_FAILURE);
        assert!(after([9, 10]).is_disputed_at(LogIndex(9), &voters));
        assert!(!after([10, 9]).is_disputed_at(LogIndex(9), &voters));
        assert_eq!(after([9, 9]).last_confirmed(&voters), None);
        assert_eq!(after([9, 9]).last_confirmed(&[NodeId(1)].into()), None);
        assert_eq!(after([9, 10]).last_confirmed(&voters), Some(LogIndex(9)));
    }

    #[test]
    fn repeated_announcements_are_answered_once() {
        let mut digests = node_digests(1, 9, u128::from);
        for _ in 0..3 {
            digests.record_peer_digest(NodeId(2), LogIndex(9), vote(9), true);
            digests.record_peer_digest(NodeId(2), LogIndex(8), vote(8), true);
        }
        let mut answers = digests.take_due_digests();
        answers.sort_unstable();
        assert_eq!(answers, [(LogIndex(8), 8), (LogIndex(9), 9)]);

        digests.record_peer_digest(NodeId(2), LogIndex(9), vote(9), true);
        digests.record_peer_digest(NodeId(2), LogIndex(7), vote(7), true);
        assert_eq!(digests.take_due_digests(), []);
    }

    fn replicas_differ_warning(agreed: u64, index: u64) -> Option<HealthWarning> {
        Some(HealthWarning::ReplicasDiffer {
            agreed: LogIndex(agreed),
            index: LogIndex(index),
            is_in_minority: false,
            is_in_doubt: false,
        })
    }

    #[test]
    fn all_nodes_warn_until_a_majority_agrees_again() {
        let differ =
            |node: u64| move |i: u64| u128::from(i) + u128::from(i >= 7) * u128::from(node);
        let mut nodes = [1, 2, 3].map(|id| node_digests(id, 6, differ(id)));
        assert!(exchange_digests(&mut nodes).iter().all(Result::is_ok));
        assert!(nodes.iter().all(|node| node.warning().is_none()));

        for through in 7..=9 {
            for (node, id) in nodes.iter_mut().zip(1..) {
                node.push(LogIndex(through), differ(id)(through));
            }
            // Each check compares the already agreed entries again. Repeating that comparison must not make any node
            // fail.
            assert!(exchange_digests(&mut nodes).iter().all(Result::is_ok));
            assert!(
                nodes
                    .iter()
                    .all(|node| node.warning() == replicas_differ_warning(6, 7))
            );
        }

        // Node 3 takes over the state of node 1.
        for (node, id) in nodes.iter_mut().zip([1, 2, 1]) {
            node.push(LogIndex(10), differ(id)(10));
        }
        assert!(exchange_digests(&mut nodes)[1].is_err());
        assert!(nodes[0].warning().is_none() && nodes[2].warning().is_none());
    }

    #[test]
    fn divergence_is_detected_at_a_later_entry_if_digests_are_missing() {
        let mut digests = node_digests(1, 9, u128::from);
        let voters = [1, 2, 3].map(NodeId).into();
        digests.record_peer_digest(NodeId(2), LogIndex(8), vote(1000), true);
        digests.take_due_digests();
        assert_eq!(
            digests
                .check_divergence(&voters, false, Instant::now())
                .map(drop),
            Ok(())
        );
        assert!(digests.disagreement.differ_since.is_some());

        digests.next_announcement();
        digests.record_peer_digest(NodeId(3), LogIndex(9), vote(9), false);
        assert_eq!(
            digests
                .check_divergence(&voters, false, Instant::now())
                .map(drop),
            Ok(())
        );
        assert!(digests.disagreement.differ_since.is_none());
    }

    #[test]
    fn learners_are_compared_but_do_not_count_for_the_majority() {
        let voters = [1, 2, 3].map(NodeId).into();
        let digest = |id| move |index| u128::from(index) + u128::from(id > 3);
        let mut nodes = [1, 2, 3, 4, 5, 6].map(|id| node_digests(id, 9, digest(id)));
        exchange_digests(&mut nodes);

        for (node, id) in nodes.iter_mut().zip(1..) {
            let expected = if id > 3 { DIVERGED_FAILURE } else { Ok(()) };
            assert_eq!(
                node.check_divergence(&voters, false, Instant::now())
                    .map(drop),
                expected,
                "node {id}"
            );
        }
    }

    #[test]
    fn a_node_that_is_behind_answers_when_it_has_caught_up() {
        let mut late = node_digests(2, 5, u128::from);
        late.record_peer_digest(NodeId(1), LogIndex(7), vote(7), true);
        assert_eq!(late.take_due_digests(), []);

        late.push(LogIndex(6), 6);
        late.push(LogIndex(7), 7);
        assert_eq!(late.take_due_digests(), [(LogIndex(7), 7)]);
        assert_eq!(late.take_due_digests(), []);

        // A restored snapshot leaves a gap, and the digests before the gap are no longer known.
        late.push(LogIndex(70_000), 1);
        late.record_peer_digest(NodeId(1), LogIndex(69_000), vote(7), true);
        assert_eq!(late.take_due_digests(), []);

        let own_digests = late.reported.len();
        for index in 0..1000 {
            late.record_peer_digest(NodeId(3), LogIndex(80_000 + index), vote(0), index % 2 == 0);
        }
        assert!(
            late.reported.len() <= MAX_COMPARED_ENTRIES
                && late.unanswered.len() <= MAX_COMPARED_ENTRIES
                && own_digests < 4
        );
    }
}
