//! Finds out why a node knows of no leader, and logs the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use raft_core::NodeId;
use raft_core::membership::Configuration;
use raft_core::quorum::majority;
use raft_net::LocalNode;

use super::mismatch::Mismatch;
use crate::group::{GroupView, Lifecycle, Peer};
use crate::message::missing_leader::{MissingLeader, MissingVoter};
use crate::message::shell::shell_word;
use crate::shared::link::Link;

/// How long a node must be without a leader before it logs that fact. Elections usually take less time.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(5);
/// The interval between log lines while the leader is still missing.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A connected voter counts as missing if a ping has gone unanswered for at least this long, and for at least two
/// election timeouts.
const MIN_PING_TIMEOUT: Duration = Duration::from_secs(2);

/// Measures how long a node has had no leader, and no connection to other voters.
#[derive(Debug, Default)]
pub(crate) struct LeaderlessMonitor {
    /// When the current period without a leader began. `None` if the node has a leader.
    leaderless_since: Option<Instant>,
    /// When to write the next log line about the missing leader.
    next_log_at: Option<Instant>,
    /// The missing voters, and when each of them was first missing.
    missing_voters: BTreeMap<NodeId, Instant>,
}

impl LeaderlessMonitor {
    /// Returns why there is no leader, or `None` if there is one. Logs the reason if the leader stays missing.
    pub(crate) fn check<L: Link>(
        &mut self,
        view: &GroupView<L>,
        local: &LocalNode,
    ) -> Option<MissingLeader> {
        let now = view.now.instant;
        let Lifecycle::Running(raft) = &view.life else {
            *self = Self::default();
            return None;
        };
        let configuration = raft.configuration();
        let voters = &configuration.voters | &configuration.voters_outgoing;

        let limit = view.offline_timeout().max(MIN_PING_TIMEOUT);
        let answers = |peer: &Peer<L>| {
            let round_trip = peer.link.stats().round_trip;
            peer.connected && round_trip.is_none_or(|trip| trip.last < limit)
        };
        let is_missing = |id: &NodeId| *id != view.id && !view.peers.get(id).is_some_and(answers);
        let missing: BTreeSet<_> = voters.iter().copied().filter(is_missing).collect();
        self.set_missing_voters(&missing, now);

        if raft.leader().is_some() || voters.is_empty() {
            self.leaderless_since = None;
            self.next_log_at = None;
            return None;
        }
        let since = *self.leaderless_since.get_or_insert(now);

        let is_quorum_lost = is_quorum_lost(configuration, &missing);
        let refuses = |id: &NodeId| view.peers.get(id).is_some_and(|peer| peer.refuses);
        let refused_by: Vec<_> = missing.iter().copied().filter(refuses).collect();
        let has_mismatch = |id: &NodeId| {
            let refusal = view.peers.get(id).and_then(|peer| peer.refusal.as_ref());
            refusal.and_then(Mismatch::of).is_some()
        };
        let mismatched: Vec<_> = missing.iter().copied().filter(has_mismatch).collect();
        let may_recover = is_quorum_lost && refused_by.is_empty() && mismatched.is_empty();

        let mut left = &voters - &missing;
        left.insert(view.id);
        let left: Vec<_> = left.into_iter().collect();
        let recover = match view.config.data_folder() {
            Some(folder) if may_recover => Some(recovery_command(folder, &left)),
            _ => None,
        };

        let missing = self.missing_voters.iter().map(|(id, since)| MissingVoter {
            id: *id,
            address: view.address_of(*id, local).unwrap_or_default(),
            lasted: now - *since,
            why: match view.peers.get(id) {
                Some(peer) if peer.connected => "connected, but does not answer pings".to_owned(),
                _ => view.disconnect_reason_of(*id),
            },
        });
        let explained = MissingLeader {
            lasted: now - since,
            voters: voters.into_iter().collect(),
            missing: missing.collect(),
            is_quorum_lost,
            recover,
            refused_by,
            mismatched,
        };

        if self.should_log(since, now) {
            tracing::warn!("{explained}");
        }
        Some(explained)
    }

    /// Records which voters are missing now.
    fn set_missing_voters(&mut self, missing: &BTreeSet<NodeId>, now: Instant) {
        self.missing_voters.retain(|id, _| missing.contains(id));
        for id in missing {
            self.missing_voters.entry(*id).or_insert(now);
        }
    }

    /// Whether it is time to log the missing leader. `since` is when the leader went missing.
    fn should_log(&mut self, since: Instant, now: Instant) -> bool {
        let is_due = now >= self.next_log_at.unwrap_or(since + FIRST_LOG_DELAY);
        if is_due {
            self.next_log_at = Some(now + LOG_INTERVAL);
        }
        is_due
    }
}

/// Whether the voters that are not `missing` are too few for a majority. In a joint configuration, each half needs its
/// own majority.
fn is_quorum_lost(configuration: &Configuration, missing: &BTreeSet<NodeId>) -> bool {
    let halves = [&configuration.voters, &configuration.voters_outgoing];
    halves.into_iter().any(|voters| {
        let left = voters.difference(missing).count();
        !voters.is_empty() && left < majority(voters.len())
    })
}

/// Returns the shell command that lets the remaining nodes, listed in `left`, continue without the missing ones.
fn recovery_command(folder: &Path, left: &[NodeId]) -> String {
    let folder = shell_word(&folder.to_string_lossy());
    let left: Vec<_> = left.iter().map(NodeId::to_string).collect();
    format!("raftctl recover {folder} --voters {}", left.join(","))
}

#[cfg(test)]
mod tests {
    use raft_core::membership::{Change, MemberChange, apply};

    use super::*;

    fn node_set(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn a_quorum_is_lost_when_half_of_the_voters_are_missing() {
        for (voters, missing, lost) in [
            (1, &[1][..], true),
            (2, &[2], true),
            (3, &[2], false),
            (3, &[2, 3], true),
            (4, &[3, 4], true),
            (5, &[4, 5], false),
        ] {
            let configuration = Configuration::of((1..=voters).map(NodeId));
            assert_eq!(
                is_quorum_lost(&configuration, &node_set(missing)),
                lost,
                "{voters} {missing:?}"
            );
        }

        // In a joint configuration, each half needs its own majority.
        let steps = [2, 3].map(|id| MemberChange::AddVoter(NodeId(id))).to_vec();
        let joint = apply(&Configuration::of([NodeId(1)]), &Change::Auto(steps)).unwrap();
        assert!(!is_quorum_lost(&joint, &node_set(&[3])));
        assert!(is_quorum_lost(&joint, &node_set(&[1])));
    }

    #[test]
    fn the_text_names_the_missing_voters_and_the_solution() {
        let missing = |id, seconds| MissingVoter {
            id: NodeId(id),
            address: format!("127.0.0.1:700{id}"),
            lasted: Duration::from_secs(seconds),
            why: "connection refused".to_owned(),
        };
        let mut leader = MissingLeader {
            lasted: Duration::from_millis(34_900),
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            missing: vec![missing(2, 35), missing(3, 12)],
            is_quorum_lost: true,
            recover: Some(recovery_command(Path::new("data/1"), &[NodeId(1)])),
            refused_by: Vec::new(),
            mismatched: Vec::new(),
        };
        assert_eq!(
            leader.to_string(),
            "no leader has been known for 34 s: 2 of 3 voters must run and reach each other. Missing: node 2 at \
             127.0.0.1:7002 for 35 s (connection refused), node 3 at 127.0.0.1:7003 for 12 s (connection refused). Start the \
             missing voters again. Only if their data is lost for good, stop the remaining nodes, and run this on the data folder of each: \
             `raftctl recover data/1 --voters 1`"
        );

        leader.refused_by = vec![NodeId(2)];
        let text = leader.to_string();
        assert!(text.ends_with(
            "refused by node 2: keep its data folder, check that `raftctl status` shows a healthy majority there, and \
             let it `join` again with an empty folder"
        ));
        assert!(!text.contains("recover"), "{text}");

        leader.refused_by.clear();
        leader.is_quorum_lost = false;
        leader.recover = None;
        leader.missing.truncate(1);
        assert!(
            leader
                .to_string()
                .ends_with("for 35 s (connection refused)")
        );

        leader.missing.clear();
        assert!(leader.to_string().ends_with("is connected to all 3 voters"));
    }

    #[test]
    fn the_path_in_the_command_is_quoted_for_the_shell() {
        let two = [NodeId(1), NodeId(4)];
        let of = |folder| recovery_command(Path::new(folder), &two);
        assert_eq!(of("data/1"), "raftctl recover data/1 --voters 1,4");
        assert_eq!(of("it's a"), r"raftctl recover 'it'\''s a' --voters 1,4");
    }

    #[test]
    fn a_missing_leader_is_logged_after_a_while_and_then_each_minute() {
        let mut watchdog = LeaderlessMonitor::default();
        let begin = Instant::now();
        let due = [0, 4, 5, 6, 64, 65].map(|seconds| {
            let now = begin + Duration::from_secs(seconds);
            watchdog.should_log(begin, now)
        });
        assert_eq!(due, [false, false, true, false, false, true]);

        watchdog.set_missing_voters(&node_set(&[2, 3]), begin);
        let later = begin + FIRST_LOG_DELAY;
        watchdog.set_missing_voters(&node_set(&[2, 4]), later);
        let missing: Vec<_> = watchdog.missing_voters.into_iter().collect();
        assert_eq!(missing, [(NodeId(2), begin), (NodeId(4), later)]);
    }
}
