//! When a read may run, and what it sees.

use raft_core::{ReadId, ReadReady};
use raft_net::{Answer, ForwardOutcome, NotApplied};
use raft_storage::notes::OUTVOTED;

use super::*;
use crate::Consistency;
use crate::config::TICK;
use crate::group::view::tests::cluster_views;
use crate::messages::ReadIndex;
use crate::sessions::ProposalId;
use crate::shared::reads::ConfirmedReads;

/// The ways in which a caller can ask for a linearizable read.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Direct,
    Machine,
    Index,
    Resolve,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Direct, Self::Machine, Self::Index, Self::Resolve];

    /// Starts a read, and returns a function that says whether its caller has received an answer.
    fn start(self, node: &mut Node) -> Box<dyn FnMut() -> bool> {
        fn poll<T: 'static>(mut answer: Receiver<T>) -> Box<dyn FnMut() -> bool> {
            Box::new(move || answer.try_recv().is_ok())
        }
        let limiter = &node.read_limiter;
        let now = node.group.view.now.instant;
        let id = ProposalId {
            session: SessionId(1),
            sequence: 1,
        };
        let answer = match self {
            Self::Direct => poll(node.queue_read(limiter.direct(Consistency::Linearizable, now))),
            Self::Machine => {
                poll(node.queue_read(limiter.read(Read::new(|_: &EmptyMachine| ()), now)))
            }
            Self::Index => poll(node.queue_read(limiter.read_index(ReadIndex::new(), now))),
            Self::Resolve => poll(node.queue_read(limiter.resolve(Resolve(id), now))),
        };
        node.group.confirm_reads();
        answer
    }
}

/// Returns a leader that has applied nothing, and whose followers do not answer.
fn lone_leader() -> Node {
    let node = Node::from_view(&mut cluster_views()[0]);
    let reads = &node.group.memory.direct_reads;
    reads.publish(Some(LogIndex::ZERO), None);
    node
}

fn run_node_and_applier(node: &mut Node) {
    for _ in 0..1000 {
        let Some(work) = [Work::Apply, Work::Event]
            .into_iter()
            .find(|it| node.has(*it))
        else {
            return;
        };
        node.run_work_at(work, node.group.view.now);
    }
    panic!("the work does not end");
}

fn confirm(node: &mut Node, index: u64, lease_until_ticks: Option<u64>) {
    node.group.on_read_ready(ReadReady {
        reads: vec![ReadId(1)],
        index: LogIndex(index),
        lease_until_ticks,
    });
}

#[test]
fn a_read_waits_for_its_confirmation_and_for_its_index() {
    let _runtime = enter_runtime();
    for kind in Kind::ALL {
        let answered = [None, Some(1), Some(0)].map(|index| {
            let mut node = lone_leader();
            let mut is_answered = kind.start(&mut node);
            index.inspect(|index| confirm(&mut node, *index, None));
            run_node_and_applier(&mut node);
            is_answered()
        });
        assert_eq!(answered, [false, false, true], "{kind:?}");
    }
}

#[test]
fn a_confirmation_does_not_count_for_a_later_read() {
    let _runtime = enter_runtime();
    for kind in Kind::ALL {
        let mut node = lone_leader();
        let reads = [kind.start(&mut node), kind.start(&mut node)];
        confirm(&mut node, 0, None);
        run_node_and_applier(&mut node);
        let answered = reads.map(|mut is_answered| is_answered());
        assert_eq!(answered, [true, false], "{kind:?}");
    }
}

/// Further ticks would count time from before a heartbeat, so a follower could vote during the leader's lease.
#[test]
fn with_leases_an_event_advances_the_election_timeout_by_one_tick() {
    let _runtime = enter_runtime();
    let with_leases = config().lease_reads(Duration::from_millis(20));
    let ticks = [config(), with_leases].map(|config| {
        let mut group = SingleNode::new(config, EmptyMachine).node.group;
        let later = group.view.now.since_boot + 3 * TICK;
        group.clock.elapsed_ticks(later).ticks
    });
    assert_eq!(ticks, [3, 1]);
}

/// The process is paused either before the node passes the read on, or before the applier runs it.
#[test]
fn a_read_does_not_run_after_its_lease_has_expired() {
    let _runtime = enter_runtime();
    for kind in Kind::ALL {
        let answered = [(499, 499), (500, 500), (499, 500)].map(|(confirmed_ms, run_ms)| {
            let mut node = lone_leader();
            let mut is_answered = kind.start(&mut node);
            let began = node.group.clock.began();
            node.group.view.now.since_boot = began + Duration::from_millis(confirmed_ms);
            node.applier_ports_mut().now.since_boot = began + Duration::from_millis(run_ms);
            confirm(&mut node, 0, Some(50));
            run_node_and_applier(&mut node);
            is_answered()
        });
        let skips_applier = matches!(kind, Kind::Direct);
        assert_eq!(answered, [true, false, skips_applier], "{kind:?}");
    }
}

#[test]
fn reads_under_a_lease_succeed_after_a_pause_of_the_process() {
    let _runtime = enter_runtime();
    let config = config().lease_reads(Duration::from_millis(20));
    let mut single = SingleNode::new(config, EmptyMachine);
    for pause in [Duration::ZERO, Duration::from_secs(60)] {
        single.now += pause;
        single.run_for(Duration::from_secs(1));
        let mut is_answered = Kind::Machine.start(&mut single.node);
        run_node_and_applier(&mut single.node);
        assert!(is_answered(), "{pause:?}");
    }
}

#[test]
fn a_stale_read_waits_for_each_outcome_that_a_leader_has_reported() {
    let _runtime = enter_runtime();
    let node = lone_leader();

    let term = Term(1);
    let committed = |index| ForwardOutcome::Committed {
        index,
        term,
        response: Bytes::new(),
    };
    let refused = |index| ForwardOutcome::Refused {
        index,
        term,
        reason: Bytes::new(),
    };
    let forgotten = |index| ForwardOutcome::NotApplied {
        why: NotApplied::AnswerForgotten { index, term },
    };

    for (outcome, expected) in [
        (committed(LogIndex(5)), 5),
        (refused(LogIndex(6)), 6),
        (forgotten(LogIndex(7)), 7),
        (committed(LogIndex(2)), 7),
    ] {
        node.group.note_acknowledged(&[Answer {
            request: 1,
            outcome,
        }]);
        assert_eq!(node.group.memory.direct_reads.acknowledged().0, expected);
    }
}

#[test]
fn an_outvoted_or_failed_database_is_not_read() {
    let _runtime = enter_runtime();
    for is_outvoted in [true, false] {
        let (mut single, database) = SingleNode::with_database(config(), 1);
        let memory = Arc::clone(&single.node.group.memory);
        assert!(memory.direct_reads.handle(false).is_some());
        if is_outvoted {
            single.node.group.set_note(OUTVOTED, Some(LogIndex(1)));
            single.settle();
        } else {
            // Reads must end before the node has learned of the failure.
            database.lock().fails_to_commit = true;
            let commit = commit_after(&single, command_at(0));
            single.node.applier.handle(commit);
            single.node.applier.resume();
        }
        assert!(memory.direct_reads.handle(false).is_none());

        let now = single.node.group.view.now.instant;
        let (reply, job) = single.node.read_limiter.direct(Consistency::Stale, now);
        let reads = ConfirmedReads::new(LogIndex(1), None, job.into_iter().collect());
        memory.direct_reads.wait(reads);
        assert_ne!(into_receiver(reply).try_recv(), Ok(Ok(())));
    }
}

#[test]
fn a_database_is_not_read_while_it_is_restored() {
    let _runtime = enter_runtime();
    let (mut ahead, _) = SingleNode::with_database(config(), 3);
    ahead.take_snapshot();

    let (mut behind, database) = SingleNode::with_database(config(), 1);
    let memory = Arc::clone(&behind.node.group.memory);
    let (sender, was_readable) = std::sync::mpsc::channel();
    let check = move || {
        sender
            .send(memory.direct_reads.handle(false).is_some())
            .unwrap()
    };
    database.lock().on_restore = Some(Box::new(check));

    behind.restore_from(&ahead);
    assert_eq!(was_readable.try_recv(), Ok(false));
    assert!(
        behind
            .node
            .group
            .memory
            .direct_reads
            .handle(false)
            .is_some()
    );
}

#[test]
fn the_time_of_a_read_is_between_the_last_entry_and_the_next_deadline() {
    let _runtime = enter_runtime();
    let (mut single, database) = SingleNode::with_database(config(), 0);
    single.commit(&[0, 10]);
    let deadline_ms = database.lock().current.deadline_ms.unwrap();
    let node = &mut single.node;
    let entry_ms = deadline_ms - 1000;
    let seen = [0, entry_ms + 5, deadline_ms + 5].map(|clock_ms| {
        let read = Read::with_time(|_: &Database, time_ms| time_ms);
        let (reply, job) = node.read_limiter.read(read, node.group.view.now.instant);
        let mut reads = ConfirmedReads::new(LogIndex::ZERO, None, job.into_iter().collect());
        reads.log_time_ms = clock_ms;
        node.applier.handle(ToDelivery::Reads(reads));
        into_receiver(reply).try_recv().unwrap().unwrap().value
    });
    assert_eq!(seen, [entry_ms, entry_ms + 5, deadline_ms - 1]);
}
