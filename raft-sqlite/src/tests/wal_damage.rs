//! A damaged page in the WAL is an error and never a value, and another program can look at the files after a crash.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use raft_actor::{Damage, DiskStateMachine as _, Fatal, Record};
use rusqlite::OpenFlags;
use tempfile::TempDir;
use test_support::wait_until;

use super::checksums::{closed_database, copy_of, observe};
use super::replica::{Command, Machine, Replica};
use super::rows;
use crate::wal::frames::{self, frame_offset};
use crate::{Connection, Reader};

const PAGE_BYTES: usize = 4096;
const BATCHES: [&str; 3] = [
    "UPDATE accounts SET balance = balance + 1000",
    "UPDATE accounts SET name = 'x' || name, photo = randomblob(length(photo)) WHERE id % 4 = 0",
    "UPDATE accounts SET balance = balance - 7 WHERE id < 50",
];

/// Applies the first `count` batches to a copy of `original`. The reader keeps their pages in the WAL, and no connection has
/// them in its cache.
fn write_batches(original: &TempDir, count: usize) -> (Replica, Reader) {
    let mut replica = Replica::open(copy_of(original));
    let reader = replica.machine.reader();
    for (index, sql) in (4..).zip(&BATCHES[..count]) {
        replica.apply(index, &[Command::sql(sql)])[0]
            .as_ref()
            .unwrap();
    }
    replica
        .machine
        .writer
        .db
        .execute_batch("PRAGMA shrink_memory")
        .unwrap();
    (replica, reader)
}

/// Returns the files as a kill would leave them.
fn after_kill(replica: &Replica) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for name in ["db", "db-checksums", "db-copied", "db-wal"] {
        fs::copy(replica.folder.path().join(name), folder.path().join(name)).unwrap();
    }
    folder
}

fn try_open(folder: TempDir) -> Result<Replica, Fatal> {
    let machine = Machine::open(folder.path())?;
    Ok(Replica { machine, folder })
}

/// Returns the frames of each page, in the order of the WAL.
fn frames_by_page(replica: &Replica) -> Vec<Vec<u64>> {
    let wal = fs::read(&replica.machine.pool.wal).unwrap();
    let mut pages = BTreeMap::<_, Vec<_>>::new();
    for frame in (0..).take_while(|frame| frame_offset(frame + 1, PAGE_BYTES) <= wal.len() as u64) {
        let page_number = &wal[frame_offset(frame, PAGE_BYTES) as usize..][..4];
        pages.entry(page_number).or_default().push(frame);
    }
    pages.into_values().collect()
}

fn page_offset(frame: u64) -> u64 {
    frames::page_offset(frame, PAGE_BYTES)
}

fn flip(folder: &Path, offset: u64, bit: u8) {
    let mut file = File::options()
        .read(true)
        .write(true)
        .open(folder.join("db-wal"))
        .unwrap();
    let mut byte = [0];
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.read_exact(&mut byte).unwrap();
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.write_all(&[byte[0] ^ (1 << bit)]).unwrap();
}

/// Returns how many batches the records of a replica claim.
fn batch_count(replica: &Replica) -> usize {
    replica.machine.records(4).unwrap().len()
}

/// Flips one bit of a live page in each round. Returns how often a read, a restart and a start after a kill have noticed that.
fn flip_bits(rounds: u64) -> [u64; 3] {
    let original = closed_database();
    let expected: Vec<_> = (0..=BATCHES.len())
        .map(|count| observe(&mut write_batches(&original, count).0))
        .collect();
    assert!(expected.iter().flatten().all(Result::is_ok));

    let mut counts = [0; 3];
    for seed in 0..rounds {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut replica, reader) = write_batches(&original, BATCHES.len());
        let live_frame = rng.choice(frames_by_page(&replica)).unwrap().pop().unwrap();
        let offset = page_offset(live_frame) + rng.u64(..PAGE_BYTES as u64);
        flip(replica.folder.path(), offset, rng.u8(..8));
        let killed = after_kill(&replica);

        let found = observe(&mut replica);
        let is_reported = |result: &Result<_, _>| *result == Err(Some(Damage::Page));
        for (found, expected) in found.iter().zip(&expected[BATCHES.len()]) {
            assert!(is_reported(found) || found == expected, "seed {seed}");
        }
        counts[0] += u64::from(found.iter().any(is_reported));

        // A start goes back to the batch before the damaged frame, and the node applies the later ones again.
        drop(reader);
        let restarted = replica.restart();
        for (count, mut replica) in counts[1..]
            .iter_mut()
            .zip([restarted, Replica::open(killed)])
        {
            let batches = batch_count(&replica);
            assert!(observe(&mut replica) == expected[batches], "seed {seed}");
            *count += u64::from(batches < BATCHES.len());
        }
    }
    counts
}

#[test]
fn a_flipped_bit_never_changes_a_result() {
    let [while_running, after_restart, after_kill] = flip_bits(15);
    assert!(while_running > 10);
    assert_eq!([after_restart, after_kill], [15, 15]);
}

mod slow {
    #[test]
    #[ignore = "slow"]
    fn a_flipped_bit_never_changes_a_result() {
        let counts = super::flip_bits(1000);
        println!("noticed while running, after a restart and after a kill: {counts:?}");
        assert_eq!(counts[1..], [1000, 1000]);
    }
}

#[test]
fn a_copy_writes_nothing_if_it_needs_a_damaged_frame() {
    let (mut replica, reader) = write_batches(&closed_database(), BATCHES.len());
    let before = fs::read(replica.machine.file()).unwrap();
    let last_page = frames_by_page(&replica).pop().unwrap();
    flip(
        replica.folder.path(),
        page_offset(*last_page.last().unwrap()),
        0,
    );

    drop(reader);
    wait_until("the report", || {
        replica.machine.take_damage() == Some(Damage::Page)
    });
    let error = replica.machine.begin(false).err().unwrap();
    assert_eq!(Damage::of(&*error), Some(Damage::Page), "{error}");

    drop(replica.machine);
    assert!(fs::read(replica.folder.path().join("db")).unwrap() == before);
}

#[test]
fn a_damaged_frame_that_a_later_one_replaces_is_harmless() {
    let (replica, reader) = write_batches(&closed_database(), BATCHES.len());
    let expected = replica.dump();
    let frames = frames_by_page(&replica)
        .into_iter()
        .find(|frames| frames.len() > 1);
    flip(replica.folder.path(), page_offset(frames.unwrap()[0]), 0);

    drop(reader);
    wait_until("an empty WAL", || replica.machine.pool.wal_bytes() == 0);
    assert!(replica.restart().dump() == expected);
}

#[test]
fn a_database_does_not_open_if_its_wal_has_lost_a_copied_frame() {
    let (replica, first_reader) = write_batches(&closed_database(), BATCHES.len());
    // This reader allows the copy, but prevents that the WAL is emptied.
    let _reader = replica.machine.reader();
    let copier = replica.machine.pool.connect(OpenFlags::default()).unwrap();
    drop(first_reader);
    wait_until("the copy", || {
        let result = rows(&copier, "PRAGMA wal_checkpoint(PASSIVE)").unwrap();
        matches!(result.split('|').collect::<Vec<_>>()[..], ["0", all, copied] if all == copied)
    });
    assert!(Replica::open(after_kill(&replica)).dump() == replica.dump());

    let wal_bytes = replica.machine.pool.wal_bytes();
    let in_headers = (0..page_offset(0)).step_by(4);
    for offset in in_headers.chain((0..wal_bytes).step_by(9973)) {
        let folder = after_kill(&replica);
        flip(folder.path(), offset, 0);
        let error = try_open(folder)
            .err()
            .unwrap_or_else(|| panic!("byte {offset}"));
        assert_eq!(
            Damage::of(&*error),
            Some(Damage::File),
            "byte {offset}: {error}"
        );
    }
}

/// SQLite computes the checksums of a transaction's frames again if it has overwritten one of them.
#[test]
fn a_commit_does_not_sign_a_damaged_frame() {
    let mut replica = Replica::open(closed_database());
    replica
        .machine
        .writer
        .db
        .execute_batch("PRAGMA cache_size = 10")
        .unwrap();
    let mut batch = replica.machine.begin(false).unwrap();
    for (index, sql) in (4..).zip([
        "CREATE TABLE large AS SELECT id, zeroblob(3000) AS value FROM accounts",
        "UPDATE large SET value = randomblob(3000) WHERE rowid < 50",
    ]) {
        Command::sql(sql).apply(&mut batch, index).unwrap().unwrap();
    }

    flip(replica.folder.path(), page_offset(200) + 3000, 0);
    let error = Machine::commit(batch, &Record::default()).unwrap_err();
    assert_eq!(Damage::of(&*error), Some(Damage::Page), "{error}");
}

#[test]
fn the_frames_of_another_program_are_verified_too() {
    let (replica, _reader) = write_batches(&closed_database(), 1);
    let first_frame = frames_by_page(&replica).concat().len() as u64;
    let other = Connection::open(replica.machine.file()).unwrap();
    other
        .execute_batch("UPDATE accounts SET balance = 5 WHERE id = 1")
        .unwrap();

    let select = "SELECT balance FROM accounts WHERE id = 1";
    let read = || rows(&replica.machine.pool.connect_pinned().unwrap(), select);
    assert_eq!(read().unwrap(), "5");
    flip(replica.folder.path(), page_offset(first_frame) + 4000, 0);
    assert_eq!(
        crate::damage::of_read(&read().unwrap_err()),
        Some(Damage::Page)
    );
}

/// Does what `sqlite3` without `-readonly` does.
fn look_at(folder: &TempDir) {
    let shell = Connection::open(folder.path().join("db")).unwrap();
    assert_eq!(
        rows(&shell, "SELECT count(*) FROM accounts").unwrap(),
        "300"
    );
}

#[test]
fn another_program_can_open_the_database_of_a_node_that_was_killed_while_idle() {
    let (mut replica, reader) = write_batches(&closed_database(), 2);
    drop(reader);
    wait_until("an empty WAL", || replica.machine.pool.wal_bytes() == 0);
    replica.apply(6, &[Command::sql(BATCHES[2])]);
    wait_until("an empty WAL", || replica.machine.pool.wal_bytes() == 0);

    let killed = after_kill(&replica);
    look_at(&killed);
    assert!(Replica::open(killed).dump() == replica.dump());
}

#[test]
fn after_another_program_has_copied_the_wal_the_error_names_the_lossless_step() {
    let (replica, _reader) = write_batches(&closed_database(), BATCHES.len());
    let killed = after_kill(&replica);
    look_at(&killed);
    let before = fs::read(killed.path().join("db")).unwrap();

    let error = Machine::open(killed.path())
        .and_then(|it| it.records(0))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("delete the file `state/N/db-checksums`") && error.contains("would hide"),
        "{error}"
    );
    assert!(fs::read(killed.path().join("db")).unwrap() == before);

    fs::remove_file(killed.path().join("db-checksums")).unwrap();
    assert!(Replica::open(killed).dump() == replica.dump());
}
