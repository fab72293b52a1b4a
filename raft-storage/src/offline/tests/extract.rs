//! Tests of the files and the logs with which a program extracts a state.

use super::repair::{Step::*, folder_of};
use super::*;

#[test]
fn a_file_that_appears_during_an_extraction_is_not_replaced() {
    let dir = folder_of(1, &[Append(3), Snapshot]);
    let target = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| target.path().join(name));
    let create = |path: &Path| -> Result<(), OfflineError> {
        fs::write(path, "other").unwrap();
        Ok(())
    };
    extract(dir.path(), &first, |_| true, |_, _| create(&first)).unwrap_err();
    extract_with_folder(&[dir.path()], &second, |_, _| create(&second)).unwrap_err();
    assert_eq!(
        [first, second].map(|it| fs::read_to_string(it).unwrap()),
        ["other"; 2]
    );
}

#[test]
fn nothing_is_extracted_into_a_source() {
    let dirs = [(); 2].map(|()| folder_of(1, &[Append(3)]));
    let sources = dirs.each_ref().map(TempDir::path);
    for source in sources {
        extract_with_folder(&sources, &source.join("state.db"), |_, _| {
            Ok::<_, OfflineError>(())
        })
        .unwrap_err();
    }
}

#[test]
fn a_source_gives_its_entries_from_any_index() {
    let dir = folder_of(1, &[Append(3)]);
    let source = LogSource::open(dir.path(), None).unwrap();
    let counts = [0, 1, 3, 4].map(|from| {
        let mut count = 0;
        let each = |_| {
            count += 1;
            true
        };
        source.entries(LogIndex(from), each).unwrap();
        count
    });
    assert_eq!(counts, [3, 3, 1, 0]);
}
