//! Mistakes that few lists of commands show, checked with the fingerprint as the view.

use std::collections::HashMap;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use raft_actor::testing::{CheckFailure, Rng, Rule, check, check_by_fingerprint};
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, SnapshotWriter, StateMachine,
    fingerprint_of, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};

use super::fix_seeds;

const CORRECT: u8 = 0;
const EVICTS_ANY_KEY: u8 = 1;
const OMITS_UNDO: u8 = 2;
const COUNTS_REFUSED_RESET: u8 = 3;
const COMPARES_DAYS: u8 = 4;

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Add,
    Remove(u64),
    Undo,
    Reset,
}

fn random_command(rng: &mut Rng) -> Command {
    match rng.u8(..200) {
        0 => Command::Reset,
        1..4 => Command::Undo,
        4..100 => Command::Remove(rng.u64(..8)),
        _ => Command::Add,
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Cache<const MISTAKE: u8> {
    values: HashMap<u64, f64>,
    next: u64,
    resets: u8,
    /// The key that the previous command has removed.
    #[serde(skip)]
    removed: Option<u64>,
}

fn today() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        / 86_400
}

impl<const MISTAKE: u8> StateMachine for Cache<MISTAKE> {
    type Command = Command;
    type Response = bool;

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<bool, ApplyError> {
        let removed = self.removed.take();
        match command {
            Command::Add if MISTAKE == COMPARES_DAYS => return Ok(today() % 7 < 2),
            Command::Add => {
                if self.values.len() == 100 {
                    let mut keys = self.values.keys().copied();
                    let key = if MISTAKE == EVICTS_ANY_KEY {
                        keys.next()
                    } else {
                        keys.min()
                    };
                    self.values.remove(&key.unwrap());
                }

                self.values.insert(self.next, f64::NAN);
                self.next += 1;
            }
            Command::Remove(key) => self.removed = self.values.remove(&key).map(|_| key),
            Command::Undo => return Ok(MISTAKE == OMITS_UNDO && removed.is_some()),
            Command::Reset if self.resets == 2 => {
                self.next += u64::from(MISTAKE == COUNTS_REFUSED_RESET);
                return Err(ApplyError::new("too many resets"));
            }
            Command::Reset => self.resets += 1,
        }
        Ok(true)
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
}

fn run<const MISTAKE: u8>() -> Result<(), CheckFailure> {
    fix_seeds();
    check_by_fingerprint(Cache::<MISTAKE>::default, random_command).try_run()
}

#[test]
fn nan_is_no_difference() {
    fix_seeds();
    check_by_fingerprint(Cache::<CORRECT>::default, random_command)
        .seeds(10)
        .run();
    check(Cache::<CORRECT>::default, random_command, |cache| {
        cache.values.clone()
    })
    .seeds(10)
    .run();
}

#[test]
fn nan_does_not_hide_a_difference() {
    fix_seeds();
    let check = check(
        Cache::<COUNTS_REFUSED_RESET>::default,
        random_command,
        |cache| (f64::NAN, cache.next),
    );
    assert_eq!(
        check.try_run().unwrap_err().rule,
        Rule::RefusalChangesNothing
    );
}

#[test]
fn finds_omitted_state_that_lasts_for_one_command() {
    assert_eq!(
        run::<OMITS_UNDO>().unwrap_err().rule,
        Rule::SnapshotIsComplete
    );
}

#[test]
fn finds_a_mistake_in_a_rare_command() {
    assert_eq!(
        run::<COUNTS_REFUSED_RESET>().unwrap_err().rule,
        Rule::RefusalChangesNothing
    );
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "many seeds"]
    fn nan_is_no_difference() {
        run::<CORRECT>().unwrap();
    }

    #[test]
    #[ignore = "shortens a long list"]
    fn finds_a_mistake_at_a_size_limit() {
        assert_eq!(
            run::<EVICTS_ANY_KEY>().unwrap_err().rule,
            Rule::Deterministic
        );
    }
}

mod needs_faketime {
    use super::*;

    #[test]
    #[ignore = "needs faketime, as the reference of `check` shows"]
    fn finds_a_clock_in_days() {
        assert_eq!(
            run::<COMPARES_DAYS>().unwrap_err().rule,
            Rule::Deterministic
        );
    }
}
