//! Tests of conversions between RocksDB and segments: nothing is lost, and the original and the copy can never both be
//! started.

use super::*;
use crate::{
    StoreKind,
    folder::store::crash_point::{self, CrashPoint},
    open_folder,
};

fn is_disabled(dir: &Path) -> bool {
    let content = || {
        (
            file_contents(&dir.join("db")),
            fs::read(dir.join("mark")).unwrap(),
        )
    };
    let before = content();
    let opened = test_stores::open(dir, Some(NODE));
    matches!(opened, Err(OpenError::Converted { .. })) && content() == before
}

#[test]
fn a_conversion_keeps_everything_and_disables_the_original() {
    for store in each_store_kind() {
        let dir = folder_with_snapshot();
        let temp = tempfile::tempdir().unwrap();
        let [to, back, second] = ["to", "back", "second"].map(|name| temp.path().join(name));
        let content = |dir| (status(dir).unwrap().content, all_entries(dir).unwrap());
        let before = content(dir.path());

        assert_eq!(convert(dir.path(), &to).unwrap().entries, 200);
        assert_ne!(store_kind(&to).unwrap(), store);
        assert_eq!(content(&to), before);
        assert!(is_disabled(dir.path()));

        for target in [&second, &to] {
            let error = convert(dir.path(), target).unwrap_err().to_string();
            assert!(error.contains("was disabled by a conversion"), "{error}");
        }

        convert(&to, dir.path()).unwrap_err();
        convert(&to, &back).unwrap();
        assert_eq!(
            (store_kind(&back).unwrap(), content(&back)),
            (store, before)
        );
        assert_eq!(verify(&back).unwrap().checked.chunks, 3);

        let running = open_store(&back);
        assert_eq!(running.identity.starts, 4);
        let error = convert(&back, &second).unwrap_err().to_string();
        assert!(error.contains("is in use") && !second.exists(), "{error}");
    }
}

#[test]
fn an_interrupted_conversion_is_completed_unless_its_copy_is_outdated() {
    for _ in each_store_kind() {
        for point in [
            CrashPoint::ConvertedCopyCreated,
            CrashPoint::OriginalDisabled,
        ] {
            let dir = member_folder();
            let temp = tempfile::tempdir().unwrap();
            let [outdated, to] = ["outdated", "to"].map(|name| temp.path().join(name));

            crash_point::request_crash_at(CrashPoint::ConvertedCopyCreated);
            convert(dir.path(), &outdated).unwrap_err();
            open_store(dir.path())
                .store
                .write(&suite::batch_of(4, 301..=301))
                .unwrap();

            crash_point::request_crash_at(point);
            convert(dir.path(), &to).unwrap_err();
            assert!(is_disabled(&to), "{point:?}");

            convert(dir.path(), &outdated).unwrap_err();
            convert(dir.path(), &to).unwrap();
            assert!(
                is_disabled(dir.path()) && is_disabled(&outdated),
                "{point:?}"
            );
            assert_eq!(open_store(&to).recovered.last, log_id(4, 301));
        }
    }
}

#[test]
fn a_rocksdb_that_does_not_sync_fully_is_read_but_never_written() {
    each_store_kind().find(|kind| *kind == StoreKind::RocksDb);
    let dir = folder_with_snapshot();
    let temp = tempfile::tempdir().unwrap();
    let [new, copy, converted] = ["new", "copy", "converted"].map(|name| temp.path().join(name));
    let recovery = Recovery::plan(dir.path(), &node_ids([2])).unwrap();
    let before = file_contents(dir.path());
    let assert_refused = |error: OfflineError, dir: &Path| {
        let text = error.to_string();
        let dir = dir.to_str().unwrap();
        let advice = r#"CXXFLAGS = "-DHAVE_FULLFSYNC""#;
        assert!(text.contains(dir) && text.contains(advice), "{text}");
    };
    test_stores::LACKS_FULL_SYNC.set(true);

    for dir in [dir.path(), &new] {
        let error = open_folder(dir, Some(NODE), StoreKind::RocksDb).unwrap_err();
        assert_refused(error.into(), dir);
    }
    assert_refused(recovery.carry_out().unwrap_err(), dir.path());
    assert_refused(backup(dir.path(), &copy).unwrap_err(), &copy);
    assert!(file_contents(dir.path()) == before && !copy.exists());

    open_folder(&new, Some(NODE), StoreKind::default()).unwrap();
    assert_eq!(store_kind(&new).unwrap(), StoreKind::Segments);
    assert_eq!(convert(dir.path(), &converted).unwrap().entries, 200);
    assert_refused(convert(&converted, &copy).unwrap_err(), &copy);
    open_folder(&converted, Some(NODE), StoreKind::RocksDb).unwrap();
}
