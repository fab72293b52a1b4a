//! Decides from the fingerprints of one comparison which replicas agree.
//!
//! Invariants:
//! - Copies, learners and members without a fingerprint have no vote in a comparison.
//! - A majority needs at least two votes, so one edited database never puts another node in the minority.
//! - If one member ignores its responses, the verdict ignores those of all members. Otherwise, that member could equal two
//!   members that differ from each other.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::membership::Configuration;
use raft_core::quorum::majority;
use raft_core::{LogIndex, NodeId};

use super::RESPONSES;
use crate::comparison::PartHash;
use crate::group::ReplicaStatus;
use crate::machine::fingerprint::Parts;
use crate::message::compare::{ComparedMember, Comparison, Verdict};

/// The fewest votes that form a majority. A cluster's only voter may itself have the edited database.
const MIN_VOTES: usize = 2;

/// What one member contributes to a comparison.
struct Ballot<'a> {
    /// The member's fingerprint, or the reason why the member cannot be compared.
    fingerprint: Result<Parts, &'a str>,
    /// The hash of the member's responses, if it was left out of `fingerprint`.
    ignored_responses: Option<PartHash>,
    compares_responses: bool,
    /// Whether the member's state came from another node or is in doubt, and no comparison has confirmed it since.
    is_copy: bool,
}

type Ballots<'a> = BTreeMap<NodeId, Ballot<'a>>;

impl Comparison {
    /// Compares what the members have reported for the marker at `index`.
    pub(super) fn of<'a>(
        index: LogIndex,
        configuration: &Configuration,
        status_of: impl Fn(NodeId) -> Option<&'a ReplicaStatus>,
    ) -> Self {
        let ids = configuration.members();
        let statuses = ids
            .iter()
            .filter_map(|id| status_of(*id))
            .filter(|status| status.marker == index);
        let version = most_common_version(statuses.clone());
        let covers_responses = !statuses.clone().any(|status| status.ignores_responses);

        let ballot = |id| Ballot::new(status_of(id), index, version, covers_responses);
        let ballots: Ballots<'_> = ids.iter().map(|&id| (id, ballot(id))).collect();

        let fingerprints: Vec<&Parts> = ballots
            .values()
            .filter_map(|ballot| ballot.fingerprint.as_ref().ok())
            .collect();
        let differing = differing_parts(&fingerprints);
        let winner = fingerprints
            .iter()
            .copied()
            .find(|fingerprint| has_majority(fingerprint, configuration, &ballots));

        // A voter that was not compared may differ, so the replicas count as equal only if no voter is missing.
        let covers_all_voters = ballots
            .iter()
            .all(|(id, ballot)| ballot.fingerprint.is_ok() || !configuration.votes(*id));
        let verdict = match winner {
            _ if differing.is_empty() && covers_all_voters => Verdict::Equal,
            _ if differing.is_empty() => Verdict::Incomplete,
            Some(_) => Verdict::MinorityDiffers,
            None => Verdict::Tie,
        };

        Self {
            index,
            verdict,
            covers_state: version.is_some(),
            covers_responses,
            members: ballots
                .iter()
                .map(|(&id, ballot)| ballot.to_member(id, winner, &differing))
                .collect(),
        }
    }

    pub(super) fn compared(&self) -> impl Iterator<Item = &ComparedMember> {
        self.members.iter().filter(|it| it.missing.is_none())
    }

    /// Returns a member if it was compared.
    pub(super) fn member(&self, id: NodeId) -> Option<&ComparedMember> {
        self.compared().find(|it| it.id == id)
    }

    /// Whether a majority of the voters was compared, in a comparison without a difference. Among the copies, only member
    /// `id` counts: the others may have their states from it.
    pub(super) fn confirms(&self, id: NodeId, configuration: &Configuration) -> bool {
        is_majority(configuration, |voter| {
            self.member(voter)
                .is_some_and(|it| !it.is_copy || it.id == id)
        })
    }

    /// Whether a member with a vote has other responses than member `id`.
    pub(super) fn disputes_responses(&self, id: NodeId, configuration: &Configuration) -> bool {
        let responses = |member: &ComparedMember| {
            let compared = member.parts.get(RESPONSES).copied();
            compared.or(member.ignored_responses)
        };
        let own = self.member(id).and_then(responses);

        self.compared()
            .filter(|member| configuration.votes(member.id) && !member.is_copy)
            .any(|member| responses(member) != own)
    }

    /// Whether the responses differ, although the verdict does not show it.
    pub(super) fn has_ignored_difference(&self) -> bool {
        let mut hashes = self.compared().map(|member| member.ignored_responses);
        let first = hashes.next();
        hashes.any(|hash| Some(hash) != first)
    }

    /// Lists the first few parts that differ, for a log line.
    pub(super) fn describe_parts(&self) -> String {
        let names: Vec<_> = self
            .compared()
            .take(1)
            .flat_map(|member| member.parts.keys())
            .take(10)
            .collect();
        format!("{names:?}")
    }
}

impl<'a> Ballot<'a> {
    /// Reads a member's last `status`, for the comparison at `marker` among the programs with `version`.
    fn new(
        status: Option<&'a ReplicaStatus>,
        marker: LogIndex,
        version: Option<u32>,
        covers_responses: bool,
    ) -> Self {
        // A fingerprint from another marker describes the state at another entry.
        let current = status.filter(|status| status.marker == marker);

        let fingerprint = match current.map(|status| (&status.parts, status.version)) {
            Some((Some(Ok(parts)), own)) if own == version => Ok(parts),
            Some((Some(Ok(_)), _)) => Err("its program has another version"),
            Some((Some(Err(why)), _)) => Err(why.as_str()),
            Some((None, _)) | None => Err(explain_missing_fingerprint(status)),
        };
        let ignored_responses = match fingerprint {
            Ok(parts) if !covers_responses => parts.get(RESPONSES).copied(),
            _ => None,
        };

        Self {
            fingerprint: fingerprint.map(|parts| compared_parts(parts, covers_responses)),
            ignored_responses,
            compares_responses: current.is_none_or(|status| !status.ignores_responses),
            is_copy: current.is_some_and(|status| status.is_copy),
        }
    }

    /// A copy has no vote, because it only repeats its source. One edited database could otherwise form a majority
    /// with its own copies.
    fn votes_for(&self, fingerprint: &Parts) -> bool {
        !self.is_copy && self.fingerprint.as_ref() == Ok(fingerprint)
    }

    /// Describes the member `id` for the operator. `winner` is the fingerprint of the majority, and `differing` has the
    /// names of the parts to list.
    fn to_member(
        &self,
        id: NodeId,
        winner: Option<&Parts>,
        differing: &[&String],
    ) -> ComparedMember {
        let mut member = ComparedMember {
            id,
            missing: self.fingerprint.as_ref().err().map(|why| why.to_string()),
            is_copy: self.is_copy,
            is_in_minority: false,
            parts: Default::default(),
            compares_responses: self.compares_responses,
            ignored_responses: self.ignored_responses,
        };

        if let Ok(own) = &self.fingerprint {
            member.is_in_minority = winner.is_some_and(|winner| own != winner);
            member.parts = differing
                .iter()
                .map(|&name| (name.clone(), own.get(name).copied().unwrap_or_default()))
                .collect();
        }
        member
    }
}

/// Returns the parts of a member's fingerprint that count in a comparison.
pub(super) fn compared_parts(reported: &Parts, covers_responses: bool) -> Parts {
    let mut parts = reported.clone();
    if !covers_responses {
        parts.remove(RESPONSES);
    }
    parts
}

fn explain_missing_fingerprint(status: Option<&ReplicaStatus>) -> &'static str {
    match status {
        Some(status) if status.is_damaged => "its database is damaged",
        Some(status) if status.waits_at_variant => "it waits at a command that its program lacks",
        Some(status) if status.is_paused() => "it is outvoted, and applies nothing",
        Some(status) if status.is_outvoted_or_halted => {
            "it is outvoted, and is unreachable or behind. If it is too far behind to catch up from the log, trust \
             another node, and read this node's state in `set-aside`"
        }
        _ => "it is unreachable, is behind, or has just restarted",
    }
}

/// Returns the version of the state machine that most members have reported, and the newest one in a tie.
/// Only programs with this version are compared, because another version may hash the same state differently.
fn most_common_version<'a>(statuses: impl Iterator<Item = &'a ReplicaStatus>) -> Option<u32> {
    let mut counts = BTreeMap::<Option<u32>, usize>::new();
    for status in statuses {
        *counts.entry(status.version).or_default() += 1;
    }

    let (version, _) = counts
        .into_iter()
        .max_by_key(|&(version, count)| (count, version))?;
    version
}

/// Whether a majority of the voters has voted for `fingerprint`.
fn has_majority(fingerprint: &Parts, configuration: &Configuration, ballots: &Ballots<'_>) -> bool {
    is_majority(configuration, |id| {
        ballots
            .get(&id)
            .is_some_and(|ballot| ballot.votes_for(fingerprint))
    })
}

/// Whether a majority of the voters `agrees`. During a change of the voters, that must hold for both the old and the new
/// ones, as in an election.
fn is_majority(configuration: &Configuration, agrees: impl Fn(NodeId) -> bool) -> bool {
    [&configuration.voters, &configuration.voters_outgoing]
        .into_iter()
        .filter(|voters| !voters.is_empty())
        .all(|voters| {
            let votes = voters.iter().filter(|id| agrees(**id)).count();
            votes >= majority(voters.len()).max(MIN_VOTES)
        })
}

/// Returns the names of the parts, such as tables, that differ between the fingerprints or that only some of them have.
fn differing_parts<'a>(fingerprints: &[&'a Parts]) -> Vec<&'a String> {
    let names: BTreeSet<_> = fingerprints.iter().flat_map(|parts| parts.keys()).collect();
    names
        .into_iter()
        .filter(|&name| {
            let first = fingerprints[0].get(name);
            fingerprints.iter().any(|parts| parts.get(name) != first)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is the state of one member. `*` marks a copy, `~` a learner, `+` a newer version, and `-` no answer.
    fn compare(states: &str) -> (Verdict, Vec<u64>) {
        let mut configuration = Configuration::default();
        let mut statuses = BTreeMap::new();
        for (id, word) in (1..).map(NodeId).zip(states.split(' ')) {
            if word.contains('~') {
                configuration.learners.insert(id);
            } else {
                configuration.voters.insert(id);
            }

            let hash = PartHash {
                rows: 1,
                hash: word.as_bytes()[0].into(),
            };
            let status = ReplicaStatus {
                marker: LogIndex(if word == "-" { 8 } else { 9 }),
                parts: Some(Ok([("table".to_owned(), hash)].into())),
                version: Some(word.contains('+').into()),
                is_copy: word.contains('*'),
                ..ReplicaStatus::default()
            };
            statuses.insert(id, status);
        }

        let found = Comparison::of(LogIndex(9), &configuration, |id| statuses.get(&id));
        let minority = found
            .compared()
            .filter(|member| member.is_in_minority)
            .map(|member| member.id.0)
            .collect();
        (found.verdict, minority)
    }

    #[test]
    fn only_independent_votes_form_a_majority() {
        use Verdict::*;
        for (states, verdict, minority) in [
            ("a", Equal, &[][..]),
            ("a a* a*", Equal, &[]),
            ("a a -", Incomplete, &[]),
            ("a a b+", Incomplete, &[]),
            ("b a a", MinorityDiffers, &[1]),
            ("b b* a a a", MinorityDiffers, &[1, 2]),
            ("a a a b~", MinorityDiffers, &[4]),
            ("b b* a", Tie, &[]),
            ("a b -", Tie, &[]),
            ("a b c", Tie, &[]),
            ("a b c+", Tie, &[]),
            ("a a b - -", Tie, &[]),
            ("a b - a~", Tie, &[]),
            ("b a~", Tie, &[]),
        ] {
            assert_eq!(compare(states), (verdict, minority.to_vec()), "{states}");
        }
    }
}
