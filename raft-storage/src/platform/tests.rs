//! Tests that every system behaves in the way that the rest of this crate expects.

use std::{fs, thread};

use super::*;

fn names_in(dir: &Path) -> Vec<String> {
    let files = fs::read_dir(dir).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.collect()
}

#[test]
fn a_sync_reaches_the_system_and_returns_its_error() {
    #[cfg(unix)]
    let unsyncable = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().0));
    #[cfg(windows)]
    let unsyncable = File::open(std::env::current_exe().unwrap()).unwrap();
    sync_data(&unsyncable, Path::new("")).unwrap_err();
    sync_all(&unsyncable, Path::new("")).unwrap_err();
}

#[test]
fn rocksdb_on_apple_systems_needs_the_flag() {
    let flag = Some("-DHAVE_FULLFSYNC");
    for (variables, expected) in [
        ([None, None], false),
        ([Some(""), Some("-O2")], false),
        ([flag, None], true),
        ([Some("-O2"), flag], true),
        ([flag, Some("-O2")], true),
        ([Some("-O2  -DHAVE_FULLFSYNC=1 -g"), None], true),
        ([Some("-DHAVE_FULLFSYNCS -DNO_HAVE_FULLFSYNC"), None], false),
        ([Some("-DOTHER=-DHAVE_FULLFSYNC"), None], false),
        ([flag, Some("-UHAVE_FULLFSYNC")], false),
        ([Some("-UHAVE_FULLFSYNC"), flag], true),
    ] {
        assert_eq!(syncs_fully(true, &variables), expected, "{variables:?}");
        assert!(syncs_fully(false, &variables), "{variables:?}");
    }
}

#[test]
fn threads_read_and_write_one_file_at_their_own_positions() {
    let file = &tempfile::tempfile().unwrap();
    thread::scope(|scope| {
        for number in 0..4 {
            scope.spawn(move || {
                let at = u64::from(number) * 100;
                let mut read = [0; 100];
                for round in 0..200 {
                    file.write_all_at(&[[number, round]; 50].concat(), at)
                        .unwrap();
                    file.read_exact_at(&mut read, at).unwrap();
                    assert_eq!(read[..], [[number, round]; 50].concat());
                }
            });
        }
    });
    for at in [399, 400, 5000] {
        let error = file.read_exact_at(&mut [0; 2], at).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof, "{at}");
    }
}

#[test]
#[cfg_attr(
    not(windows),
    ignore = "needs Windows: other systems delete in one step"
)]
fn a_deletion_finishes_an_interrupted_one() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["old", "0123.raft-deleted", "notes.deleted"] {
        fs::write(dir.path().join(name), name).unwrap();
    }
    remove_file(dir.path().join("old")).unwrap();
    assert_eq!(names_in(dir.path()), ["notes.deleted"]);
}

#[test]
fn the_name_of_a_deleted_file_is_free_while_the_file_is_still_read() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("file");
    fs::write(&path, "old").unwrap();
    let reader = File::open(&path).unwrap();
    let id = FileIdentity::of(&path).unwrap();
    remove_file(&path).unwrap();
    assert_eq!(id.is_at(&path).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(remove_file(&path).unwrap_err().kind(), ErrorKind::NotFound);
    fs::write(&path, "new").unwrap();
    assert!(!id.is_at(&path).unwrap());
    assert_eq!(io::read_to_string(reader).unwrap(), "old");
    assert_eq!(names_in(temp.path()), ["file"]);
}

#[test]
fn a_folder_only_replaces_an_empty_folder() {
    let temp = tempfile::tempdir().unwrap();
    let [new, empty, full] = ["new", "empty", "full"].map(|name| temp.path().join(name));
    for dir in [&new, &empty, &full] {
        create_private_folder(dir).unwrap();
    }
    fs::write(new.join("a"), "a").unwrap();
    fs::write(full.join("b"), "b").unwrap();
    let error = rename_folder(&new, &full).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::DirectoryNotEmpty);
    let file = full.join("b");
    rename_folder(&new, &file).unwrap_err();
    assert_eq!(fs::read(file).unwrap(), b"b");
    rename_folder(&new, &empty).unwrap();
    sync_folder(temp.path()).unwrap();
    assert_eq!(names_in(&empty), ["a"]);
}

#[test]
fn a_new_file_does_not_replace_another() {
    let temp = tempfile::tempdir().unwrap();
    let [new, taken] = ["new", "taken"].map(|name| temp.path().join(name));
    fs::write(&new, "new").unwrap();
    fs::write(&taken, "old").unwrap();
    let error = rename_new(&new, &taken).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::AlreadyExists);
    assert_eq!(fs::read(&taken).unwrap(), b"old");
    remove_file(&taken).unwrap();
    rename_new(&new, &taken).unwrap();
    assert_eq!(fs::read(&taken).unwrap(), b"new");
    assert_eq!(names_in(temp.path()), ["taken"]);
}

#[test]
fn the_free_space_of_a_disk_is_known() {
    let temp = tempfile::tempdir().unwrap();
    assert!(free_bytes(temp.path()).unwrap() > 1 << 20);
}

#[test]
fn a_file_system_that_rejects_a_sync_is_named_as_the_cause() {
    for code in UNSUPPORTED_CODES {
        let cause = crate::StorageError::io("sync", "mark")(io::Error::from_raw_os_error(code));
        let text = crate::OpenError::Refused { cause }.to_string();
        assert!(text.ends_with("use another file system"), "{text}");
    }
}

#[test]
#[cfg(windows)]
fn deleting_waits_a_limited_time_for_a_program_that_does_not_share_the_file() {
    use std::{os::windows::fs::OpenOptionsExt, time};

    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("file");
    let scanner = file_options(0).share_mode(0).open(&path).unwrap();
    let began = time::Instant::now();
    assert_eq!(remove_file(&path).unwrap_err().raw_os_error(), Some(32));
    assert!(began.elapsed() >= time::Duration::from_secs(1));
    // RocksDB opens its lock file in this way.
    FileIdentity::of(&path).unwrap();
    drop(scanner);
    remove_file(&path).unwrap();
}
