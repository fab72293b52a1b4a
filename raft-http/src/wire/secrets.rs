//! Describes which cluster secrets the members have loaded.

use std::collections::BTreeMap;

use super::{MemberReport, MemberState};

const CONFLICT: &str = "but not all nodes accept each other's secrets, so new connections fail: restart no node, and \
                        correct the files";

/// The id of a member, and its fingerprints if they are known.
type Member<'a> = (&'a str, &'a [String]);

/// Returns a line about the secrets of `members`, or `None` if none is known to have a secret.
#[must_use]
pub fn describe_secrets(members: &[MemberReport]) -> Option<String> {
    if members.iter().all(|it| it.secret_fingerprints.is_empty()) {
        return None;
    }

    let members = members.iter().map(|member| match member.state {
        // The last answer of an unreachable member says nothing about its file.
        MemberState::Unreachable => (member.id.as_str(), &[][..]),
        _ => (member.id.as_str(), &member.secret_fingerprints[..]),
    });
    Some(describe(&members.collect::<Vec<_>>()).join(", "))
}

fn describe(members: &[Member<'_>]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for &(id, fingerprints) in members {
        let secrets = match fingerprints {
            [] => "unknown".to_owned(),
            [only] => only.clone(),
            [first, second, ..] => format!("{first} (also accepts {second})"),
        };
        groups.entry(secrets).or_default().push(id);
    }

    let describe_group = |(secrets, ids): (String, Vec<&str>)| match ids[..] {
        _ if ids.len() == members.len() => format!("{secrets} on all nodes"),
        [id] => format!("{secrets} on node {id}"),
        _ => format!("{secrets} on nodes {}", ids.join(" and ")),
    };
    let mut parts: Vec<_> = groups.into_iter().map(describe_group).collect();
    if !accept_each_other(members) {
        parts.push(CONFLICT.to_owned());
    }
    parts
}

fn accept_each_other(members: &[Member<'_>]) -> bool {
    let mut presented = members.iter().filter_map(|(_, secrets)| secrets.first());
    presented.all(|secret| {
        members
            .iter()
            .all(|(_, accepted)| accepted.is_empty() || accepted.contains(secret))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter stands for a fingerprint.
    fn line(nodes: [&str; 3]) -> String {
        let fingerprints = nodes.map(|it| it.chars().map(String::from).collect::<Vec<_>>());
        let members: Vec<_> = ["1", "2", "3"]
            .into_iter()
            .zip(fingerprints.iter().map(Vec::as_slice))
            .collect();
        describe(&members).join(", ")
    }

    #[test]
    fn nodes_with_the_same_secrets_are_named_together() {
        assert_eq!(line(["a", "a", "a"]), "a on all nodes");
        assert_eq!(
            line(["a", "", "a"]),
            "a on nodes 1 and 3, unknown on node 2"
        );
        assert_eq!(
            line(["ab", "ab", "ba"]),
            "a (also accepts b) on nodes 1 and 2, b (also accepts a) on node 3"
        );
    }

    #[test]
    fn a_step_that_came_too_early_is_reported() {
        assert!(line(["a", "ba", "ab"]).ends_with(CONFLICT));
        assert!(!line(["a", "ab", "ab"]).contains(CONFLICT));
    }
}
