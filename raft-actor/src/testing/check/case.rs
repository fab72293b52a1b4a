//! One test case: a list of random steps, and the log that it becomes.

use std::collections::HashSet;
use std::fmt::Debug;
use std::mem::{Discriminant, discriminant};

use bytes::Bytes;
use raft_core::{Entry, EntryKind, LogIndex, Term};
use serde::de::DeserializeOwned;

use super::Rng;
use crate::ledger::time_of_day::ClockReading;
use crate::ledger::{LIBRARY_VERSION, RECORDS_VERSION, Request, Versions};
use crate::machine::codec;
use crate::sessions::SessionId;

pub(super) const MAX_COMMANDS: usize = 60;
/// One in this many lists has a *burst*: enough commands of one variant to reach a state machine's size limits of up to
/// 256 items.
const SEEDS_PER_BURST: u64 = 10;
const BURST_COMMANDS: usize = 260;
/// How many commands are drawn to find all variants, or a command of one variant.
const MAX_DRAWS: usize = 2000;
/// The upper limits from which each wait chooses, in milliseconds of log time.
const MAX_WAITS_MS: [u64; 4] = [100, 10_000, 3_600_000, 7 * 24 * 3_600_000];

/// The time of day at which each list begins: the start of the year 2027.
const START_UNIX_TIME_MS: u64 = 1_798_761_600_000;

#[derive(Clone)]
pub(super) enum Step {
    Command(Bytes),
    /// The log time advances by this many milliseconds, but stops at most a second after the next deadline.
    Wait(u64),
    /// The replica that later needs the snapshot stops here. Without this step, that replica applies nothing before it
    /// restores the snapshot.
    FallBehind,
    /// Without this step, the snapshot is taken at the end.
    Snapshot,
    /// The cluster switches to the new version, if an upgrade is tested.
    Switch,
}

/// Returns the variants that `draw` creates, in the same order for every seed. A type that is no enum has one variant.
pub(super) fn find_variants<C>(draw: impl Fn(&mut Rng) -> C) -> Vec<Discriminant<C>> {
    let mut rng = Rng::with_seed(0);
    let mut seen = HashSet::new();
    (0..MAX_DRAWS)
        .map(|_| discriminant(&draw(&mut rng)))
        .filter(|variant| seen.insert(*variant))
        .collect()
}

/// Creates the list for `seed`. With an odd seed, all variants are equally likely, so that rare commands occur in the
/// same list.
pub(super) fn generate<C>(
    seed: u64,
    variants: &[Discriminant<C>],
    draw: impl Fn(&mut Rng) -> C,
    encode: impl Fn(C) -> Bytes,
) -> Vec<Step> {
    let command = |rng: &mut Rng, variant: Option<u64>| {
        let wanted = variant.map(|number| variants[(number % variants.len() as u64) as usize]);
        let found = (0..MAX_DRAWS)
            .map(|_| draw(rng))
            .find(|it| wanted.is_none_or(|wanted| discriminant(it) == wanted));
        Step::Command(encode(found.unwrap_or_else(|| draw(rng))))
    };

    let rng = &mut Rng::with_seed(seed);
    let mut steps = Vec::new();
    let count = rng.usize(1..=MAX_COMMANDS);
    for number in 0..count {
        if seed.is_multiple_of(SEEDS_PER_BURST) && number == count / 2 {
            steps.extend((0..BURST_COMMANDS).map(|_| command(rng, Some(seed / SEEDS_PER_BURST))));
        }

        let variant = (seed % 2 == 1).then(|| rng.u64(..));
        steps.push(command(rng, variant));

        if rng.u8(..4) == 0 {
            let max_ms = MAX_WAITS_MS[rng.usize(..MAX_WAITS_MS.len())];
            steps.push(Step::Wait(rng.u64(1..=max_ms)));
        }
    }

    let snapshot = rng.usize(1..=steps.len());
    steps.insert(snapshot, Step::Snapshot);
    steps.insert(rng.usize(..=snapshot), Step::FallBehind);
    steps.insert(rng.usize(..=steps.len()), Step::Switch);
    steps
}

/// Returns copies of `steps` from which a range was removed, the shortest copy first. With `tries_singles`, the result
/// begins with all lists of a single step, which saves waits for the clock.
pub(super) fn shorter_lists(steps: &[Step], tries_singles: bool) -> Vec<Vec<Step>> {
    let mut lists = Vec::new();
    if tries_singles {
        for step in steps {
            lists.push(vec![step.clone()]);
        }
    }

    let is_marker = |step: &&Step| !matches!(step, Step::Command(_) | Step::Wait(_));
    let mut size = steps.len();
    while size > 0 {
        for start in (0..steps.len()).step_by(size) {
            let (before, rest) = steps.split_at(start);
            let (range, after) = rest.split_at(size.min(rest.len()));
            // Most failures need the snapshot, so steps other than commands and waits are removed only one by one.
            let kept = range.iter().filter(|step| size > 1 && is_marker(step));
            lists.push(before.iter().chain(kept).chain(after).cloned().collect());
        }
        size /= 2;
    }

    lists.retain(|list| list.len() < steps.len());
    lists
}

/// The entries of a test case. Each position is a number of entries.
#[derive(Default)]
pub(super) struct Log {
    /// Whether all nodes already run the new release, but the cluster never switches to its version.
    pub(super) delays_switch: bool,
    /// Whether the cluster is an older one, which has not switched to library version 3.
    pub(super) lacks_time_of_day: bool,
    pub(super) entries: Vec<Entry>,
    pub(super) time_ms: u64,
    pub(super) behind_at: Option<usize>,
    pub(super) snapshot_at: Option<usize>,
    pub(super) switch_at: Option<usize>,
}

impl Log {
    fn push(&mut self, data: Bytes) {
        let index = LogIndex(self.entries.len() as u64 + 1);
        self.entries
            .push(Entry::new(Term(1), index, EntryKind::Command, data));
    }

    /// Appends a command. Without one, the entry only carries the time, as a leader's entry for a timer does.
    pub(super) fn push_request(&mut self, command: Option<Bytes>) {
        let request = match command {
            Some(command) => Request::Plain { command },
            None => Request::Close {
                session: SessionId(0),
            },
        };

        let mut data = Vec::new();
        request.encode_into(self.time_ms, &mut data);
        self.push(data.into());
    }

    pub(super) fn push_switch(&mut self, machine: u32) {
        if self.lacks_time_of_day {
            let versions = Versions {
                library: RECORDS_VERSION,
                machine: 0,
            };
            self.push(versions.to_switch(self.time_ms));
            return;
        }

        let versions = Versions {
            library: LIBRARY_VERSION,
            machine,
        };
        let reading = ClockReading {
            log_time_ms: self.time_ms,
            unix_time_ms: START_UNIX_TIME_MS + self.time_ms,
        };
        self.push(reading.to_switch(versions));
    }

    /// Returns a line for each entry except the first, which sets the versions, and for each event.
    pub(super) fn describe<C: DeserializeOwned + Debug>(&self) -> Vec<String> {
        self.describe_through::<C>(self.entries.len())
    }

    pub(super) fn describe_through<C: DeserializeOwned + Debug>(
        &self,
        count: usize,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        for (entry, number) in self.entries[..count].iter().zip(1..) {
            let line = match Request::decode(&entry.data) {
                Ok((_, Request::Plain { command })) => match codec::decode::<C>(&command) {
                    Ok(command) => format!("command {command:?}"),
                    Err(error) => format!("command {command:?} ({error})"),
                },
                Ok((time_ms, _)) => format!("the log time is {time_ms} ms"),
                Err(_) => "the cluster switches to the new version".to_owned(),
            };
            if number > 1 {
                lines.push(format!("entry {number}: {line}"));
            }

            if self.behind_at == Some(number) {
                lines.push("a replica falls behind".to_owned());
            }
            if self.snapshot_at == Some(number) {
                lines.push("a snapshot is taken, or a database is reopened".to_owned());
            }
        }
        lines
    }
}
