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

use super::replicas;
use crate::random::Random;
use crate::replicas::client::Session;
use crate::replicas::cluster::{RECOVERY_TIMEOUT, Replicas};
use crate::replicas::load::{LoadStats, Workload, with_load};
use crate::replicas::protocol::Request;
use crate::replicas::sink::{self, Event};
use crate::report::Report;

/// The node whose subscriber is killed.
const KILLED_NODE: u64 = 3;
/// The node with the reference subscriber.
const REFERENCE_NODE: u64 = 1;
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    let kills = report.full_or_quick(50, 8);
    let args = ["--every-entries", "300", "--margin", "50"];
    let replicas = replicas(report, "nodes", &args)?;
    replicas.start_all()?;
    let (reference, killed) = (
        sink_of(&replicas, REFERENCE_NODE),
        sink_of(&replicas, KILLED_NODE),
    );
    subscribe(&replicas, REFERENCE_NODE, reference.clone())?;
    subscribe(&replicas, KILLED_NODE, killed.clone())?;
    let mut workload = Workload::new(6, Duration::from_millis(1));
    workload.duplicate_session = Some(Arc::new(Session::open(
        &replicas.links(),
        RECOVERY_TIMEOUT,
    )?));
    let (done, seen) = with_load(&replicas, &[1, 2], &workload, || -> Result<()> {
        for kill in 0..kills {
            thread::sleep(Duration::from_millis(100 + random.below(400)));
            // Kill the node or only its subscriber. It stays down briefly, or until compaction passes the cursor.
            let away = Duration::from_millis(random.below(2) * random.below(1500));
            if kill % 2 == 0 {
                replicas.slot(KILLED_NODE).kill()?;
                thread::sleep(away);
                replicas.start_node(KILLED_NODE)?;
            } else {
                let ask = Request::Unsubscribe { cursor: cursor() };
                replicas
                    .link(KILLED_NODE)
                    .ask(ask, TIMEOUT)
                    .context("unsubscribe")?;
                thread::sleep(away);
            }
            subscribe(&replicas, KILLED_NODE, killed.clone())?;
            if (kill + 1) % 10 == 0 || kill + 1 == kills {
                report.print(&format!("{} of {kills} killed", kill + 1));
            }
        }
        Ok(())
    });
    done?;
    replicas.converge(RECOVERY_TIMEOUT)?;
    let last = |events: &[Event]| events.iter().rev().find_map(index);
    replicas.wait_within(TIMEOUT, "the subscribers to receive everything", || {
        let [untouched, killed] = [&reference, &killed].map(|file| sink::read(file).ok());
        let (untouched, killed) = (last(&untouched?), last(&killed?));
        (untouched.is_some() && untouched <= killed).then_some(())
    })?;
    let reference = sink::read(&reference)?;
    let delivered = sink::read(&killed)?;
    let expected = expected(&reference, &seen)?;
    let found = compare(&expected, &delivered);
    for fault in found.faults.iter().take(10) {
        report.fault(fault);
    }
    report.print(&format!(
        "{} commands, {} delivered in {} subscriptions, including {} snapshots",
        expected.len(),
        found.commands,
        found.subscriptions,
        found.snapshots
    ));
    let figures = &mut report.figures;
    figures.add_exactly(
        "cursor_kills",
        found.subscriptions.saturating_sub(1),
        "count",
        kills,
    );
    figures.add_exactly("cursor_gaps", found.gaps, "count", 0);
    figures.add_exactly("cursor_out_of_order_or_twice", found.misordered, "count", 0);
    figures.add_exactly("cursor_wrong", found.wrong, "count", 0);
    figures.add_at_least("cursor_snapshots_handed", found.snapshots, "count", 1);
    Ok(())
}

fn cursor() -> String {
    "reader".to_owned()
}

fn sink_of(replicas: &Replicas, id: u64) -> PathBuf {
    replicas.folder.join(format!("sink{id}"))
}

/// Subscribes, and retries until the node accepts, because it may still be starting.
fn subscribe(replicas: &Replicas, id: u64, file: PathBuf) -> Result<()> {
    replicas.wait_within(TIMEOUT, "a subscription to begin", || {
        let ask = Request::Subscribe {
            cursor: cursor(),
            file: file.clone(),
            stalled: false,
        };
        replicas.link(id).ask(ask, TIMEOUT).ok()
    })?;
    Ok(())
}

fn index(event: &Event) -> Option<u64> {
    match event {
        Event::Started => None,
        Event::Command { index, .. } | Event::Snapshot { index, .. } => Some(*index),
    }
}

/// The index, term and hash of each command that must be delivered.
type Commands = Vec<(u64, u64, String)>;

/// Extracts the commands of the reference subscriber, and checks that they include all acknowledged ones.
fn expected(reference: &[Event], acknowledged: &LoadStats) -> Result<Commands> {
    let mut expected = Commands::new();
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
struct Findings {
    subscriptions: u64,
    commands: u64,
    snapshots: u64,
    gaps: u64,
    misordered: u64,
    wrong: u64,
    faults: Vec<String>,
}

fn compare(expected: &[(u64, u64, String)], delivered: &[Event]) -> Findings {
    let mut found = Findings::default();
    // `covered` counts the commands delivered by any subscription. `at` is the position of the current subscription.
    let mut covered = 0;
    let mut at: Option<usize> = None;
    let upto = |index: u64| expected.partition_point(|command| command.0 <= index);
    for event in delivered {
        match event {
            Event::Started => {
                found.subscriptions += 1;
                at = None;
            }
            Event::Snapshot { index, counter, .. } => {
                found.snapshots += 1;
                let place = upto(*index);
                if *counter != place as u64 {
                    found.wrong += 1;
                    found.faults.push(format!(
                        "the snapshot through {index} counts {counter}, but there were {place} commands"
                    ));
                }
                if at.is_some_and(|at| place < at) {
                    found.misordered += 1;
                    found.faults.push(format!(
                        "a snapshot through {index} came after command {at:?}"
                    ));
                }
                at = Some(place);
                covered = covered.max(place);
            }
            Event::Command {
                index, term, hash, ..
            } => {
                found.commands += 1;
                let place = upto(*index).saturating_sub(1);
                if expected.get(place).map(|t| (t.0, t.1, &t.2)) != Some((*index, *term, hash)) {
                    found.wrong += 1;
                    found
                        .faults
                        .push(format!("{event:?} is a duplicate or was never committed"));
                    continue;
                }
                // The expected position. A new subscription may start at any position up to `covered`.
                let next = at.unwrap_or(place.min(covered));
                if place > next {
                    found.gaps += 1;
                    found.faults.push(format!(
                        "{} commands before {index} are missing",
                        place - next
                    ));
                }
                if place < next {
                    found.misordered += 1;
                    found.faults.push(format!(
                        "{index} was repeated or late in subscription {}",
                        found.subscriptions
                    ));
                }
                at = Some(place + 1);
                covered = covered.max(place + 1);
            }
        }
    }
    if covered < expected.len() {
        found.gaps += 1;
        found.faults.push(format!(
            "the last {} commands never arrived",
            expected.len() - covered
        ));
    }
    found
}

#[cfg(test)]
mod test {
    use super::*;

    fn command(index: u64) -> Event {
        Event::Command {
            index,
            term: 1,
            replay: false,
            hash: "0".repeat(16),
        }
    }

    fn snapshot(index: u64, counter: u64) -> Event {
        Event::Snapshot {
            index,
            chunks: 0,
            hash: "0".repeat(16),
            counter,
        }
    }

    /// Returns the numbers of gaps, of misordered events and of wrong events.
    fn counts(delivered: &[&Event]) -> (u64, u64, u64) {
        let delivered: Vec<_> = delivered.iter().copied().cloned().collect();
        let expected: Commands = [2, 3, 5, 6, 8]
            .map(|index| (index, 1, "0".repeat(16)))
            .into();
        let found = compare(&expected, &delivered);
        (found.gaps, found.misordered, found.wrong)
    }

    #[test]
    fn gaps_duplicates_and_wrong_events_are_detected() {
        let [a, b, c, d, e] = [2, 3, 5, 6, 8].map(command);
        let life = Event::Started;
        let (right, wrong) = (snapshot(5, 3), snapshot(5, 2));
        let uncommitted = command(4);
        assert_eq!(counts(&[&life, &a, &b, &c, &d, &e]), (0, 0, 0));
        // A command may be repeated in a new subscription, but not within one.
        assert_eq!(counts(&[&life, &a, &b, &life, &b, &c, &d, &e]), (0, 0, 0));
        assert_eq!(counts(&[&life, &a, &b, &b, &c, &d, &e]), (0, 1, 0));
        assert_eq!(counts(&[&life, &a, &b, &life, &d, &e]), (1, 0, 0));
        assert_eq!(counts(&[&life, &a, &b, &d, &e]), (1, 0, 0));
        assert_eq!(counts(&[&life, &a, &b, &c, &d]), (1, 0, 0));
        assert_eq!(counts(&[&life, &a, &right, &d, &e]), (0, 0, 0));
        assert_eq!(counts(&[&life, &a, &wrong, &d, &e]), (0, 0, 1));
        assert_eq!(counts(&[&life, &a, &right, &e]), (1, 0, 0));
        assert_eq!(counts(&[&life, &a, &right, &c, &d, &e]), (0, 1, 0));
        assert_eq!(
            counts(&[&life, &a, &uncommitted, &b, &c, &d, &e]),
            (0, 0, 1)
        );
    }
}
