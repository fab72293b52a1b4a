//! Invalid input from a hostile or faulty peer, disk or caller. The node ignores the message or stops. It never panics,
//! and never continues with a wrong log.

use std::sync::Arc;

use crate::support::disk::Disk;
use crate::support::node::{
    Node, config, disk, entry, heartbeat, log_id, request_vote, sent_messages,
};
use raft_core::membership::Configuration;
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, Config, DurableMessage, Effect, Entry, EntryKind,
    HeartbeatResponse, Input, InstallSnapshot, InvalidMessage, LogId, LogIndex, Message, NodeId,
    OpenMessage, PreVote, PreVoteResponse, Raft, ReadBatch, ReadIndex, ReadIndexResponse, Role,
    Round, SnapshotMeta, TERM_LEAP_MAX, Term, TimeoutNow, Violation, VoteResponse, WriteId,
};

/// Returns why a message was ignored, and checks that it had no other effect.
fn ignore_reason(effects: &[Effect]) -> InvalidMessage {
    match effects {
        [Effect::Ignored { reason, .. }] => *reason,
        other => panic!("{other:?}"),
    }
}

/// If a leader contradicts a committed entry, the guarantees of Raft are already broken. The node stops, because it
/// cannot decide which entry is right.
#[test]
fn a_violation_of_safety_stops_the_node() {
    let mut node = Node::new(1, None, &[]);
    node.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 1);
    let effects = node.receive_append(3, 2, LogId::ZERO, &[entry(2, 1)], 1);
    let conflict = |e: &Effect| matches!(e, Effect::Halt(Violation::CommittedConflict { .. }));
    assert!(effects.iter().any(conflict), "{effects:?}");
    assert_eq!(node.step(Input::Tick), []);
}

/// A message from a second leader of the same term is ignored, both by the first leader and by its followers. Neither
/// of them stops.
#[test]
fn a_second_leader_of_a_term_is_ignored() {
    let mut leader = Node::leader(config(3), 1, &[1]);
    let mut follower = Node::new(1, None, &[]);
    follower.receive_append(2, 1, LogId::ZERO, &[entry(1, 1)], 1);

    for node in [&mut leader, &mut follower] {
        let term = node.raft.term();
        let before = node.raft.status();

        let append = AppendEntries {
            term,
            prev: LogId::ZERO,
            entries: [entry(1, 1), entry(1, 2)].into(),
            commit: LogIndex(2),
        };
        let snapshot = SnapshotMeta {
            last: log_id(1, 50),
            configuration: Arc::new(Configuration::of([1, 2, 3].map(NodeId))),
        };

        let from = NodeId(3);
        let message = InstallSnapshot { term, snapshot };
        let all = [
            node.receive_open(3, heartbeat(term.0, 0)),
            node.receive_open(3, OpenMessage::AppendEntries(append)),
            node.receive_open(3, OpenMessage::TimeoutNow(TimeoutNow { term })),
            node.step(Input::SnapshotReceived { from, message }),
        ];

        for effects in all {
            assert_eq!(ignore_reason(&effects), InvalidMessage::AnotherLeads);
        }
        assert_eq!(node.raft.status(), before);
    }
}

/// A term that is too far ahead is ignored. Otherwise, a single message with the highest term would make all further
/// elections impossible.
#[test]
fn terms_too_far_ahead_are_ignored() {
    for beyond in [3 + TERM_LEAP_MAX, Term::MAX.0] {
        let term = Term(beyond + 1);
        let response = HeartbeatResponse {
            term: Term(beyond),
            round: Round(0),
        };
        let voted = DurableMessage::VoteResponse(VoteResponse {
            term: Term(beyond),
            granted: false,
        });
        let messages: Vec<Message> = vec![
            OpenMessage::HeartbeatResponse(response).into(),
            voted.into(),
            OpenMessage::PreVoteResponse(PreVoteResponse {
                term,
                granted: false,
            })
            .into(),
            request_vote(beyond, log_id(1, 1)).into(),
            heartbeat(beyond, 0).into(),
        ];

        for message in messages {
            let mut node = Node::leader(config(3), 1, &[1]);
            let before = node.raft.status();
            assert_eq!(
                ignore_reason(&node.receive(2, message)),
                InvalidMessage::TermBeyond
            );
            assert_eq!(node.raft.status(), before);
        }
    }

    // A term up to `TERM_LEAP_MAX` ahead is accepted, so that a node that was offline for a long time can catch up.
    let mut node = Node::leader(config(3), 1, &[1]);
    let near = node.raft.term().0 + TERM_LEAP_MAX;
    node.receive_open(2, heartbeat(near, 0));
    assert_eq!(node.raft.term(), Term(near));
}

/// An invalid message does not depose the leader, whatever its term, and does not mark its sender as active.
#[test]
fn invalid_messages_change_nothing() {
    let append = |prev, entries: Vec<Entry>| {
        OpenMessage::AppendEntries(AppendEntries {
            term: Term(9),
            prev,
            entries: entries.into(),
            commit: LogIndex(0),
        })
    };
    let mut many = entry(3, 2);
    many.kind = EntryKind::Configuration;
    many.data = Configuration::of((1..=10_000).map(NodeId)).encode();
    let pre_vote = |last| {
        OpenMessage::PreVote(PreVote {
            term: Term(9),
            last,
            transfer: false,
        })
    };
    let rejected = |prev, hint| {
        let prev = LogIndex(prev);
        let outcome = AppendOutcome::Rejected { prev, hint };
        let term = Term(9);
        DurableMessage::AppendResponse(AppendResponse { term, outcome })
    };

    let messages: Vec<(Message, InvalidMessage)> = vec![
        (
            append(log_id(1, 1), vec![entry(3, 2), entry(2, 3)]).into(),
            InvalidMessage::Run,
        ),
        (
            append(log_id(1, 1), vec![entry(10, 2)]).into(),
            InvalidMessage::Run,
        ),
        (
            append(log_id(10, 1), vec![]).into(),
            InvalidMessage::Position,
        ),
        (
            append(log_id(0, 1), vec![]).into(),
            InvalidMessage::Position,
        ),
        (
            append(log_id(1, 0), vec![]).into(),
            InvalidMessage::Position,
        ),
        (
            append(log_id(1, 1), vec![many]).into(),
            InvalidMessage::Configuration,
        ),
        (heartbeat(9, 1_000).into(), InvalidMessage::Commit),
        (
            request_vote(9, log_id(9, 9)).into(),
            InvalidMessage::Candidate,
        ),
        (pre_vote(log_id(9, 9)).into(), InvalidMessage::Candidate),
        (
            request_vote(9, log_id(10, 9)).into(),
            InvalidMessage::Position,
        ),
        (
            request_vote(9, log_id(0, 9)).into(),
            InvalidMessage::Position,
        ),
        (rejected(3, log_id(1, 4)).into(), InvalidMessage::Position),
        (rejected(3, log_id(0, 2)).into(), InvalidMessage::Position),
    ];

    for (message, reason) in messages {
        let mut node = Node::leader(config(3), 1, &[1]);
        let before = node.raft.status();
        assert_eq!(ignore_reason(&node.receive(2, message.clone())), reason);
        assert_eq!(node.raft.status(), before, "{message:?}");
    }

    // A response to a message that the leader never sent does not mark its sender as active, even in the leader's term.
    let mut node = Node::leader(config(3), 1, &[1]);
    let term = node.raft.term();
    let last = node.raft.last().index;
    let before = node.raft.status();

    let round = Round(1_000);
    let response = OpenMessage::HeartbeatResponse(HeartbeatResponse { term, round });
    assert_eq!(
        ignore_reason(&node.receive_open(2, response)),
        InvalidMessage::Round
    );

    let outcome = AppendOutcome::Accepted {
        matched: last.next(),
    };
    let response = DurableMessage::AppendResponse(AppendResponse { term, outcome });
    assert_eq!(
        ignore_reason(&node.receive_durable(2, response)),
        InvalidMessage::Acknowledged
    );
    assert_eq!(node.raft.status(), before);
}

/// Impossibly high indexes and terms are rejected, and cause no overflow.
#[test]
fn impossibly_high_numbers_are_rejected() {
    let far = u64::MAX;
    for number in [far, far - 1, far / 2 + 1] {
        let term = Term(number);
        let last = log_id(number, number);
        let messages: Vec<Message> = vec![
            heartbeat(number, number).into(),
            OpenMessage::HeartbeatResponse(HeartbeatResponse {
                term,
                round: Round(1),
            })
            .into(),
            OpenMessage::PreVote(PreVote {
                term,
                last,
                transfer: false,
            })
            .into(),
            request_vote(number, last).into(),
            heartbeat(0, 0).into(),
            request_vote(0, LogId::ZERO).into(),
        ];

        for message in messages {
            let mut node = Node::leader(config(3), 1, &[1]);
            let effects = node.receive(2, message.clone());
            let [Effect::Ignored { .. }] = effects[..] else {
                panic!("{message:?}: {effects:?}");
            };
            assert_eq!(node.raft.role(), Role::Leader);
        }

        // Next, the node receives messages of the current term with impossible log positions.
        let mut node = Node::leader(config(3), 1, &[1]);
        node.acknowledge(2, number);
        node.receive_rejection(2, number, log_id(number, number));
        node.receive_rejection(2, 1, log_id(number, number));
        assert_eq!((node.raft.role(), node.commit_index()), (Role::Leader, 0));

        let mut node = Node::new(2, None, &[1]);
        node.receive_append(2, 2, log_id(1, number), &[entry(2, number)], number);
        node.receive_append(2, 2, log_id(1, 1), &[entry(2, number)], number);
        node.receive_append(2, 2, log_id(1, 1), &[entry(number, 2)], number);
        node.receive_append(2, 2, LogId::ZERO, &[entry(0, 1)], number);
        node.receive_open(2, heartbeat(2, number));
        assert_eq!(
            (node.raft.status().last, node.commit_index()),
            (log_id(1, 1), 0)
        );
    }
}

/// The core does not check that the sender is a member; the transport does. The sender may have been added by a log
/// entry that this node does not have yet.
#[test]
fn misdirected_messages_are_ignored() {
    let mut node = Node::new(1, None, &[]);
    for from in [0, 1] {
        let effects = node.receive_durable(from, request_vote(9, log_id(9, 9)));
        assert!(matches!(effects[..], [Effect::Ignored { .. }]));
    }
    assert_eq!(node.raft.term(), Term(1));
}

/// A node that started with an inconsistent log would send incorrect messages.
#[test]
fn a_node_does_not_start_on_a_log_that_contradicts_itself() {
    let good = disk(3, None, &[1, 1, 3]).recover(2);
    assert!(Raft::new(config(3), good.clone()).is_ok());
    let broken: [fn(&mut raft_core::Recovered); 8] = [
        |r| r.hard_state.term = Term(2),
        |r| r.hard_state.term = Term(u64::MAX),
        |r| r.last = log_id(3, u64::MAX),
        |r| r.last = LogId::ZERO,
        |r| r.terms.clear(),
        |r| r.terms.swap(0, 1),
        |r| drop(r.tail.remove(1)),
        |r| r.tail[0].id = log_id(2, 2),
    ];
    for (at, breaking) in broken.iter().enumerate() {
        let mut recovered = good.clone();
        breaking(&mut recovered);
        assert!(Raft::new(config(3), recovered).is_err(), "{at}");
    }
}

/// If the disk hangs, memory use is limited: beyond a limit, messages that need a write are ignored. Messages that do
/// not depend on the disk are still answered.
#[test]
fn a_stuck_disk_limits_the_writes_in_progress() {
    let mut node = Node::new(1, None, &[1]);
    for round in 0..3_000 {
        let writes = node.receive_append(2, 1, log_id(1, 1), &[], 1).len();
        assert_eq!(writes > 0, round < 1_000, "round {round}");
    }
    assert_eq!(
        sent_messages(&node.receive_open(2, heartbeat(1, 1))).len(),
        1
    );
    node.confirm_writes();
    assert!(!node.receive_append(2, 1, log_id(1, 1), &[], 1).is_empty());
}

/// Snapshots that no leader could have sent are ignored, and unnecessary ones change nothing.
#[test]
fn an_invalid_or_unnecessary_snapshot_changes_nothing() {
    let members = Configuration::of([1, 2, 3].map(NodeId));
    let mut twofold = members.clone();
    twofold.learners.insert(NodeId(1));
    let install = |term, last, configuration: &Configuration| InstallSnapshot {
        term: Term(term),
        snapshot: SnapshotMeta {
            last,
            configuration: Arc::new(configuration.clone()),
        },
    };

    let far = u64::MAX;
    for message in [
        install(0, log_id(0, 0), &members),
        install(3, log_id(0, 5), &members),
        install(3, log_id(3, 0), &members),
        install(3, log_id(4, 5), &members),
        install(3, log_id(3, far), &members),
        install(far, log_id(3, 5), &members),
        install(3, log_id(3, 5), &Configuration::default()),
        install(3, log_id(3, 5), &twofold),
    ] {
        let mut node = Node::new(2, None, &[1]);
        let from = NodeId(2);
        let effects = node.step(Input::SnapshotReceived { from, message });
        assert!(
            matches!(effects[..], [Effect::Ignored { .. }]),
            "{effects:?}"
        );
        assert_eq!(node.raft.term(), Term(2));
    }

    let mut node = Node::new(3, None, &[1, 3]);
    let from = NodeId(2);
    let message = install(3, log_id(3, 2), &members);
    node.step(Input::SnapshotReceived { from, message });
    assert_eq!(
        (node.raft.last(), node.commit_index(), node.raft.snapshot()),
        (log_id(3, 2), 2, None)
    );

    // `SnapshotTaken` is ignored if the metadata does not come from this node, or covers entries that were not returned
    // as committed.
    for last in [log_id(3, 2), log_id(2, 1), log_id(9, 9)] {
        let snapshot = install(3, last, &twofold).snapshot;
        assert_eq!(node.step(Input::SnapshotTaken(snapshot)), []);
    }
}

/// A log with the highest possible index comes from a faulty node. A leader could not read the entries that it appends
/// to it after a restart.
#[test]
fn a_node_with_the_highest_possible_log_index_does_not_campaign() {
    let end = LogIndex::LIMIT.0;
    for (last, stands) in [
        (5, true),
        (end / 2, true),
        (end / 2 + 1, false),
        (end, false),
    ] {
        let mut node = Node::new(2, None, &[1]);
        let snapshot = SnapshotMeta {
            last: log_id(2, last),
            configuration: Arc::new(Configuration::of([1, 2, 3].map(NodeId))),
        };
        let from = NodeId(2);
        let term = Term(2);
        let message = InstallSnapshot { term, snapshot };
        node.step(Input::SnapshotReceived { from, message });
        assert_eq!(node.raft.last(), log_id(2, last));
        node.confirm_writes();
        node.step(Input::Campaign);
        assert_eq!(node.raft.role() == Role::PreCandidate, stands, "{last}");
    }
}

/// Bytes that are not a configuration neither take effect nor become part of the log.
#[test]
fn an_invalid_configuration_is_not_appended() {
    for data in ["", "x", "\u{1}\u{0}"] {
        let mut node = Node::new(1, None, &[]);
        let mut bad = entry(1, 1);
        bad.kind = EntryKind::Configuration;
        bad.data = data.into();
        let effects = node.receive_append(2, 1, LogId::ZERO, &[bad], 0);
        let ignored = |e: &Effect| matches!(e, Effect::Ignored { .. });
        assert!(effects.iter().any(ignored), "{effects:?}");
        assert_eq!(node.raft.last(), LogId::ZERO);
    }
}

/// Responses without a request, and requests to a node that does not lead, have no effect.
#[test]
fn unexpected_responses_and_requests_are_ignored() {
    let term = Term(2);
    let batch = ReadBatch {
        start: 7,
        number: 7,
    };
    let index = Some(LogIndex::LIMIT);
    let mut leader = Node::leader(config(3), 1, &[1]);
    let mut follower = Node::new(2, None, &[1]);
    follower.receive_open(2, heartbeat(2, 0));

    for node in [&mut leader, &mut follower] {
        let response = ReadIndexResponse { term, batch, index };
        assert_eq!(
            node.receive_open(3, OpenMessage::ReadIndexResponse(response)),
            []
        );
    }

    let question = OpenMessage::ReadIndex(ReadIndex { term, batch });
    assert_eq!(follower.receive_open(3, question), []);

    let far = Round(u64::MAX);
    let response = HeartbeatResponse { term, round: far };
    let effects = leader.receive_open(2, OpenMessage::HeartbeatResponse(response));
    assert!(
        matches!(effects[..], [Effect::Ignored { .. }]),
        "{effects:?}"
    );

    for input in [
        Input::SnapshotSent {
            to: NodeId(9),
            arrived: true,
        },
        Input::SnapshotSent {
            to: NodeId(2),
            arrived: true,
        },
        Input::PeerUnreachable(NodeId(9)),
        Input::PeerGone(NodeId(9)),
        Input::Persisted {
            through: WriteId(u64::MAX),
        },
    ] {
        leader.step(input.clone());
        follower.step(input);
    }
    assert_eq!(
        (leader.raft.role(), follower.raft.leader()),
        (Role::Leader, Some(NodeId(2)))
    );
}

/// Tests for the disk reads ([`Effect::Read`]) of a leader that has no entries in memory.
mod reads {
    use raft_core::{PreVoteResponse, RequestId, VoteResponse};

    use super::*;

    fn small_batch_config() -> Config {
        let mut config = config(3);
        config.append_entries_max = 2;
        config
    }

    /// Returns a leader with four entries, which are only on disk.
    fn leader_with_log_on_disk() -> (Node, Disk) {
        let disk = disk(1, None, &[1, 1, 1, 1]);
        let raft = Raft::new(small_batch_config(), disk.recover(0)).unwrap();
        let last_write = WriteId(0);
        let mut node = Node { raft, last_write };
        win_election(&mut node);
        (node, disk)
    }

    fn win_election(node: &mut Node) {
        let term = node.raft.term().next();
        let granted = true;
        node.step(Input::Campaign);
        node.receive_open(
            2,
            OpenMessage::PreVoteResponse(PreVoteResponse { term, granted }),
        );
        node.confirm_writes();
        node.receive_durable(
            2,
            DurableMessage::VoteResponse(VoteResponse { term, granted }),
        );
        assert_eq!(node.raft.role(), Role::Leader);
    }

    fn requested_read(effects: &[Effect]) -> (RequestId, LogIndex, LogIndex) {
        match effects {
            [
                Effect::Read {
                    request,
                    from,
                    through,
                    ..
                },
            ] => (*request, *from, *through),
            other => panic!("{other:?}"),
        }
    }

    fn read_result_input(disk: &Disk, effects: &[Effect]) -> Input {
        let (request, from, through) = requested_read(effects);
        let result = disk.read(from, through, usize::MAX);
        Input::EntriesRead { request, result }
    }

    /// During a read from disk, a late acknowledgement shows that the follower has more entries. The result of the read
    /// is not needed any more, and must not stop the node.
    #[test]
    fn an_acknowledgement_makes_a_pending_disk_read_obsolete() {
        let (mut node, disk) = leader_with_log_on_disk();
        let effects = node.receive_rejection(2, 4, LogId::ZERO);
        assert_eq!(requested_read(&effects).1, LogIndex(1));
        node.acknowledge(2, 3);
        let next = node.step(read_result_input(&disk, &effects));
        assert_eq!(requested_read(&next).1, LogIndex(4));
    }

    /// The leader steps down during a read from disk, and is elected again. Its new reads have different request ids.
    #[test]
    fn entries_read_for_an_earlier_leadership_are_ignored() {
        let (mut node, disk) = leader_with_log_on_disk();
        let old = node.receive_rejection(2, 4, LogId::ZERO);
        node.receive_open(3, heartbeat(7, 0));
        win_election(&mut node);
        let new = node.receive_rejection(3, 5, log_id(1, 2));
        assert_ne!(requested_read(&old).0, requested_read(&new).0);
        assert_eq!(node.step(read_result_input(&disk, &old)), []);
        let message = sent_messages(&node.step(read_result_input(&disk, &new)));
        let [OpenMessage::AppendEntries(m)] = &message[..] else {
            panic!("{message:?}");
        };
        assert_eq!((m.prev, m.entries.len()), (log_id(1, 2), 2));
    }

    /// A read that fails, or returns other entries than the log contains, stops the node. Otherwise, the follower's log
    /// could become wrong.
    #[test]
    fn a_failed_or_wrong_read_stops_the_node() {
        let results = [
            Err(raft_core::ReadFailure::Failed("checksum".into())),
            Ok(vec![]),
            Ok(vec![entry(2, 1)]),
            Ok(vec![entry(1, 2)]),
        ];
        for result in results {
            let (mut node, _) = leader_with_log_on_disk();
            let (request, ..) = requested_read(&node.receive_rejection(2, 4, LogId::ZERO));
            let effects = node.step(Input::EntriesRead { request, result });
            assert!(matches!(effects[..], [Effect::Halt(Violation::Log(_))]));
        }
    }
}
