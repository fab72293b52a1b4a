//! Tests with a RocksDB MANIFEST (its list of files) that is incomplete, damaged, being written, or missing.

use std::{sync::mpsc, thread, time::Duration};

use super::*;
use crate::{database::manifest, folder::store::open::inspect};

/// The timeout for opening a folder, because RocksDB loops forever on some damaged MANIFESTs. After the timeout, the
/// test fails, and the stuck thread ends with the process.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

fn manifest_path(dir: &Path) -> PathBuf {
    let current = fs::read_to_string(dir.join("db/CURRENT")).unwrap();
    dir.join("db").join(current.trim())
}

/// Returns the byte offsets of the records in a MANIFEST that has only one block.
fn record_offsets(list: &[u8]) -> Vec<usize> {
    let next = |at: &usize| {
        let len = u16::from_le_bytes([list[at + 4], list[at + 5]]);
        Some(at + 7 + usize::from(len)).filter(|at| *at < list.len())
    };
    std::iter::successors(Some(0), next).collect()
}

fn with_timeout<T: Send + 'static>(what: &str, ask: impl FnOnce() -> T + Send + 'static) -> T {
    let (answer, answered) = mpsc::channel();
    thread::spawn(move || answer.send(ask()));
    let Ok(answer) = answered.recv_timeout(OPEN_TIMEOUT) else {
        panic!("{what}: no answer within {OPEN_TIMEOUT:?}");
    };
    answer
}

/// Opens a folder with a damaged MANIFEST. The folder must either open with all its data, or stay unchanged and be
/// refused with the path of the MANIFEST. Returns whether the folder was opened.
fn assert_opens_or_is_refused(dir: &Path, what: &str) -> bool {
    let list = manifest_path(dir);
    let before = file_contents(dir);

    let folder = dir.to_owned();
    let seen = with_timeout(what, move || inspect(&folder).map(drop));
    assert!(
        before == file_contents(dir),
        "{what}: inspecting has changed the folder"
    );

    let folder = dir.to_owned();
    match with_timeout(what, move || {
        open_store(&folder).map(|opened| opened.recovered.last)
    }) {
        Ok(last) => {
            assert_eq!(last, log_id(3, 50), "{what}");
            seen.expect(what);
            true
        }
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains(list.to_str().unwrap()), "{what}: {text}");
            assert!(text.contains("copy it again completely"), "{text}");
            assert!(
                before == file_contents(dir),
                "{what}: a refusal changed the folder"
            );
            assert_eq!(seen.err().map(|error| error.to_string()), Some(text));
            false
        }
    }
}

#[test]
fn no_record_type_in_a_damaged_manifest_makes_startup_hang() {
    let dir = populated_folder();
    let list = fs::read(manifest_path(dir.path())).unwrap();
    let records = record_offsets(&list);
    assert!(records.len() > 5, "{records:?}");
    let mut refused = 0;
    for at in records.iter().rev() {
        // Try the record types of recycled log files, and some types that RocksDB reports as errors or skips.
        for kind in [5, 6, 7, 8, 11, 131, 0, 2, 9, 255] {
            let damaged = copy_as_after_kill(dir.path());
            edit_file_from_offset(&manifest_path(damaged.path()), *at as u64, |bytes| {
                bytes[6] = kind;
            });
            let what = format!("kind {kind} at byte {at}");
            refused += usize::from(!assert_opens_or_is_refused(damaged.path(), &what));
        }
    }
    assert!(refused > 0, "each record can be spared");
}

#[test]
fn an_incomplete_manifest_is_repaired() {
    // Append a 40-byte record whose second sector was not written. Try it with a valid record type, and with a type
    // that RocksDB's reader does not skip.
    for kind in [1, 5] {
        let dir = populated_folder();
        let mut torn = fs::read(manifest_path(dir.path())).unwrap();
        torn.extend_from_slice(&[0x11, 0x22, 0x33, 0x44, 40, 0, kind]);
        torn.extend_from_slice(&[0; 40]);
        fs::write(manifest_path(dir.path()), &torn).unwrap();
        let folder = dir.path().to_owned();
        let opened = with_timeout("a torn list", move || open_store(&folder)).unwrap();
        assert_eq!(opened.recovered.last, log_id(3, 50));
        assert_eq!(opened.recovered.hard_state.voted_for, Some(NodeId(1)));
        drop(opened);
        assert!(!dir.path().join("judge").exists());
        assert_eq!(
            open_store(dir.path()).unwrap().recovered.last,
            log_id(3, 50)
        );
    }
}

#[test]
fn a_record_that_is_being_written_does_not_prevent_reading() {
    let dir = populated_folder();
    let whole = fs::read(manifest_path(dir.path())).unwrap();
    let first = &whole[..record_offsets(&whole)[1]];
    for len in 1..first.len() {
        let bytes = [&whole, &first[..len]].concat();
        fs::write(manifest_path(dir.path()), bytes).unwrap();
        manifest::check_readable(&dir.path().join("db")).unwrap();
        if [6, 7, first.len() - 1].contains(&len) {
            let view = inspect(dir.path()).unwrap();
            let (_, found, _) = view.database.unwrap();
            assert_eq!(found.outline.last(), log_id(3, 50));
        }
    }
    assert_eq!(
        open_store(dir.path()).unwrap().recovered.last,
        log_id(3, 50)
    );
}

#[test]
fn a_damaged_manifest_is_refused_and_not_changed() {
    let dir = populated_folder();
    edit_file_from_offset(&manifest_path(dir.path()), 10, |bytes| bytes[0] ^= 1);
    assert!(!assert_opens_or_is_refused(dir.path(), "the first record"));
}

#[test]
fn a_missing_or_invalid_manifest_is_refused_with_its_path() {
    let dir = populated_folder();
    let current = dir.path().join("db").join("CURRENT");
    let right = fs::read_to_string(&current).unwrap();

    let long = format!("MANIFEST-{}\n", "0".repeat(100));
    for wrong in [
        "",
        "\n",
        "MANIFEST-\n",
        "MANIFEST-00000x\n",
        "../MANIFEST-000001\n",
        "LOG\n",
        right.trim(),
        &format!("{right}\n"),
        &long,
    ] {
        fs::write(&current, wrong).unwrap();
        let error = open_error(dir.path()).to_string();
        assert!(error.contains(current.to_str().unwrap()), "{error}");
        assert!(error.contains("copy it again completely"), "{error}");
    }
    fs::write(&current, &right).unwrap();

    let list = manifest_path(dir.path());
    let bytes = fs::read(&list).unwrap();
    fs::remove_file(&list).unwrap();
    let error = open_error(dir.path()).to_string();
    assert!(error.contains(list.to_str().unwrap()), "{error}");
    assert!(error.contains("is missing"), "{error}");

    // An I/O error is reported as an I/O error, and not as damage.
    fs::create_dir(&list).unwrap();
    let error = open_error(dir.path());
    assert!(matches!(error, OpenError::Refused { .. }), "{error}");
    assert!(error.to_string().contains(list.to_str().unwrap()));

    fs::remove_dir(&list).unwrap();
    fs::write(&list, bytes).unwrap();
    assert_eq!(
        open_store(dir.path()).unwrap().recovered.last,
        log_id(3, 50)
    );
}
