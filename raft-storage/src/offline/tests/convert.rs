//! Tests of conversions between RocksDB and segments: nothing is lost, and the original and the copy can never both be
//! started.

use super::*;
use crate::folder::store::crash_point::{self, CrashPoint};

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
        let (dir, temp) = (folder_with_snapshot(), tempfile::tempdir().unwrap());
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
            let (dir, temp) = (member_folder(), tempfile::tempdir().unwrap());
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
