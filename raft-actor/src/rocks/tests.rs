mod files;
mod memory;
mod state;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound;

use serde::Deserialize;

use super::*;
use crate::testing::{Rng, check};
use crate::{LogIndex, OnDisk, Term};

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Step {
    Put(Vec<u8>, u8),
    Delete(Vec<u8>),
    Get(Vec<u8>),
    /// The bits say from which end each row is taken.
    Scan(Bound<Vec<u8>>, Bound<Vec<u8>>, u16),
    Refuse,
}

struct Steps;
type Machine = Rocks<Steps>;

fn take<T>(mut rows: impl DoubleEndedIterator<Item = T>, ends: u16) -> Vec<T> {
    let next = |bit: u16| match (ends >> bit) & 1 {
        0 => rows.next(),
        _ => rows.next_back(),
    };
    (0..16).filter_map(next).collect()
}

impl Application for Steps {
    type Command = Vec<Step>;
    type Response = Rows;

    /// Ignores all errors of RocksDB.
    fn apply(tx: &Transaction<'_>, _: EntryContext, steps: Vec<Step>) -> Result<Rows, ApplyError> {
        let mut seen = Vec::new();
        for step in steps {
            match step {
                Step::Put(key, value) => tx.put(key, [value]),
                Step::Delete(key) => tx.delete(key),
                Step::Get(key) => seen.extend(tx.get(&key).ok().flatten().map(|it| (key, it))),
                Step::Scan(start, end, ends) => seen.extend(
                    take(tx.range::<Vec<u8>>((start, end)), ends)
                        .into_iter()
                        .flatten(),
                ),
                Step::Refuse => return Err(ApplyError::new("refused")),
            }
        }
        Ok(seen)
    }
}

fn apply_to_map(stored: &mut BTreeMap<Vec<u8>, Vec<u8>>, steps: Vec<Step>) -> Option<Rows> {
    use std::ops::RangeBounds;
    let mut map = stored.clone();
    let mut seen = Vec::new();
    for step in steps {
        match step {
            Step::Put(key, value) => drop(map.insert(key, vec![value])),
            Step::Delete(key) => drop(map.remove(&key)),
            Step::Get(key) => seen.extend(map.get(&key).map(|it| (key, it.clone()))),
            Step::Scan(start, end, ends) => {
                let rows = map.clone().into_iter();
                let keys = (start, end);
                seen.extend(take(rows.filter(|(key, _)| keys.contains(key)), ends));
            }
            Step::Refuse => return None,
        }
    }
    *stored = map;
    Some(seen)
}

fn random_steps(rng: &mut Rng) -> Vec<Step> {
    let key = |rng: &mut Rng| {
        (0..rng.u8(..3))
            .map(|_| [0, 1, 255][rng.usize(..3)])
            .collect::<Vec<_>>()
    };
    let bound = |rng: &mut Rng| match rng.u8(..3) {
        0 => Bound::Included(key(rng)),
        1 => Bound::Excluded(key(rng)),
        _ => Bound::Unbounded,
    };
    let step = |_| match rng.u8(..16) {
        0..6 => Step::Put(key(rng), rng.u8(..)),
        6..9 => Step::Delete(key(rng)),
        9..11 => Step::Get(key(rng)),
        11..15 => Step::Scan(bound(rng), bound(rng), rng.u16(..)),
        _ => Step::Refuse,
    };
    (0..5).map(step).collect()
}

fn rows(view: &View) -> Rows {
    view.range(""..).map(Result::unwrap).collect()
}

const AT: EntryContext = EntryContext::new(LogIndex(1), Term(1), 0);

fn commit(machine: &mut Machine, steps: Vec<Step>) -> Result<(), Fatal> {
    let mut tx = machine.begin(false)?;
    Machine::apply(&mut tx, AT, steps)?.unwrap();
    Machine::commit(tx, &Record::default())
}

#[test]
fn transactions_and_views_behave_like_a_map() {
    let folder = tempfile::tempdir().unwrap();
    let rng = &mut Rng::with_seed(1);
    let mut machine = Machine::open(folder.path()).unwrap();
    let mut map = BTreeMap::new();
    for _ in 0..500 {
        let view = machine.view();
        let before: Vec<_> = map.clone().into_iter().collect();

        let mut tx = machine.begin(false).unwrap();
        for _ in 0..3 {
            let steps = random_steps(rng);
            let outcome = Machine::apply(&mut tx, AT, steps.clone()).unwrap();
            assert_eq!(
                outcome.ok(),
                apply_to_map(&mut map, steps.clone()),
                "{steps:?}"
            );
        }
        Machine::commit(tx, &Record::default()).unwrap();

        assert_eq!(rows(&view), before);
        assert_eq!(rows(&machine.view()), Vec::from_iter(map.clone()));
    }
}

#[test]
fn the_state_machine_follows_the_rules() {
    fastrand::seed(1);
    let view = |machine: &OnDisk<Machine>| rows(&machine.view());
    check(OnDisk::<Machine>::new, random_steps, view)
        .seeds(2)
        .run();
}

#[test]
fn damage_is_reported_even_if_the_application_ignores_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    commit(&mut machine, vec![Step::Put(vec![1], 1)]).unwrap();
    machine.database.db.flush().unwrap();
    let tables = machine.database.db.live_files().unwrap();
    let table = tables.iter().find(|it| it.column_family_name == "default");
    let table = folder.path().join(format!("db{}", table.unwrap().name));
    let mut bytes = fs::read(&table).unwrap();
    bytes[5] ^= 1;
    fs::write(table, bytes).unwrap();

    let scan = Step::Scan(Bound::Unbounded, Bound::Unbounded, 0);
    for step in [Step::Get(vec![1]), scan] {
        let error = commit(&mut machine, vec![step]).unwrap_err();
        assert_eq!(Damage::of(&*error), Some(Damage::File), "{error}");
    }

    // An application that passes the error on gets no refusal from it.
    let tx = machine.begin(false).unwrap();
    assert!(ApplyError::from(tx.get([1]).unwrap_err()).is_fatal);
    let error = io::Error::from(tx.range(""..).next().unwrap().unwrap_err());
    assert_eq!(Damage::of(&error), Some(Damage::File), "{error}");
    drop(tx);

    assert_eq!(machine.take_damage(), None);
    machine.view().get([1]).unwrap_err();
    assert_eq!(machine.take_damage(), Some(Damage::File));
    let written = machine
        .snapshot()
        .and_then(|write| Ok(write(&mut Vec::new())?));
    assert_eq!(Damage::of(&*written.unwrap_err()), Some(Damage::File));
}

#[test]
fn table_files_have_the_pinned_format() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    commit(&mut machine, vec![Step::Put(vec![1], 1)]).unwrap();
    machine.snapshot().map(drop).unwrap();
    let tables = machine.database.db.live_files().unwrap();
    assert_eq!(tables.len(), 2);
    for table in tables {
        let bytes = fs::read(folder.path().join(format!("db{}", table.name))).unwrap();
        // The footer ends with the version and eight fixed bytes.
        assert_eq!(bytes[bytes.len() - 12..][..4], [5, 0, 0, 0]);
    }
}

#[test]
fn a_first_state_has_all_keys_whatever_the_options_of_its_database() {
    let [old, own, new] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_prefix_extractor(rocksdb::SliceTransform::create_fixed_prefix(1));
    options.set_wal_dir(old.path().join("logs"));
    let path = old.path().join("db");
    let db = rocksdb::DB::open(&options, &path).unwrap();
    db.put("a", "in a table").unwrap();
    db.flush().unwrap();
    db.put("b", "in the log").unwrap();
    drop(db);

    let machine = Machine::open(own.path()).unwrap();
    let mut snapshot = Vec::new();
    machine.first_state(&path).unwrap()(&mut snapshot).unwrap();
    assert_eq!(fs::read_dir(own.path().join("copies")).unwrap().count(), 0);
    Machine::restore(new.path(), 0, &mut &snapshot[..]).unwrap();
    let restored = Machine::open(new.path()).unwrap();
    let expected = [("a", "in a table"), ("b", "in the log")];
    assert_eq!(
        rows(&restored.view()),
        expected.map(|(key, value)| (key.into(), value.into()))
    );

    let mut db = rocksdb::DB::open(&options, &path).unwrap();
    db.create_cf("other", &options).unwrap();
    drop(db);
    let error = machine.first_state(&path).err().unwrap().to_string();
    assert!(error.contains(r#"but has ["other"]"#), "{error}");
}

#[test]
fn a_range_soon_stops_stepping_over_deleted_keys() {
    use rocksdb::perf::{PerfContext, PerfMetric};
    for (is_flushed, ends) in [(false, 0), (true, 0), (false, u16::MAX)] {
        let folder = tempfile::tempdir().unwrap();
        let mut machine = Machine::open(folder.path()).unwrap();
        let keys = || (0..20_000_u32).map(|n| n.to_be_bytes().to_vec());
        commit(&mut machine, keys().map(|key| Step::Put(key, 0)).collect()).unwrap();
        if is_flushed {
            machine.database.db.flush().unwrap();
        }
        commit(&mut machine, keys().map(Step::Delete).collect()).unwrap();

        let mut skipped_keys = || {
            std::thread::sleep(std::time::Duration::from_millis(30));
            let mut counters = PerfContext::default();
            counters.reset();
            commit(
                &mut machine,
                vec![Step::Scan(Bound::Unbounded, Bound::Unbounded, ends)],
            )
            .unwrap();
            counters.metric(PerfMetric::InternalDeleteSkippedCount)
        };
        assert!(skipped_keys() >= 20_000);
        assert!(
            (0..1000).any(|_| skipped_keys() == 0),
            "{is_flushed}, {ends}"
        );
    }
}

#[test]
fn the_info_log_has_a_size_limit() {
    let folder = tempfile::tempdir().unwrap();
    drop(Machine::open(folder.path()).unwrap());
    let log = fs::read_to_string(folder.path().join("db/LOG")).unwrap();
    assert!(log.contains("max_log_file_size: 1048576"));
}
