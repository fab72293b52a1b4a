//! `testing::check`, with one state machine for each mistake that it must find.

mod delayed_switch;
mod order;
mod rare;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use raft_actor::testing::{Check, Rng, Rule, check};
use raft_actor::{
    ApplyError, DiskStateMachine, EntryContext, Fatal, FingerprintWriter, OnDisk, Record,
    SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Makes the next check on this thread use the same seeds in every run, unless `RAFT_CHECK_SEED` is set.
pub(crate) fn fix_seeds() {
    fastrand::seed(1);
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mistake {
    None,
    ReadsSeconds,
    StoresNanoseconds,
    DrawsRandomNumber,
    ListsHashMap,
    OmitsState,
    OmitsStateOutsideView,
    SharesState,
    MergesOnRestore,
    ChangesOnRefusal,
    Panics,
    ExceedsLimit,
    OmitsTimer,
    ChangesBeforeSwitch,
    ChangesStateBeforeSwitch,
    WritesOutsideTransaction,
    CountsInMemory,
    ReadsCommittedState,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Put(u8, u64),
    Remove(u8),
    List,
    ClearAfter(u64),
}

fn random_command(rng: &mut Rng) -> Command {
    match rng.u8(..8) {
        0..4 => Command::Put(rng.u8(..6), rng.u64(..110)),
        4 | 5 => Command::Remove(rng.u8(..6)),
        6 => Command::List,
        _ => Command::ClearAfter(rng.u64(..60_000)),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct State {
    values: HashMap<u8, u64>,
    writes: u64,
    clear_at: Option<u64>,
}

/// A store of values up to 100. Since version 1, it stores half of each value.
struct Store {
    mistake: Mistake,
    state: Arc<Mutex<State>>,
    supported: u32,
    version: u32,
}

impl Store {
    fn new(mistake: Mistake, supported: u32) -> Self {
        let (state, version) = Default::default();
        Self {
            mistake,
            state,
            supported,
            version,
        }
    }

    fn state(&self) -> State {
        self.state.lock().unwrap().clone()
    }
}

impl StateMachine for Store {
    type Command = Command;
    type Response = Vec<u64>;

    fn apply(&mut self, at: EntryContext, command: Command) -> Result<Vec<u64>, ApplyError> {
        let state = &mut *self.state.lock().unwrap();
        let mistake = self.mistake;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();

        match command {
            Command::Put(_, 101..) if mistake != Mistake::ExceedsLimit => {
                state.writes += u64::from(mistake == Mistake::ChangesOnRefusal);
                return Err(ApplyError::new("too large"));
            }
            Command::Put(key, value) => {
                let value = match mistake {
                    Mistake::StoresNanoseconds => now.as_nanos() as u64 % 47,
                    Mistake::DrawsRandomNumber => Rng::new().u64(..2),
                    Mistake::ChangesStateBeforeSwitch => value / 2,
                    _ => value >> self.version,
                };
                state.values.insert(key, value);
                state.writes += 1;
            }
            Command::Remove(key) => {
                assert!(state.values.remove(&key).is_some() || mistake != Mistake::Panics)
            }
            Command::List => {
                let mut keys: Vec<_> = state.values.keys().copied().map(u64::from).collect();
                match mistake {
                    Mistake::ListsHashMap => {}
                    Mistake::ReadsSeconds => keys = vec![now.as_secs()],
                    Mistake::OmitsStateOutsideView => keys = vec![state.writes],
                    Mistake::ChangesBeforeSwitch => keys.clear(),
                    _ => keys.sort_unstable(),
                }
                return Ok(keys);
            }
            Command::ClearAfter(ms) => state.clear_at = Some(at.log_time_ms + ms),
        }
        Ok(Vec::new())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let mut state = self.state();
        let shared = Arc::clone(&self.state);
        match self.mistake {
            Mistake::OmitsState | Mistake::OmitsStateOutsideView => state.writes = 0,
            Mistake::OmitsTimer => state.clear_at = None,
            Mistake::SharesState => {
                return Box::new(move |to| write_snapshot(&*shared.lock().unwrap())(to));
            }
            _ => {}
        }
        write_snapshot(&state)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut state: State = read_snapshot(from)?;
        if self.mistake == Mistake::MergesOnRestore {
            state.values = self
                .state()
                .values
                .into_iter()
                .chain(state.values)
                .collect();
        }
        *self.state.lock().unwrap() = state;
        Ok(())
    }

    fn next_deadline(&self) -> Option<u64> {
        self.state.lock().unwrap().clear_at
    }

    fn on_deadline(&mut self, _: EntryContext) {
        *self.state.lock().unwrap() = State::default();
    }

    fn supported_version(&self) -> u32 {
        self.supported
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.version = to;
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

fn check_store(mistake: Mistake) -> Check<'static, Store, State> {
    fix_seeds();
    let view = move |store: &Store| match mistake {
        Mistake::OmitsStateOutsideView => State {
            writes: 0,
            ..store.state()
        },
        _ => store.state(),
    };
    let check = check(move || Store::new(mistake, 1), random_command, view);
    check.invariant(|store| {
        store
            .state()
            .values
            .values()
            .all(|value| *value <= 100 >> store.version)
    })
}

/// A database that keeps a sum and the library's records in one file, which each commit replaces.
struct SumFile {
    mistake: Mistake,
    path: PathBuf,
    commands_since_open: u64,
}

type Content = (u64, BTreeMap<u64, ByteBuf>);

impl SumFile {
    fn read(&self) -> Content {
        fs::read(&self.path).map_or_else(
            |_| Content::default(),
            |bytes| rmp_serde::from_slice(&bytes).unwrap(),
        )
    }

    fn write(&self, content: &Content) -> Result<(), Fatal> {
        Ok(fs::write(&self.path, rmp_serde::to_vec(content)?)?)
    }
}

impl DiskStateMachine for SumFile {
    type Command = u64;
    type Response = u64;
    type Transaction<'a> = (&'a mut Self, Content);

    fn open(folder: &Path) -> Result<Self, Fatal> {
        Ok(Self {
            mistake: Mistake::None,
            path: folder.join("sum"),
            commands_since_open: 0,
        })
    }

    fn records(&self, from: u64) -> Result<Vec<Vec<u8>>, Fatal> {
        let records = self.read().1.split_off(&from);
        Ok(records.into_values().map(ByteBuf::into_vec).collect())
    }

    fn begin(&mut self, _: bool) -> Result<Self::Transaction<'_>, Fatal> {
        let content = self.read();
        Ok((self, content))
    }

    fn apply(
        (db, (sum, _)): &mut Self::Transaction<'_>,
        _: EntryContext,
        amount: u64,
    ) -> Result<Result<u64, ApplyError>, Fatal> {
        *sum += amount;
        db.commands_since_open += 1;
        match db.mistake {
            Mistake::WritesOutsideTransaction => db.write(&(*sum, db.read().1))?,
            Mistake::CountsInMemory => return Ok(Ok(db.commands_since_open)),
            Mistake::ReadsCommittedState => *sum = db.read().0 + amount,
            _ => {}
        }
        Ok(Ok(*sum))
    }

    fn commit((db, mut content): Self::Transaction<'_>, record: &Record) -> Result<(), Fatal> {
        content.1.insert(record.key, record.value.clone().into());
        content.1.retain(|key, _| !record.obsolete.contains(key));
        db.write(&content)
    }

    fn snapshot(&self) -> Result<SnapshotWriter, Fatal> {
        Ok(write_snapshot(&self.read().0))
    }

    fn fingerprint(&self) -> Result<Option<raft_actor::FingerprintWriter>, Fatal> {
        Ok(None)
    }

    fn restore(empty: &Path, _: u32, from: &mut dyn io::Read) -> Result<(), Fatal> {
        Self::open(empty)?.write(&(read_snapshot(from)?, BTreeMap::new()))
    }
}

fn check_database(mistake: Mistake) -> Check<'static, OnDisk<SumFile>, u64> {
    fix_seeds();
    let open = move |folder: &Path| {
        Ok(SumFile {
            mistake,
            ..SumFile::open(folder)?
        })
    };
    check(
        move || OnDisk::with(open),
        |rng| rng.u64(1..10),
        |db| db.read().0,
    )
}

/// Defines a test for each mistake. The check must name the rule, show few commands, and repeat the failure.
macro_rules! finds {
    ($($name:ident: $check:expr, $mistake:ident => $rule:ident;)*) => {$(
        #[test]
        fn $name() {
            let began = Instant::now();
            let failure = $check(Mistake::$mistake).try_run().unwrap_err();
            println!("{} took {:?}: {failure}", stringify!($name), began.elapsed());
            assert_eq!(failure.rule, Rule::$rule);
            let commands = failure.steps.iter().filter(|step| step.contains(": command "));
            assert!((1..=5).contains(&commands.count()));
            if failure.rule != Rule::Deterministic {
                let again = $check(Mistake::$mistake).seed(failure.seed).try_run().unwrap_err();
                assert_eq!(again.steps, failure.steps);
            }
        }
    )*};
}

fn check_upgrade(mistake: Mistake) -> Check<'static, Store, State> {
    fix_seeds();
    let check = check(move || Store::new(mistake, 1), random_command, Store::state);
    check.upgrade_from(|| Store::new(Mistake::None, 0))
}

finds! {
    finds_a_clock_in_seconds: check_store, ReadsSeconds => Deterministic;
    finds_a_clock_in_the_state: check_store, StoresNanoseconds => Deterministic;
    finds_random_numbers: check_store, DrawsRandomNumber => Deterministic;
    finds_the_order_of_a_hash_map: check_store, ListsHashMap => Deterministic;
    finds_an_omitted_field: check_store, OmitsState => SnapshotIsComplete;
    finds_an_omitted_field_outside_the_view: check_store, OmitsStateOutsideView => SnapshotIsComplete;
    finds_a_shared_snapshot: check_store, SharesState => SnapshotIsIsolated;
    finds_a_restore_that_merges: check_store, MergesOnRestore => RestoreReplacesState;
    finds_a_refusal_with_an_effect: check_store, ChangesOnRefusal => RefusalChangesNothing;
    finds_a_panic: check_store, Panics => NoFailure;
    finds_a_broken_invariant: check_store, ExceedsLimit => Invariant;
    finds_an_omitted_timer: check_store, OmitsTimer => SnapshotKeepsTimers;
    finds_a_new_response_before_the_switch: check_upgrade, ChangesBeforeSwitch => CompatibleBeforeSwitch;
    finds_a_new_state_before_the_switch: check_upgrade, ChangesStateBeforeSwitch => CompatibleBeforeSwitch;
    finds_a_write_outside_the_transaction: check_database, WritesOutsideTransaction => TransactionHasAllChanges;
    finds_a_database_with_state_in_memory: check_database, CountsInMemory => TransactionHasAllChanges;
    finds_a_read_outside_the_transaction: check_database, ReadsCommittedState => TransactionReadsOwnWrites;
}

#[test]
fn a_correct_state_machine_with_a_hash_map_passes() {
    check_store(Mistake::None).seeds(20).run();
}

#[test]
fn a_correct_upgrade_passes() {
    check_upgrade(Mistake::None).seeds(20).run();
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "many seeds"]
    fn a_correct_state_machine_with_a_hash_map_passes() {
        check_store(Mistake::None).seeds(300).run();
    }

    #[test]
    #[ignore = "many seeds"]
    fn a_correct_upgrade_passes() {
        check_upgrade(Mistake::None).seeds(300).run();
    }

    #[test]
    #[ignore = "many files"]
    fn a_correct_database_passes() {
        check_database(Mistake::None).run();
    }
}

mod release_only {
    use super::*;

    #[test]
    #[ignore = "takes minutes"]
    fn a_thousand_seeds_find_no_mistake_in_a_correct_database() {
        check_database(Mistake::None).seeds(1_000).run();
    }
}
