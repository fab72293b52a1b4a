//! Helpers that run a test once with each kind of store (RocksDB and segments).

use std::{cell::Cell, fs, path::Path};

use raft_core::NodeId;

use crate::{
    OpenError, OpenedStore, StoreKind,
    database::{self, Change, Database, OpenMode},
    folder::mark::Mark,
};

/// The size of segment files in tests. It is small, so that even short logs have several segments.
pub(crate) const SEGMENT_BYTES: u64 = 4 << 10;

thread_local! {
    static STORE: Cell<StoreKind> = Cell::default();
    /// Makes this thread behave like a build for an Apple system whose RocksDB does not sync fully.
    pub(crate) static LACKS_FULL_SYNC: Cell<bool> = const { Cell::new(false) };
}

/// Iterates over the kinds of store in this build. In each iteration, [`open`] creates folders of the current kind.
pub(crate) fn each_store_kind() -> impl Iterator<Item = StoreKind> {
    // The default limit of macOS is too low for tests that run in parallel.
    crate::platform::raise_files_limit();

    [StoreKind::Segments, StoreKind::RocksDb]
        .into_iter()
        .filter(|store| store.check_usable(Path::new(""), OpenMode::Create).is_ok())
        .inspect(|store| {
            eprintln!("store: {store}");
            STORE.set(*store);
        })
}

pub(crate) fn open(dir: &Path, node: Option<NodeId>) -> Result<OpenedStore, OpenError> {
    match STORE.get() {
        StoreKind::Segments => crate::open_small_segments(dir, node, SEGMENT_BYTES),
        store => crate::open_folder(dir, node, store),
    }
}

/// Edits the database of a closed folder directly, bypassing the store's checks and the mark file.
pub(crate) fn edit_database(dir: &Path, edit: impl FnOnce(&dyn Database, &mut Change)) {
    let mark = Mark::read(dir).unwrap().unwrap();
    let db = database::open(dir, &mark, OpenMode::WriteExisting)
        .unwrap()
        .into_writable()
        .unwrap();

    let mut change = Change::new();
    edit(&*db, &mut change);
    db.write(&mut change).unwrap();
}

/// Reads a file of a folder that may be in use. Lock files are empty, and Windows does not allow reading them.
pub(crate) fn read_file(path: &Path) -> Vec<u8> {
    match fs::metadata(path).unwrap().len() {
        0 => Vec::new(),
        _ => fs::read(path).unwrap(),
    }
}

/// Creates a symbolic link. On Windows, this needs a privilege.
pub(crate) fn symlink(target: &Path, link: &Path) {
    #[cfg(unix)]
    std::os::unix::fs::symlink(target, link).unwrap();
    #[cfg(windows)]
    std::os::windows::fs::symlink_file(target, link).unwrap();
}
