//! Subscriptions that report outcomes, timers and version switches, and subscribers that catch up.

use std::io;
use std::time::Duration;

use actix::prelude::*;
use futures_util::StreamExt;
use raft_actor::CommandOutcome::{Applied, Refused, Unknown};
use raft_actor::subscriptions::{CatchUpError, RecvAppliedError};
use raft_actor::{
    ApplyError, CommandOutcome, Config, DeliveredBatch, EntryContext, Fatal, FingerprintWriter,
    LogIndex, OpenSession, Position, Propose, Raft, ReadError, SnapshotPolicy, SnapshotWriter,
    StateMachine, Subscribe, Subscription, SubscriptionEnd, Update, UpdateBatch, fingerprint_of,
    read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};

use crate::support::{Cluster, Collector, NEVER, Requests, wait_for};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    Note(String),
    Refuse,
    /// Sets the deadline to this many milliseconds after the command.
    SetTimer(u64),
}

fn note(text: &str) -> Command {
    Command::Note(text.to_owned())
}

/// A call to the state machine, with the index, the term and the log time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Call {
    Applied([u64; 3], Command),
    Refused,
    Timer([u64; 3]),
}

fn numbers(at: EntryContext) -> [u64; 3] {
    [at.index.0, at.term.0, at.log_time_ms]
}

/// Records the calls that it receives. It breaks the rule that a refusal changes nothing, so that tests can compare.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Journal {
    calls: Vec<Call>,
    deadline_ms: Option<u64>,
}

const MACHINE_VERSION: u32 = 3;

impl StateMachine for Journal {
    type Command = Command;
    type Response = ();

    fn apply(&mut self, at: EntryContext, command: Command) -> Result<(), ApplyError> {
        match command {
            Command::Refuse => {
                self.calls.push(Call::Refused);
                return Err(ApplyError::new("refused"));
            }
            Command::SetTimer(ms) => self.deadline_ms = Some(at.log_time_ms + ms),
            Command::Note(_) => {}
        }
        self.calls.push(Call::Applied(numbers(at), command));
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(self)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        *self = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(self)))
    }

    fn next_deadline(&self) -> Option<u64> {
        self.deadline_ms
    }

    fn on_deadline(&mut self, at: EntryContext) {
        self.deadline_ms = None;
        self.calls.push(Call::Timer(numbers(at)));
    }

    fn supported_version(&self) -> u32 {
        MACHINE_VERSION
    }
}

/// Returns the call to the state machine that an update reports.
fn to_call(update: Update<Command>) -> Option<Call> {
    match update {
        Update::Command {
            at,
            outcome: Applied,
            command,
            ..
        } => Some(Call::Applied(numbers(at), command)),
        Update::Command {
            outcome: Refused, ..
        } => Some(Call::Refused),
        Update::Timer { at, .. } => Some(Call::Timer(numbers(at))),
        Update::VersionSwitch { .. } => None,
        other => panic!("unexpected: {other:?}"),
    }
}

/// Returns the configuration of a cluster of one, whose snapshots leave `margin_entries` in the log.
fn config(margin_entries: u64) -> Config {
    Cluster::without_sockets(1)
        .config(1)
        .snapshots(SnapshotPolicy {
            every_entries: 0,
            every_bytes: 0,
            margin_entries,
        })
        .keep_log(Duration::ZERO)
}

async fn start(config: &Config) -> Raft {
    Raft::start_with(config.clone(), Journal::default())
        .await
        .unwrap()
}

async fn restart(raft: Raft, config: &Config) -> Raft {
    raft.shutdown().await.unwrap();
    start(config).await
}

/// Proposes the commands as consecutive entries.
async fn propose(raft: &Raft, commands: &[Command]) {
    let proposals = commands.iter().map(|command| Propose::of(command).unwrap());
    for (command, result) in commands.iter().zip(raft.propose_batch(proposals).await) {
        assert_eq!(result.is_err(), *command == Command::Refuse, "{result:?}");
    }
}

async fn calls(raft: &Raft) -> Vec<Call> {
    let read = raft.read(|journal: &Journal| journal.calls.clone());
    read.await.unwrap().value
}

async fn replay(raft: &Raft, from: Position) -> Vec<Update<Command>> {
    let mut updates = raft.of::<Journal>().updates(from).await.unwrap();
    let mut all = Vec::new();
    updates.catch_up(|update| all.push(update)).await.unwrap();
    all
}

async fn replayed_calls(raft: &Raft) -> Vec<Call> {
    let updates = replay(raft, Position::Start).await;
    updates.into_iter().filter_map(to_call).collect()
}

async fn replayed_outcomes(raft: &Raft) -> Vec<CommandOutcome> {
    let outcome = |update| match update {
        Update::Command { outcome, .. } => Some(outcome),
        _ => None,
    };
    let updates = replay(raft, Position::Start).await;
    updates.into_iter().filter_map(outcome).collect()
}

#[tokio::test]
async fn refusals_and_timers_are_the_same_live_in_a_replay_and_after_restarts() {
    let config = config(1000);
    let mut raft = start(&config).await;
    let mut live = raft.of::<Journal>().updates(Position::Start).await.unwrap();
    // The first timer fires at the refused command, and the second at an entry of its own.
    let commands = [
        note("a"),
        Command::SetTimer(0),
        Command::Refuse,
        Command::SetTimer(20),
    ];
    propose(&raft, &commands).await;
    let mut seen = Vec::new();
    let mut positions = Vec::new();
    while seen.len() < 6 {
        let update = live.recv().await.unwrap();
        positions.push((update.index(), update.ordinal()));
        seen.extend(to_call(update));
    }
    assert_eq!(seen, calls(&raft).await);
    assert!(matches!(
        seen[2..],
        [Call::Timer(_), Call::Refused, _, Call::Timer(_)]
    ));
    assert!(positions.is_sorted_by(|a, b| a.1 < b.1), "{positions:?}");
    let same_index = positions.windows(2).filter(|pair| pair[0].0 == pair[1].0);
    assert_eq!(same_index.count(), 1);

    assert_eq!(replayed_calls(&raft).await, seen);
    raft = restart(raft, &config).await;
    assert_eq!(replayed_calls(&raft).await, seen);
    raft.take_snapshot().await.unwrap();
    raft = restart(raft, &config).await;
    assert_eq!(replayed_calls(&raft).await, seen);
    let mut last = replay(&raft, Position::Index(positions[6].0)).await;
    assert!(matches!(
        last.pop(),
        Some(Update::Timer { replay: true, .. })
    ));
    assert!(last.is_empty());
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn only_outcomes_from_before_library_version_2_can_be_unknown() {
    let config = config(1000).as_first_release();
    let mut raft = start(&config).await;
    propose(&raft, &[note("a"), Command::Refuse]).await;
    raft = restart(raft, &config).await;
    assert_eq!(replayed_outcomes(&raft).await, [Applied, Refused]);
    raft.take_snapshot().await.unwrap();
    propose(&raft, &[Command::Refuse]).await;
    raft = restart(raft, &config).await;
    assert_eq!(replayed_outcomes(&raft).await, [Unknown, Unknown, Refused]);

    let mut updates = raft.updates(Position::Now).await.unwrap();
    raft.allow_upgrade().await.unwrap();
    let Update::VersionSwitch { to, replay, .. } = updates.recv().await.unwrap() else {
        panic!("the next entry is the switch");
    };
    assert_eq!(
        (to.machine, to.library, replay),
        (MACHINE_VERSION, 5, false)
    );
    propose(&raft, &[note("b"), Command::Refuse]).await;
    raft.take_snapshot().await.unwrap();
    raft = restart(raft, &config).await;
    assert_eq!(
        replayed_outcomes(&raft).await,
        [Unknown, Unknown, Unknown, Applied, Refused]
    );
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_loop_over_applied_commands_skips_refusals_and_fails_at_a_snapshot() {
    let config = config(0);
    let raft = start(&config).await;
    let journal = raft.of::<Journal>();
    let cursor = Position::Cursor("mailer".into());
    let mut updates = journal.updates(Position::Start).await.unwrap();
    raft.propose("not a command").await.unwrap_err();
    propose(&raft, &[Command::Refuse, Command::SetTimer(0), note("a")]).await;
    assert_eq!(
        updates.recv_applied().await.unwrap().1,
        Command::SetTimer(0)
    );
    assert_eq!(updates.recv_applied().await.unwrap().1, note("a"));
    let all = replay(&raft, Position::Start).await;
    assert!(
        matches!(&all[1], Update::Unreadable { outcome: Refused, command, .. } if command == "not a command")
    );

    let last = raft.take_snapshot().await.unwrap();
    let raft = restart(raft, &config).await;
    let mut updates = raft.updates(cursor.clone()).await.unwrap();
    let end = SubscriptionEnd::Compacted {
        first: last.index.next(),
    };
    for _ in 0..2 {
        assert_eq!(updates.recv_applied().await, Err(end.into()));
    }
    assert_eq!(updates.catch_up(drop).await, Err(end.into()));
    updates.close().await;
    // The cursor has not moved.
    let Some(Update::Snapshot(mut snapshot)) = replay(&raft, cursor).await.pop() else {
        panic!("the log is empty");
    };
    assert_eq!(
        (snapshot.last(), snapshot.machine_version()),
        (last, MACHINE_VERSION)
    );
    let state: Journal = read_snapshot(&mut snapshot).unwrap();
    assert_eq!(state.calls, calls(&raft).await);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn without_a_state_machine_commands_are_applied_and_gaps_are_reported() {
    let config = config(0).automatic_upgrade(false).retention(Some(2));
    let raft = Raft::start(config.clone()).await.unwrap();
    for _ in 0..10 {
        raft.propose("not a command").await.unwrap();
    }
    let last = raft
        .propose(Propose::of(&note("a")).unwrap())
        .await
        .unwrap();
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
    let raft = Raft::start(config).await.unwrap();
    assert_eq!(replayed_outcomes(&raft).await.last(), Some(&Applied));

    let mut updates = raft.updates(Position::Start).await.unwrap();
    let error = updates.recv_applied().await.unwrap_err();
    assert!(matches!(
        error,
        RecvAppliedError::Ended(SubscriptionEnd::Compacted { .. })
    ));
    let bad = raft.propose("not a command").await.unwrap();
    propose(&raft, &[note("b")]).await;
    let journal = raft.of::<Journal>();
    let from = Position::Index(last.index.next());
    let mut updates = journal.updates(from).await.unwrap();
    let error = updates.recv_applied().await.unwrap_err();
    assert!(matches!(error, RecvAppliedError::Unreadable { index, .. } if index == bad.index));
    assert_eq!(updates.recv_applied().await.unwrap().1, note("b"));
    raft.shutdown().await.unwrap();
}

/// With many subscriptions, batches are shared, and a long command is moved to the next batch.
#[actix::test]
async fn many_subscribers_of_both_kinds_receive_a_timer_at_a_long_command_once() {
    let raft = start(&config(1000)).await;
    propose(&raft, &[note("first")]).await;
    let journal = raft.of::<Journal>();
    let mut subscribers = Vec::new();
    for _ in 0..10 {
        let events = Collector::default();
        let to = events.clone().start().recipient::<DeliveredBatch>();
        raft.addr()
            .ask_ok(Subscribe::from_now(to).until_compacted())
            .await;
        subscribers.push((events, journal.updates(Position::Now).await.unwrap()));
    }

    propose(
        &raft,
        &[
            Command::SetTimer(0),
            note(&"x".repeat(200_000)),
            Command::Refuse,
        ],
    )
    .await;

    let expected = calls(&raft).await.split_off(1);
    for (events, mut updates) in subscribers {
        let mut seen = Vec::new();
        updates
            .catch_up(|update| seen.extend(to_call(update)))
            .await
            .unwrap();
        assert!(seen == expected, "{} updates", seen.len());
        // The third command was refused.
        assert_eq!(events.wait_for(2).await.len(), 2);
    }
    raft.shutdown().await.unwrap();
}

/// An actor that answers linearizable reads from the updates that it has received.
#[derive(Default)]
struct Mirror {
    subscription: Option<Subscription>,
    calls: Vec<Call>,
}

impl Actor for Mirror {
    type Context = Context<Self>;
}

impl Handler<UpdateBatch> for Mirror {
    type Result = ();

    fn handle(&mut self, batch: UpdateBatch, _: &mut Self::Context) {
        self.calls
            .extend(batch.map(Update::decode).filter_map(to_call));
    }
}

#[derive(Message)]
#[rtype(result = "Vec<Call>")]
struct GetCalls;

impl Handler<GetCalls> for Mirror {
    type Result = ResponseActFuture<Self, Vec<Call>>;

    fn handle(&mut self, _: GetCalls, _: &mut Self::Context) -> Self::Result {
        let caught_up = self.subscription.as_ref().unwrap().caught_up();
        Box::pin(caught_up.into_actor(self).map(|result, mirror, _| {
            result.unwrap();
            mirror.calls.clone()
        }))
    }
}

#[actix::test]
async fn an_actor_catches_up_from_its_own_handler() {
    let raft = start(&config(1000)).await;
    let context = Context::<Mirror>::new();
    let subscribe = Subscribe::updates(Position::Start, context.address().recipient());
    let subscription = Some(raft.addr().ask_ok(subscribe).await);
    let mirror = context.run(Mirror {
        subscription,
        ..Mirror::default()
    });
    for _ in 0..10 {
        propose(&raft, &[Command::SetTimer(0), Command::Refuse]).await;
        assert_eq!(mirror.send(GetCalls).await.unwrap(), calls(&raft).await);
    }
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn a_follower_catches_up_with_an_internal_entry_without_writing() {
    let cluster = Cluster::adders(3)
        .configure(|config| config.automatic_upgrade(false))
        .start_stable(NEVER)
        .await;
    let leader = &cluster[1];
    let follower = &cluster[2];
    let log = Collector::default();
    let subscription = follower
        .ask_ok(Subscribe::from_start(log.recipient()).until_compacted())
        .await;

    for count in 1..=10 {
        leader.add(1).await;
        subscription.caught_up().await.unwrap();
        assert_eq!(log.commands().len(), count);
    }

    let session = leader.ask_ok(OpenSession::new()).await;
    let before = leader.status().await;
    assert!(subscription.caught_up().await.unwrap() >= LogIndex(session.0));
    let after = leader.status().await;
    assert_eq!(after.last, before.last);
    assert_eq!(log.commands().len(), 10);

    cluster.shut_down().await;
    assert_eq!(
        subscription.caught_up().await,
        Err(SubscriptionEnd::NodeEnded.into())
    );
}

#[tokio::test]
async fn another_task_waits_until_the_stream_has_handled_everything() {
    let raft = start(&config(1000)).await;
    let mut updates = raft.of::<Journal>().updates(Position::Start).await.unwrap();
    let subscription = updates.subscription();
    let (sender, receiver) = std::sync::mpsc::channel();
    let consumer = tokio::spawn(async move {
        loop {
            match updates.next().await.unwrap() {
                Ok(update) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    sender.send(update).unwrap();
                }
                Err(end) => return (end, updates.next().await.is_none()),
            }
        }
    });
    propose(&raft, &[note("a"), Command::Refuse, note("b")]).await;
    subscription.caught_up().await.unwrap();
    let seen: Vec<_> = receiver.try_iter().filter_map(to_call).collect();
    assert_eq!(seen, calls(&raft).await);

    subscription.cancel();
    assert_eq!(consumer.await.unwrap(), (SubscriptionEnd::Cancelled, true));
    assert_eq!(
        subscription.caught_up().await,
        Err(SubscriptionEnd::Cancelled.into())
    );
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn catching_up_times_out_while_the_subscriber_is_stalled() {
    let config = config(1000).propose_timeout(Duration::from_millis(200));
    let raft = start(&config).await;
    let proposal = Propose::of(&note("a")).unwrap();
    let committed = raft.propose(proposal.timeout(Duration::from_secs(60)));
    let index = committed.await.unwrap().index;
    let mut updates = raft.updates(Position::Index(index)).await.unwrap();
    updates.recv().await.unwrap();
    let positions = wait_for("a read index", async || {
        match updates.subscription().caught_up().await {
            Err(CatchUpError::Stalled {
                handled, needed, ..
            }) => Some((handled, needed)),
            Err(CatchUpError::Read(ReadError::TimedOut { .. })) => None,
            other => panic!("unexpected: {other:?}"),
        }
    });
    assert_eq!(positions.await, (index.prev(), index));
    let caught_up = wait_for("the subscriber", async || updates.catch_up(drop).await.ok());
    assert_eq!(caught_up.await, index);
    raft.shutdown().await.unwrap();
}
