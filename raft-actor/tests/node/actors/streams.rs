//! Where the cursor of a stream is after the stream was closed, dropped or cancelled.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures_util::{FutureExt as _, StreamExt as _};

use super::*;
use crate::support::MANUAL_SNAPSHOTS;

fn cursor() -> Position {
    Position::Cursor(CURSOR.into())
}

/// Starts a node for each run of `worker`, and returns the commands that each run has taken.
async fn run_three_times(worker: impl AsyncFn(&Raft) -> Vec<u64>) -> Vec<Vec<u64>> {
    let cluster = Cluster::without_sockets(1);
    let raft = cluster.handle(1).await;
    commit(raft.addr(), 1..7).await;
    raft.shutdown().await.unwrap();

    let mut runs = Vec::new();
    for _ in 0..3 {
        let raft = cluster.handle(1).await;
        raft.read_index().await.unwrap();
        runs.push(worker(&raft).await);
        raft.shutdown().await.unwrap();
    }
    runs
}

/// Returns the number of the next command.
async fn next_number(updates: &mut Updates) -> u64 {
    let (_, command) = in_time(updates.recv_applied()).await.unwrap();
    rmp_serde::from_slice(&command).unwrap()
}

#[actix::test]
async fn finish_moves_a_cursor_past_the_events_from_recv() {
    let with_updates = run_three_times(async |raft| {
        let mut updates = raft.updates(cursor()).await.unwrap();
        let numbers = vec![
            next_number(&mut updates).await,
            next_number(&mut updates).await,
        ];
        updates.finish().await;
        numbers
    });
    assert_eq!(with_updates.await, [[1, 2], [3, 4], [5, 6]]);
}

#[actix::test]
async fn finish_moves_a_cursor_past_the_events_of_a_stream() {
    let runs = run_three_times(async |raft| {
        let mut events = raft.updates(cursor()).await.unwrap();
        let numbers =
            (&mut events).filter_map(async |update| match update.unwrap().decode::<u64>() {
                Update::Command { command, .. } => Some(command),
                _ => None,
            });
        let numbers = numbers.take(2).collect().await;
        events.finish().await;
        numbers
    });
    assert_eq!(runs.await, [[1, 2], [3, 4], [5, 6]]);
}

#[actix::test]
async fn close_skips_nothing_behind_an_adapter_that_reads_ahead_with_recv() {
    let runs = run_three_times(async |raft| {
        let mut updates = raft.updates(cursor()).await.unwrap();
        let numbers = futures_util::stream::unfold(&mut updates, async |updates| {
            Some((std::future::ready(next_number(updates).await), updates))
        });
        let first = numbers.take(3).buffered(3).take(1).collect().await;
        updates.close().await;
        first
    });
    assert_eq!(runs.await, [[1], [1], [1]]);
}

#[actix::test]
async fn close_keeps_a_batch_after_which_the_reader_has_asked_for_more() {
    let raft = Cluster::without_sockets(1).handle(1).await;
    for number in 0..50 {
        commit(raft.addr(), number..number + 1).await;
        let mut updates = raft.updates(cursor()).await.unwrap();
        assert_eq!(next_number(&mut updates).await, number);

        assert!(updates.recv_applied().now_or_never().is_none());
        updates.close().await;
    }
}

/// Sets a timer at every other command, and refuses every fifth.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Timers {
    deadline_ms: Option<u64>,
    #[serde(skip)]
    supported_version: u32,
}

impl SimpleStateMachine for Timers {
    type Command = u64;
    type Response = ();

    fn check(&self, _: EntryContext, number: &u64) -> Result<(), ApplyError> {
        if number % 5 == 4 {
            return Err(ApplyError::new("refused"));
        }
        Ok(())
    }

    fn apply(&mut self, at: EntryContext, number: u64) {
        // The timer then fires at the entry of the next command.
        if number.is_multiple_of(2) {
            self.deadline_ms = Some(at.log_time_ms);
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        self.deadline_ms
    }

    fn on_deadline(&mut self, _: EntryContext) {
        self.deadline_ms = None;
    }

    fn supported_version(&self) -> u32 {
        self.supported_version
    }
}

/// What the streams of one cursor have done together.
#[derive(Default)]
struct Progress {
    /// The ordinals of the updates that were handled.
    handled: BTreeSet<u64>,
    /// The highest ordinal that a handled snapshot or gap has replaced.
    replaced_through: u64,
    /// The ranges of entries in which `recv_applied` has skipped updates on purpose.
    filtered: Vec<std::ops::RangeInclusive<u64>>,
}

impl Progress {
    fn handle(&mut self, update: &Update) {
        if matches!(update, Update::Snapshot(_) | Update::Gap { .. }) {
            self.replaced_through = self.replaced_through.max(update.ordinal());
        }
        self.handled.insert(update.ordinal());
    }

    /// Checks that each update before the entry `next` was handled.
    fn assert_nothing_skipped(&self, all: &Reference, next: LogIndex) {
        for &(ordinal, is_applied) in &all.updates {
            let index = ordinal / 2;
            let is_filtered = !is_applied && self.filtered.iter().any(|it| it.contains(&index));
            let is_done =
                ordinal <= self.replaced_through || self.handled.contains(&ordinal) || is_filtered;
            assert!(
                is_done || index >= next.0,
                "{ordinal} is before entry {next}"
            );
        }
    }
}

/// All updates of the log, as a reader without a cursor has received them.
#[derive(Default)]
struct Reference {
    /// The ordinal of each update, and whether it is a command that was applied.
    updates: BTreeSet<(u64, bool)>,
    last: LogIndex,
}

impl Reference {
    async fn catch_up(&mut self, stream: &mut Updates) {
        let record = |update: Update| {
            let is_applied = matches!(
                update,
                Update::Command {
                    outcome: CommandOutcome::Applied,
                    ..
                }
            );
            self.updates.insert((update.ordinal(), is_applied));
            self.last = update.index();
        };
        stream.catch_up(record).await.unwrap();
    }
}

/// How long a reader waits for a further update. If that is too short, the reader only ends earlier.
const READ_TIME: Duration = Duration::from_millis(30);

/// Reads some updates with `recv`, and returns whether all that it has received were handled.
async fn read_directly(updates: &mut Updates, progress: &mut Progress, rng: &mut Rng) -> bool {
    for _ in 0..rng.usize(..8) {
        let Ok(Ok(update)) = tokio::time::timeout(READ_TIME, updates.recv()).await else {
            break;
        };
        if rng.u8(..6) == 0 {
            return false;
        }
        progress.handle(&update);
    }
    true
}

/// Like [`read_directly`], with `recv_applied`, which ends the stream at a snapshot or a gap.
async fn read_applied(updates: &mut Updates, progress: &mut Progress, rng: &mut Rng) -> bool {
    progress
        .filtered
        .push(updates.subscription().next.0..=u64::MAX);
    for _ in 0..rng.usize(..8) {
        let Ok(Ok((at, _))) = tokio::time::timeout(READ_TIME, updates.recv_applied()).await else {
            break;
        };
        if rng.u8(..6) == 0 {
            return false;
        }
        progress.handled.insert(2 * at.index.0 + 1);
    }
    true
}

/// Reads ahead in one batch, as an adapter does, and handles only some of the updates.
async fn read_ahead(updates: &mut Updates, last: LogIndex, progress: &mut Progress, rng: &mut Rng) {
    let mut buffer = Vec::new();
    for _ in 0..rng.usize(..8) {
        let uses_recv = rng.bool();
        let next = async {
            if uses_recv {
                Some(updates.recv().await)
            } else {
                updates.next().await
            }
        };
        let Ok(Some(Ok(update))) = tokio::time::timeout(READ_TIME, next).await else {
            break;
        };
        // Reading beyond the end of a batch marks that batch as handled.
        let may_end_batch = !matches!(update, Update::Command { .. }) || update.index() >= last;
        buffer.push(update);
        if may_end_batch {
            break;
        }
    }

    buffer.truncate(rng.usize(..=buffer.len()));
    buffer.iter().for_each(|update| progress.handle(update));
}

async fn start_node(cluster: &Cluster, version: Option<u32>) -> Raft {
    let Some(supported_version) = version else {
        return cluster.handle(1).await;
    };

    let machine = Timers {
        deadline_ms: None,
        supported_version,
    };
    cluster.handle_with(1, machine).await
}

/// Ends the streams of one cursor at random points, and checks after each that the cursor has skipped no update.
pub(super) async fn end_at_random(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    // Without a state machine, the log has gaps instead of snapshots.
    let mut version = (rng.u8(..3) > 0).then_some(0);
    let cluster = Cluster::without_sockets(1).configure(|config| match version {
        Some(_) => config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO),
        None => config.retention(1),
    });

    let mut all = Reference::default();
    let mut progress = Progress::default();
    let mut count = 0;
    for _ in 0..3 {
        let raft = start_node(&cluster, version).await;
        let mut reference = raft
            .updates(Position::Index(all.last.next()))
            .await
            .unwrap();

        for _ in 0..12 {
            let numbers = count..count + rng.choice([0, 1, 5, 12, 150]).unwrap();
            count = numbers.end;
            let batch = numbers.map(|number| Propose::of(&number).unwrap());
            raft.addr().ask(ProposeBatch(batch.collect())).await;
            all.catch_up(&mut reference).await;
            if version.is_some() && rng.u8(..5) == 0 {
                let taken = raft.take_snapshot().await;
                assert!(matches!(taken, Ok(_) | Err(SnapshotError::NothingNew)));
            }

            let mut updates = raft.updates(cursor()).await.unwrap();
            progress.assert_nothing_skipped(&all, updates.subscription().next);
            let has_handled_all = match rng.u8(..4) {
                0 => read_applied(&mut updates, &mut progress, &mut rng).await,
                1 => {
                    read_ahead(&mut updates, all.last, &mut progress, &mut rng).await;
                    false
                }
                _ => read_directly(&mut updates, &mut progress, &mut rng).await,
            };

            let subscription = updates.subscription();
            if rng.u8(..5) == 0 {
                subscription.cancel();
            }
            match rng.u8(..5) {
                0 => drop(updates),
                1 | 2 if has_handled_all => updates.finish().await,
                _ => updates.close().await,
            }
            in_time(subscription.ended()).await;

            let next = cursor_position(&raft).await;
            progress.assert_nothing_skipped(&all, next);
            // The next stream must deliver the updates that this one has not passed.
            if let Some(range) = progress.filtered.last_mut() {
                *range = *range.start()..=next.prev().0.min(*range.end());
            }
        }

        drop(reference);
        raft.shutdown().await.unwrap();
        version = version.map(|version| version + 1);
    }
}

/// Returns the entry at which the next stream begins.
async fn cursor_position(raft: &Raft) -> LogIndex {
    let updates = raft.updates(cursor()).await.unwrap();
    let next = updates.subscription().next;
    updates.close().await;
    next
}
