//! Decides from the fingerprints of one comparison which replicas agree.
//!
//! Invariants:
//! - Copies, learners and members without a fingerprint have no vote in a comparison.
//! - A majority needs at least two votes, so one edited database never puts another node in the minority.

use std::collections::BTreeSet;

use raft_core::membership::Configuration;
use raft_core::quorum::majority;
use raft_core::{LogIndex, NodeId};

use super::status::ReplicaStatus;
use crate::machine::fingerprint::Parts;
use crate::message::compare::{ComparedMember, Comparison, Verdict};

impl Comparison {
    /// Compares what the members have reported for the marker at `index`.
    pub(super) fn of<'a>(
        index: LogIndex,
        configuration: &Configuration,
        status_of: impl Fn(NodeId) -> Option<&'a ReplicaStatus>,
    ) -> Self {
        let ids = configuration.members();
        let current = |id: &NodeId| status_of(*id).filter(|it| it.marker == index);

        let versions = ids.iter().filter_map(current).map(|it| it.version);
        let version = versions
            .clone()
            .max_by_key(|version| {
                let count = versions.clone().filter(|other| other == version).count();
                (count, *version)
            })
            .flatten();

        let result_of = |id: &NodeId| {
            let status = current(id)?;
            Some((status.version, status.parts.as_ref()?))
        };
        let parts_of = |id: &NodeId| match result_of(id) {
            Some((_, Err(why))) => Err(why.as_str()),
            Some((own, Ok(parts))) if own == version => Ok(parts),
            Some(_) => Err("its program has another version"),
            None if status_of(*id).is_some_and(|it| it.is_damaged) => {
                Err("its database is damaged")
            }
            None if status_of(*id).is_some_and(|it| it.waits_at_variant) => {
                Err("it waits at a command that its program lacks")
            }
            None if status_of(*id).is_some_and(ReplicaStatus::is_paused) => {
                Err("it is outvoted, and applies nothing")
            }
            None if status_of(*id).is_some_and(|it| it.is_outvoted) => Err(
                "it is outvoted, and is unreachable or behind. If it is too far behind to catch up from the log, \
                     trust another node, and read this node's state in `set-aside`",
            ),
            None => {
                Err("it is unreachable, is behind, has just restarted, or has an older release")
            }
        };

        let is_copy = |id: &NodeId| current(id).is_some_and(|it| it.is_copy);
        let groups = [&configuration.voters, &configuration.voters_outgoing];
        let has_majority = |parts: &&Parts| {
            groups.iter().all(|voters| {
                let votes = voters
                    .iter()
                    .filter(|id| !is_copy(id) && parts_of(id) == Ok(parts));
                voters.is_empty() || votes.count() >= majority(voters.len()).max(2)
            })
        };
        let all: Vec<_> = ids.iter().filter_map(|id| parts_of(id).ok()).collect();
        let right = all.iter().copied().find(has_majority);

        let names: BTreeSet<_> = all.iter().flat_map(|parts| parts.keys()).collect();
        let differs = |name: &&String| {
            all.iter()
                .any(|parts| parts.get(*name) != all[0].get(*name))
        };
        let names: Vec<_> = names.into_iter().filter(differs).collect();

        let select = |parts: &Parts| {
            names
                .iter()
                .map(|&name| (name.clone(), parts.get(name).copied().unwrap_or_default()))
                .collect()
        };
        let members = ids.iter().map(|id| ComparedMember {
            id: *id,
            missing: parts_of(id).err().map(str::to_owned),
            is_copy: is_copy(id),
            is_in_minority: match (parts_of(id), right) {
                (Ok(own), Some(right)) => own != right,
                _ => false,
            },
            parts: parts_of(id).map(select).unwrap_or_default(),
        });

        let verdict = if names.is_empty() {
            let is_complete = groups.into_iter().flatten().all(|id| parts_of(id).is_ok());
            if is_complete {
                Verdict::Equal
            } else {
                Verdict::Incomplete
            }
        } else if right.is_some() {
            Verdict::MinorityDiffers
        } else {
            Verdict::Tie
        };

        Self {
            index,
            verdict,
            covers_state: version.is_some(),
            members: members.collect(),
        }
    }

    pub(super) fn compared(&self) -> impl Iterator<Item = &ComparedMember> {
        self.members.iter().filter(|it| it.missing.is_none())
    }

    /// Returns a member if it was compared.
    pub(super) fn member(&self, id: NodeId) -> Option<&ComparedMember> {
        self.compared().find(|it| it.id == id)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::PartHash;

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
