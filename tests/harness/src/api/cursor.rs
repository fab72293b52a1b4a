//! A subscriber is killed, alone or with its process, while the log is continuously compacted. It must resume from its
//! cursor in order, without gaps, and without duplicates within one subscription.
//!
//! The subscriber's events are compared with those of a reference subscriber on another node, which is never killed.
//! Every command adds one to a counter, so the counter in a snapshot shows which commands the snapshot covers. Most
//! commands are in the log twice, so that the test detects the delivery of a duplicate.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use test_support::TIMEOUT;

use super::create_replicas;
use crate::database::wait_compacted;
use crate::random::Random;
use crate::replicas::client::Session;
use crate::replicas::cluster::Replicas;
use crate::replicas::load::{LoadStats, Workload, with_load};
use crate::replicas::protocol::Request;
use crate::replicas::sink::{self, Event};
use crate::report::Report;

/// The node whose subscriber is killed.
const KILLED_NODE: u64 = 3;
/// The node with the reference subscriber.
const REFERENCE_NODE: u64 = 1;

pub(crate) fn test_cursor_resume(report: &mut Report, mut random: Random) -> Result<()> {
    let kills = report.full_or_quick(50, 8);
    let args = ["--every-entries", "300", "--margin", "50"];
    let replicas = create_replicas(report, "nodes", &args)?;
    replicas.start_all()?;

    let reference = event_file_path(&replicas, REFERENCE_NODE);
    let killed = event_file_path(&replicas, KILLED_NODE);
    subscribe(&replicas, REFERENCE_NODE, reference.clone())?;
    subscribe(&replicas, KILLED_NODE, killed.clone())?;

    let mut workload = Workload::new(6, Duration::from_millis(1));
    workload.duplicate_session = Some(Arc::new(Session::open(&replicas.clients(), TIMEOUT)?));
    let (done, seen) = with_load(&replicas, &[1, 2], &workload, || -> Result<()> {
        for kill in 0..kills {
            thread::sleep(Duration::from_millis(100 + random.below(400)));
            // Kill the node, or stop only its subscriber. The outage is either brief, or long enough that the log is
            // compacted beyond the subscriber's cursor.
            let away = Duration::from_millis(random.below(2) * random.below(1500));
            if kill % 2 == 0 {
                replicas.replica(KILLED_NODE).kill()?;
                thread::sleep(away);
                if kill == 0 {
                    // This outage always requires a snapshot.
                    let needed = replicas.wait_leader()?.status()?.last_index + 1;
                    wait_compacted(&replicas, needed)?;
                }
                replicas.start_node(KILLED_NODE)?;
            } else {
                let ask = Request::Unsubscribe {
                    cursor: cursor_name(),
                };
                replicas
                    .client(KILLED_NODE)
                    .call(ask, TIMEOUT)
                    .context("unsubscribe")?;
                thread::sleep(away);
            }
            subscribe(&replicas, KILLED_NODE, killed.clone())?;
            if (kill + 1) % 10 == 0 || kill + 1 == kills {
                report.print_progress(&format!("{} of {kills} killed", kill + 1));
            }
        }
        Ok(())
    });
    done?;

    replicas.wait_all_applied(TIMEOUT)?;
    let acknowledged = seen
        .committed
        .iter()
        .map(|one| one.index)
        .max()
        .context("no command was acknowledged")?;
    let last = |events: &[Event]| events.iter().rev().find_map(event_index);
    replicas.wait_until("the subscribers to receive everything", || {
        let [untouched, killed] = [&reference, &killed].map(|file| sink::read_events(file).ok());
        let untouched = last(&untouched?)?;
        let killed = last(&killed?)?;
        (acknowledged <= untouched && untouched <= killed).then_some(())
    })?;

    let reference = sink::read_events(&reference)?;
    let delivered = sink::read_events(&killed)?;
    let expected = expected_commands(&reference, &seen)?;
    let found = check_deliveries(&expected, &delivered);
    for fault in found.error_messages.iter().take(10) {
        report.record_fault(fault);
    }

    report.print_progress(&format!(
        "{} commands, {} delivered in {} subscriptions, including {} snapshots",
        expected.len(),
        found.command_count,
        found.subscription_count,
        found.snapshot_count
    ));

    let figures = &mut report.metrics;
    figures.add_exactly(
        "cursor_kills",
        found.subscription_count.saturating_sub(1),
        "count",
        kills,
    );
    figures.add_exactly("cursor_gaps", found.gap_count, "count", 0);
    figures.add_exactly(
        "cursor_out_of_order_or_twice",
        found.misordered_count,
        "count",
        0,
    );
    figures.add_exactly("cursor_wrong", found.wrong, "count", 0);
    figures.add_at_least("cursor_snapshots_handed", found.snapshot_count, "count", 1);
    Ok(())
}

fn cursor_name() -> String {
    "reader".to_owned()
}

fn event_file_path(replicas: &Replicas, id: u64) -> PathBuf {
    replicas.folder.join(format!("sink{id}"))
}

/// Starts a subscriber on node `id`. The request is retried until it succeeds, because the node may still be starting.
fn subscribe(replicas: &Replicas, id: u64, file: PathBuf) -> Result<()> {
    replicas.wait_until("a subscription to begin", || {
        let ask = Request::Subscribe {
            cursor: cursor_name(),
            file: file.clone(),
            stalled: false,
        };
        replicas.client(id).call(ask, TIMEOUT).ok()
    })?;
    Ok(())
}

fn event_index(event: &Event) -> Option<u64> {
    match event {
        Event::Started => None,
        Event::Command { index, .. } | Event::Snapshot { index, .. } => Some(*index),
    }
}

/// The index, term and hash of each command that must be delivered.
type ExpectedCommands = Vec<(u64, u64, String)>;

/// Returns the commands that the reference subscriber received, and checks that they include every acknowledged
/// command.
fn expected_commands(reference: &[Event], acknowledged: &LoadStats) -> Result<ExpectedCommands> {
    let mut expected = ExpectedCommands::new();
    for event in reference.iter().skip(1) {
        let Event::Command {
            index, term, hash, ..
        } = event
        else {
            anyhow::bail!("the reference subscriber received {event:?}");
        };
        let before = expected.last().map_or(0, |last| last.0);
        ensure!(
            *index > before,
            "the reference subscriber received {index} after {before}"
        );
        expected.push((*index, *term, hash.clone()));
    }
    for index in acknowledged.committed.iter().map(|one| &one.index) {
        let is_there = expected
            .binary_search_by_key(index, |command| command.0)
            .is_ok();
        ensure!(is_there, "entry {index} was acknowledged but not delivered");
    }
    Ok(expected)
}

#[derive(Debug, Default)]
struct DeliveryStats {
    subscription_count: u64,
    command_count: u64,
    snapshot_count: u64,
    gap_count: u64,
    misordered_count: u64,
    wrong: u64,
    error_messages: Vec<String>,
}

fn check_deliveries(expected: &[(u64, u64, String)], delivered: &[Event]) -> DeliveryStats {
    let mut found = DeliveryStats::default();
    // `covered` counts the commands delivered by any subscription. `at` is the position of the current subscription.
    let mut covered = 0;
    let mut at: Option<usize> = None;
    let upto = |index: u64| expected.partition_point(|command| command.0 <= index);

    for event in delivered {
        match event {
            Event::Started => {
                found.subscription_count += 1;
                at = None;
            }
            Event::Snapshot { index, counter, .. } => {
                found.snapshot_count += 1;
                let place = upto(*index);
                if *counter != place as u64 {
                    found.wrong += 1;
                    found.error_messages.push(format!(
                        "the snapshot through {index} counts {counter}, but there were {place} commands"
                    ));
                }
                if at.is_some_and(|at| place < at) {
                    found.misordered_count += 1;
                    found.error_messages.push(format!(
                        "a snapshot through {index} came after command {at:?}"
                    ));
                }
                at = Some(place);
                covered = covered.max(place);
            }
            Event::Command {
                index, term, hash, ..
            } => {
                found.command_count += 1;
                let place = upto(*index).saturating_sub(1);
                if expected.get(place).map(|t| (t.0, t.1, &t.2)) != Some((*index, *term, hash)) {
                    found.wrong += 1;
                    found
                        .error_messages
                        .push(format!("{event:?} is a duplicate or was never committed"));
                    continue;
                }

                // Compute the position in `expected` at which this command should be. A new subscription may start at
                // any command that was already delivered, or at the next one.
                let next = at.unwrap_or(place.min(covered));
                if place > next {
                    found.gap_count += 1;
                    found.error_messages.push(format!(
                        "{} commands before {index} are missing",
                        place - next
                    ));
                }
                if place < next {
                    found.misordered_count += 1;
                    found.error_messages.push(format!(
                        "{index} was repeated or late in subscription {}",
                        found.subscription_count
                    ));
                }

                at = Some(place + 1);
                covered = covered.max(place + 1);
            }
        }
    }

    if covered < expected.len() {
        found.gap_count += 1;
        found.error_messages.push(format!(
            "the last {} commands never arrived",
            expected.len() - covered
        ));
    }
    found
}

#[cfg(test)]
mod test {
    use super::*;

    fn command_event(index: u64) -> Event {
        Event::Command {
            index,
            term: 1,
            is_replay: false,
            hash: "0".repeat(16),
        }
    }

    fn snapshot_event(index: u64, counter: u64) -> Event {
        Event::Snapshot {
            index,
            chunk_count: 0,
            bulk_hash: "0".repeat(16),
            counter,
        }
    }

    /// Returns the numbers of gaps, of misordered events and of wrong events.
    fn violations(delivered: &[&Event]) -> (u64, u64, u64) {
        let delivered: Vec<_> = delivered.iter().copied().cloned().collect();
        let expected: ExpectedCommands = [2, 3, 5, 6, 8]
            .map(|index| (index, 1, "0".repeat(16)))
            .into();
        let found = check_deliveries(&expected, &delivered);
        (found.gap_count, found.misordered_count, found.wrong)
    }

    #[test]
    fn gaps_duplicates_and_wrong_events_are_detected() {
        let [a, b, c, d, e] = [2, 3, 5, 6, 8].map(command_event);
        let life = Event::Started;
        let right = snapshot_event(5, 3);
        let wrong = snapshot_event(5, 2);
        let uncommitted = command_event(4);
        assert_eq!(violations(&[&life, &a, &b, &c, &d, &e]), (0, 0, 0));
        // A command may be delivered again in a new subscription, but not twice within the same subscription.
        assert_eq!(
            violations(&[&life, &a, &b, &life, &b, &c, &d, &e]),
            (0, 0, 0)
        );
        assert_eq!(violations(&[&life, &a, &b, &b, &c, &d, &e]), (0, 1, 0));
        assert_eq!(violations(&[&life, &a, &b, &life, &d, &e]), (1, 0, 0));
        assert_eq!(violations(&[&life, &a, &b, &d, &e]), (1, 0, 0));
        assert_eq!(violations(&[&life, &a, &b, &c, &d]), (1, 0, 0));
        assert_eq!(violations(&[&life, &a, &right, &d, &e]), (0, 0, 0));
        assert_eq!(violations(&[&life, &a, &wrong, &d, &e]), (0, 0, 1));
        assert_eq!(violations(&[&life, &a, &right, &e]), (1, 0, 0));
        assert_eq!(violations(&[&life, &a, &right, &c, &d, &e]), (0, 1, 0));
        assert_eq!(
            violations(&[&life, &a, &uncommitted, &b, &c, &d, &e]),
            (0, 0, 1)
        );
    }
}
