//! Invalid settings, recovered logs and messages, with a case for each possible problem.

use std::sync::Arc;

use raft_core::membership::{ChangeError, Configuration};
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, Config, ConfigError,
    DurableMessage, Effect, Envelope, Input, InstallSnapshot, InvalidMessage, LogId, LogIndex,
    Message, NodeId, OpenMessage, PreVoteResponse, Raft, ReadBatch, ReadIndexResponse, Recovered,
    SnapshotMeta, Term,
};

use crate::support::node::{Node, config, disk, entry, heartbeat, log_id, request_vote};

fn config_error(config: Config) -> Option<ConfigError> {
    Raft::new(config, Recovered::default()).err()
}

#[test]
fn each_setting_has_a_minimum() {
    type MinimumCase = (fn(&mut Config), &'static str, u64);
    let least: [MinimumCase; 10] = [
        (|c| c.heartbeat_ticks = 0, "heartbeat_ticks", 1),
        (
            |c| c.election_timeout_ticks_min = 2,
            "election_timeout_ticks_min",
            3,
        ),
        (
            |c| c.election_timeout_ticks_max = 10,
            "election_timeout_ticks_max",
            11,
        ),
        (|c| c.reads_max = 0, "reads_max", 1),
        (|c| c.append_entries_max = 0, "append_entries_max", 1),
        (|c| c.append_bytes_max = 0, "append_bytes_max", 1),
        (|c| c.append_bytes_idle_max = 0, "append_bytes_idle_max", 1),
        (|c| c.inflight_max = 0, "inflight_max", 1),
        (|c| c.inflight_bytes_max = 0, "inflight_bytes_max", 1),
        (|c| c.uncommitted_bytes_max = 0, "uncommitted_bytes_max", 1),
    ];

    for (set, name, least) in least {
        let mut config = config(3);
        set(&mut config);
        let error = config_error(config);
        let expected =
            |what: &str, value: u64, min: u64| what == name && (value, min) == (least - 1, least);
        assert!(
            matches!(error, Some(ConfigError::TooSmall { what, value, min }) if expected(what, value, min)),
            "{name}: {error:?}"
        );
    }
}

#[test]
fn a_node_needs_an_id_valid_members_and_a_possible_lease() {
    let mut id_zero = config(3);
    id_zero.id = NodeId(0);
    assert_eq!(config_error(id_zero), Some(ConfigError::NodeIdZero));
    let mut twofold = config(3);
    twofold.initial.learners.insert(NodeId(3));
    let members = ConfigError::Members(ChangeError::NotAMember(NodeId(3)));
    assert_eq!(config_error(twofold), Some(members));
    for (drift, none) in [(8, false), (9, true), (u32::MAX, true)] {
        let mut config = config(3);
        config.lease_drift_ticks = Some(drift);
        let no_lease = matches!(config_error(config), Some(ConfigError::NoLease { .. }));
        assert_eq!(no_lease, none, "{drift}");
    }
}

/// Each case makes a different field of the recovered log inconsistent. With such a log, the node would send incorrect
/// messages.
#[test]
fn an_inconsistent_recovered_log_is_rejected() {
    let configuration = Configuration::of([1, 2, 3].map(NodeId));
    let snapshot = |last, configuration: &Configuration| {
        let configuration = Arc::new(configuration.clone());
        Some(SnapshotMeta {
            last,
            configuration,
        })
    };

    // The valid log has entries 3 to 6 and a snapshot that ends at index 4. The last three entries are in memory.
    let mut good = disk(3, None, &[1, 1, 1, 2, 2, 3]).recover(3);
    good.log_start = log_id(1, 2);
    good.terms = vec![log_id(1, 3), log_id(2, 4), log_id(3, 6)];
    good.snapshot = snapshot(log_id(2, 4), &configuration);
    good.configurations = vec![(LogIndex(5), configuration.clone())];
    good.applied = LogIndex(6);

    let start = |recovered: &Recovered| Raft::new(config(3), recovered.clone());
    assert!(start(&good).is_ok());

    let mut twofold = configuration.clone();
    twofold.learners.insert(NodeId(3));
    type CorruptionCase = (&'static str, Box<dyn Fn(&mut Recovered)>);
    let broken: Vec<CorruptionCase> = vec![
        (
            "a term without an index",
            Box::new(|r| r.log_start = log_id(1, 0)),
        ),
        ("a start behind the snapshot", {
            Box::new(|r| {
                r.log_start = log_id(2, 5);
                r.terms = vec![log_id(3, 6)];
                r.tail.drain(..2);
            })
        }),
        ("a snapshot behind the last entry", {
            Box::new(|r| r.snapshot.as_mut().unwrap().last = log_id(3, 7))
        }),
        ("a snapshot of another log", {
            Box::new(|r| r.snapshot.as_mut().unwrap().last = log_id(1, 4))
        }),
        ("more applied than there is", Box::new(|r| r.applied.0 = 7)),
        ("more in memory than there is", {
            Box::new(|r| r.tail = (0..8).map(|at| entry(1, at)).collect())
        }),
        ("a run of terms before the start", {
            Box::new(|r| r.terms[0] = log_id(1, 2))
        }),
        ("a run that is older than the start", {
            Box::new(|r| r.log_start.term = Term(2))
        }),
        ("two runs at one index", {
            Box::new(|r| r.terms[1].index = LogIndex(3))
        }),
        (
            "two runs of one term",
            Box::new(|r| r.terms.insert(2, log_id(2, 5))),
        ),
        // These cases clear the in-memory entries, which would otherwise reveal the same problem through another check.
        ("a last run of another term", {
            Box::new(|r| {
                r.terms = vec![log_id(1, 3), log_id(2, 4)];
                r.tail = vec![];
            })
        }),
        ("a last run behind the last entry", {
            Box::new(|r| {
                r.terms[2].index = LogIndex(7);
                r.tail = vec![];
            })
        }),
        ("entries, and no run of them", {
            Box::new(|r| {
                r.log_start = log_id(3, 5);
                r.terms = vec![];
                r.tail = vec![];
                r.snapshot.as_mut().unwrap().last = log_id(3, 5);
            })
        }),
        ("an entry at another index", {
            Box::new(|r| r.tail[1].id.index = LogIndex(4))
        }),
        ("an entry of another term", {
            Box::new(|r| r.tail[1].id.term = Term(3))
        }),
        ("configurations out of order", {
            Box::new(|r| r.configurations.push(r.configurations[0].clone()))
        }),
        ("a configuration behind the last entry", {
            Box::new(|r| r.configurations[0].0 = LogIndex(7))
        }),
        ("a configuration that cannot be", {
            let twofold = twofold.clone();
            Box::new(move |r| r.configurations[0].1 = twofold.clone())
        }),
        ("a snapshot's configuration that cannot be", {
            Box::new(move |r| r.snapshot = snapshot(log_id(2, 4), &twofold))
        }),
    ];

    for (what, breaking) in broken {
        let mut recovered = good.clone();
        breaking(&mut recovered);
        let error = start(&recovered).err();
        assert!(matches!(error, Some(ConfigError::Recovered(_))), "{what}");
    }
}

#[test]
fn a_recovered_log_can_have_any_valid_length() {
    for (last, starts) in [(LogIndex::LIMIT.0, true), (LogIndex::LIMIT.0 + 1, false)] {
        let mut recovered = disk(1, None, &[]).recover(0);
        let last = log_id(1, last);
        recovered.log_start = last;
        recovered.last = last;
        let configuration = Arc::new(Configuration::of([NodeId(1)]));
        recovered.snapshot = Some(SnapshotMeta {
            last,
            configuration,
        });
        assert_eq!(Raft::new(config(3), recovered).is_ok(), starts);
    }
}

fn validation_error(
    node: &Node,
    from: u64,
    to: u64,
    message: impl Into<Message>,
) -> Option<InvalidMessage> {
    let from = NodeId(from);
    let to = NodeId(to);
    let message = message.into();
    node.raft.validate(&Envelope { from, to, message }).err()
}

#[test]
fn messages_with_a_wrong_sender_or_receiver_are_invalid() {
    let node = Node::new(1, None, &[]);
    for (from, to, misdirected) in [(2, 1, false), (2, 3, true), (1, 1, true), (0, 1, true)] {
        let reason = misdirected.then_some(InvalidMessage::Misdirected);
        assert_eq!(validation_error(&node, from, to, heartbeat(1, 0)), reason);
    }
}

#[test]
fn a_follower_ignores_impossible_log_positions() {
    let node = Node::new(1, None, &[1]);
    let term = Term(1);
    let limit = LogIndex::LIMIT.0;
    let append = |prev, entries: &[raft_core::Entry]| {
        OpenMessage::AppendEntries(AppendEntries {
            term,
            prev,
            entries: entries.into(),
            commit: LogIndex(0),
        })
    };
    let read = |index| {
        let batch = ReadBatch::default();
        let index = Some(LogIndex(index));
        OpenMessage::ReadIndexResponse(ReadIndexResponse { term, batch, index })
    };
    let commit = |commit| {
        let commit = LogIndex(commit);
        OpenMessage::CommitAdvanced(CommitAdvanced { term, commit })
    };

    for (message, reason) in [
        (append(log_id(1, 1), &[entry(1, 2), entry(1, 3)]), None),
        (
            append(log_id(1, 1), &[entry(1, 2), entry(1, 4)]),
            Some(InvalidMessage::Run),
        ),
        (
            append(log_id(1, 1), &[entry(1, 3)]),
            Some(InvalidMessage::Run),
        ),
        (
            append(log_id(1, 1), &[entry(1, 1)]),
            Some(InvalidMessage::Run),
        ),
        (append(log_id(1, limit - 1), &[entry(1, limit)]), None),
        (
            append(log_id(1, limit), &[entry(1, limit + 1)]),
            Some(InvalidMessage::Run),
        ),
        (
            append(log_id(1, limit + 1), &[]),
            Some(InvalidMessage::Position),
        ),
        (read(limit), None),
        (read(limit + 1), Some(InvalidMessage::Position)),
        (commit(1), None),
        (commit(2), Some(InvalidMessage::Commit)),
    ] {
        assert_eq!(
            validation_error(&node, 2, 1, message.clone()),
            reason,
            "{message:?}"
        );
    }

    let vote = |index| validation_error(&node, 2, 1, request_vote(2, log_id(1, index)));
    assert_eq!(
        (vote(limit), vote(limit + 1)),
        (None, Some(InvalidMessage::Position))
    );
}

/// Late responses can refer to entries that are no longer in the log, and are no sign of a faulty sender.
#[test]
fn only_a_leader_can_validate_acknowledgements() {
    let accepted = |term, matched| {
        let matched = LogIndex(matched);
        let outcome = AppendOutcome::Accepted { matched };
        let term = Term(term);
        DurableMessage::AppendResponse(AppendResponse { term, outcome })
    };
    let follower = Node::new(2, None, &[1]);
    assert_eq!(validation_error(&follower, 3, 1, accepted(2, 9)), None);
    let leader = Node::leader(config(3), 1, &[1]);
    assert_eq!(validation_error(&leader, 3, 1, accepted(1, 9)), None);
    let reason = Some(InvalidMessage::Acknowledged);
    assert_eq!(validation_error(&leader, 3, 1, accepted(2, 9)), reason);
}

/// A node that is still in term 0 rejects pre-votes with a response of term 0. No other message may have term 0, and no
/// message may have a term above `Term::MAX`.
#[test]
fn out_of_range_terms_are_invalid() {
    let answer = |term, granted| {
        let term = Term(term);
        OpenMessage::PreVoteResponse(PreVoteResponse { term, granted })
    };
    let first = Node::new(0, None, &[]);
    assert_eq!(validation_error(&first, 2, 1, answer(0, false)), None);
    assert_eq!(
        validation_error(&first, 2, 1, answer(0, true)),
        Some(InvalidMessage::TermZero)
    );
    let last = Node::new(Term::MAX.0 - 1, None, &[]);
    let judge = |term| validation_error(&last, 2, 1, heartbeat(term, 0));
    assert_eq!(judge(Term::MAX.0), None);
    assert_eq!(judge(Term::MAX.0 + 1), Some(InvalidMessage::TermBeyond));
}

#[test]
fn a_snapshot_from_an_invalid_sender_is_ignored() {
    for from in [0, 1] {
        let mut node = Node::new(1, None, &[]);
        let configuration = Arc::new(Configuration::of([1, 2, 3].map(NodeId)));
        let last = log_id(1, 5);
        let snapshot = SnapshotMeta {
            last,
            configuration,
        };
        let from = NodeId(from);
        let term = Term(1);
        let message = InstallSnapshot { term, snapshot };
        let reason = InvalidMessage::Misdirected;
        let effects = node.step(Input::SnapshotReceived { from, message });
        assert_eq!(effects, [Effect::Ignored { from, reason }]);
        assert_eq!(node.raft.last(), LogId::ZERO);
    }
}

/// With too many unfinished writes, a node ignores all messages that need another one.
#[test]
fn a_node_whose_disk_hangs_ignores_messages_that_need_a_write() {
    let full = || {
        let mut node = Node::new(2, None, &[1]);
        (0..1_000).for_each(|_| drop(node.receive_append(2, 2, log_id(1, 1), &[], 1)));
        node
    };
    assert_eq!(full().receive_durable(3, request_vote(2, log_id(1, 1))), []);
    let mut node = full();
    assert_eq!(node.receive_open(3, heartbeat(9, 0)), []);
    assert_eq!(node.raft.term(), Term(2));
    let configuration = Arc::new(Configuration::of([1, 2, 3].map(NodeId)));
    let last = log_id(2, 5);
    let snapshot = SnapshotMeta {
        last,
        configuration,
    };
    let from = NodeId(2);
    let term = Term(2);
    let message = InstallSnapshot { term, snapshot };
    assert_eq!(node.step(Input::SnapshotReceived { from, message }), []);
    // A leader with a stuck disk still learns that it was deposed.
    let mut leader = Node::leader(config(1), 1, &[]);
    (0..1_000).for_each(|_| drop(leader.step(Input::Propose(vec!["a".into()]))));
    leader.receive_open(3, heartbeat(9, 0));
    assert_eq!(leader.raft.term(), Term(9));
}
