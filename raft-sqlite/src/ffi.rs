//! The parts of SQLite's C interface that rusqlite does not offer. This is the only module with unsafe code.
//!
//! It provides a VFS that differs from the default one in four ways: a command sees the replicated clock, writes are
//! counted, a thread can sync its writes in parts, and temporary files are in the database's folder, where those
//! of reads [leave some space](read_space).
//!
//! Invariant: SQLite's error log and its conversion to local time are global. The callbacks here change their behaviour
//! only on a thread that runs a command, so other users of SQLite in the process are not affected.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};
use rusqlite::{Connection, OpenFlags};

use crate::{guard, read_space, wal};

const VFS_NAME: &CStr = c"raft-actor-sqlite";
/// The Unix epoch as a Julian day, in milliseconds.
const UNIX_EPOCH_MS: i64 = 210_866_760_000_000;
/// SQLite expects four zero bytes before and after the name of a file.
const NAME_PADDING: usize = 4;

thread_local! {
    static TEMPORARY_FOLDER: RefCell<PathBuf> = RefCell::default();
    /// The bytes that this thread has written since its last sync, if it has called [`sync_while_writing`].
    static UNSYNCED_BYTES: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The copy of the default VFS, and the original.
#[repr(C)]
struct Vfs {
    own: sqlite3_vfs,
    base: *mut sqlite3_vfs,
}

/// The data that this VFS stores for each open file, after the data of the default VFS. All zeros is a valid value.
#[repr(C)]
struct FileData {
    /// A copy of the file's methods, with another `xWrite`. The file points to this copy.
    methods: sqlite3_io_methods,
    base: *const sqlite3_io_methods,
    /// The name of a temporary file, which must stay valid until the file is closed.
    name: [u8; 1024],
    /// Whether this is a temporary file of a read.
    is_limited: bool,
}

/// Sets the folder in which connections create their temporary files while this thread uses them.
pub(crate) fn set_temporary_folder(folder: &Path) {
    TEMPORARY_FOLDER.with_borrow_mut(|current| folder.clone_into(current));
}

/// Makes this thread sync a file whenever it has written [`wal::SYNC_BYTES`].
pub(crate) fn sync_while_writing() {
    UNSYNCED_BYTES.set(Some(0));
}

/// Opens a database with the crate's VFS.
pub(crate) fn open(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    static INSTALLED: OnceLock<c_int> = OnceLock::new();
    match *INSTALLED.get_or_init(install) {
        ffi::SQLITE_OK => {}
        code => return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }

    // SQLite would read a relative path that begins with "file:" as a URI.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    Connection::open_with_flags_and_vfs(path, flags | OpenFlags::SQLITE_OPEN_NO_MUTEX, VFS_NAME)
}

fn install() -> c_int {
    // SAFETY: This runs once. SQLite allows setting the log after its initialisation, and `on_log` does not call SQLite.
    // The test control takes exactly these arguments. The default VFS is never freed, and the copy is leaked.
    unsafe {
        let base = ffi::sqlite3_vfs_find(ptr::null());
        if base.is_null() || rusqlite::trace::config_log(Some(guard::on_log)).is_err() {
            return ffi::SQLITE_ERROR;
        }

        let convert: unsafe extern "C" fn(_, _) -> _ = local_time;
        ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_LOCALTIME_FAULT, 2 as c_int, convert);

        let own = sqlite3_vfs {
            szOsFile: (data_offset(&*base) + size_of::<FileData>()) as c_int,
            pNext: ptr::null_mut(),
            zName: VFS_NAME.as_ptr(),
            xOpen: Some(open_file),
            xCurrentTimeInt64: Some(current_time),
            ..*base
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(Vfs { own, base })).cast(), 0)
    }
}

fn data_offset(base: &sqlite3_vfs) -> usize {
    (base.szOsFile as usize).next_multiple_of(align_of::<FileData>())
}

/// Returns a new path for a temporary file, or `None` to let SQLite choose one.
fn temporary_path() -> Option<String> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let process = std::process::id();
    let number = NEXT.fetch_add(1, Ordering::Relaxed);

    let folder = TEMPORARY_FOLDER
        .try_with(|folder| folder.borrow().clone())
        .ok()
        .filter(|folder| !folder.as_os_str().is_empty())?;
    let path = folder.join(format!("temporary-{process}-{number}"));
    path.into_os_string().into_string().ok()
}

unsafe extern "C" fn open_file(
    vfs: *mut sqlite3_vfs,
    mut name: *const c_char,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    // SAFETY: `vfs` is the `Vfs` from `install`. SQLite allocates `szOsFile` bytes for `file`, aligned to 8, and does not
    // move them until it has closed the file. The default VFS uses only the bytes before `data_offset`.
    unsafe {
        let base = (*vfs.cast::<Vfs>()).base;
        let data = file.byte_add(data_offset(&*base)).cast::<FileData>();
        data.write_bytes(0, 1);
        (*data).is_limited = name.is_null() && read_space::is_limited();

        if name.is_null()
            && let Some(path) = temporary_path()
            && path.len() + 2 * NAME_PADDING <= (*data).name.len()
        {
            let start = (&raw mut (*data).name).cast::<u8>().add(NAME_PADDING);
            start.copy_from(path.as_ptr(), path.len());
            name = start.cast();
        }

        let code = match (*base).xOpen {
            Some(open) => open(base, name, file, flags, out_flags),
            None => ffi::SQLITE_ERROR,
        };

        if let Some(methods) = (*file).pMethods.as_ref() {
            (*data).base = methods;
            (*data).methods = sqlite3_io_methods {
                xWrite: Some(write_file),
                ..*methods
            };
            if (*data).is_limited {
                // From version 3 on, a sort allocates its files in advance, without `xWrite`, to map them into memory.
                (*data).methods.iVersion = methods.iVersion.min(2);
            }
            (*file).pMethods = data.cast();
        }

        code
    }
}

unsafe extern "C" fn write_file(
    file: *mut sqlite3_file,
    bytes: *const c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    let unsynced = UNSYNCED_BYTES.get().map(|bytes| bytes + len as u64);
    let needs_sync = unsynced.is_some_and(|bytes| bytes >= wal::SYNC_BYTES);
    UNSYNCED_BYTES.set(unsynced.map(|bytes| bytes % wal::SYNC_BYTES));

    // SAFETY: Only `open_file` installs this method, in the `FileData` to which `pMethods` points. The arguments are
    // passed on unchanged.
    let code = unsafe {
        let data = &*(*file).pMethods.cast::<FileData>();
        if data.is_limited
            && !TEMPORARY_FOLDER.with_borrow(|it| read_space::may_write(it, len as u64))
        {
            return ffi::SQLITE_FULL;
        }

        let base = &*data.base;
        let code = match base.xWrite {
            Some(write) => write(file, bytes, len, offset),
            None => ffi::SQLITE_IOERR,
        };
        match base.xSync {
            Some(sync) if code == ffi::SQLITE_OK && needs_sync => {
                sync(file, ffi::SQLITE_SYNC_NORMAL)
            }
            _ => code,
        }
    };

    guard::on_write(len as u64, code);
    code
}

unsafe extern "C" fn current_time(vfs: *mut sqlite3_vfs, time: *mut i64) -> c_int {
    // SAFETY: `vfs` is the `Vfs` from `install`, and SQLite passes a valid place for the result.
    unsafe {
        if let Some(now_ms) = guard::unix_time_ms() {
            *time = UNIX_EPOCH_MS.saturating_add_unsigned(now_ms);
            return ffi::SQLITE_OK;
        }

        let base = (*vfs.cast::<Vfs>()).base;
        match (*base).xCurrentTimeInt64 {
            Some(now) => now(base, time),
            None => ffi::SQLITE_ERROR,
        }
    }
}

/// Converts a time as SQLite itself would, but fails in a command. Returns 0 on success.
#[allow(deprecated)] // libc deprecates `time_t` for musl, where its size changes only on 32-bit systems.
unsafe extern "C" fn local_time(time: *const libc::time_t, result: *mut libc::tm) -> c_int {
    if guard::unix_time_ms().is_some() {
        return 1;
    }

    // SAFETY: SQLite passes valid pointers to a `time_t` and a `tm`.
    unsafe {
        #[cfg(unix)]
        return libc::localtime_r(time, result).is_null().into();
        #[cfg(windows)]
        return libc::localtime_s(result, time);
    }
}

/// Resets each statement's count of steps. The progress handler is called at multiples of that count, which would
/// otherwise depend on how long a statement has been in the cache.
pub(crate) fn reset_step_counts(db: &Connection) {
    // SAFETY: Only this thread uses the connection, so no statement is finalised during the loop.
    unsafe {
        let handle = db.handle();
        let mut statement = ffi::sqlite3_next_stmt(handle, ptr::null_mut());
        while !statement.is_null() {
            ffi::sqlite3_stmt_status(statement, ffi::SQLITE_STMTSTATUS_VM_STEP, 1);
            statement = ffi::sqlite3_next_stmt(handle, statement);
        }
    }
}

/// Replaces the automatic checkpoints of `db` with calls to [`wal::on_commit`]. rusqlite's own hook differs
/// between its versions.
pub(crate) fn report_commits(db: &Connection) {
    extern "C" fn on_commit(
        _: *mut c_void,
        _: *mut ffi::sqlite3,
        _: *const c_char,
        pages: c_int,
    ) -> c_int {
        wal::on_commit(pages as u64);
        ffi::SQLITE_OK
    }

    // SAFETY: The handle is valid, and the callback uses none of its pointers.
    unsafe { ffi::sqlite3_wal_hook(db.handle(), Some(on_commit), ptr::null_mut()) };
}

pub(crate) fn clear_last_insert_rowid(db: &Connection) {
    // SAFETY: The handle is valid, and this only sets a number.
    unsafe { ffi::sqlite3_set_last_insert_rowid(db.handle(), 0) }
}

/// Whether a commit would fail because of a deferred foreign key.
pub(crate) fn violates_deferred_key(db: &Connection) -> bool {
    let mut current = 0;
    let mut highest = 0;
    let counter = ffi::SQLITE_DBSTATUS_DEFERRED_FKS;
    // SAFETY: The handle and both places for the results are valid.
    unsafe { ffi::sqlite3_db_status(db.handle(), counter, &mut current, &mut highest, 0) };
    current != 0
}

/// Whether `sql` ends with a complete statement. A semicolon inside a trigger does not complete it.
pub(crate) fn is_complete(sql: &str) -> bool {
    // SAFETY: The function only reads the text, which ends with a NUL.
    std::ffi::CString::new(sql).is_ok_and(|sql| unsafe { ffi::sqlite3_complete(sql.as_ptr()) } != 0)
}

/// Whether the path of the database no longer leads to the open file.
pub(crate) fn has_moved(db: &Connection) -> bool {
    let mut has_moved: c_int = 0;
    // SAFETY: The handle is valid, and this request writes one `int`. A VFS that does not know the request writes
    // nothing.
    unsafe {
        ffi::sqlite3_file_control(
            db.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_HAS_MOVED,
            (&raw mut has_moved).cast(),
        )
    };
    has_moved != 0
}

/// Removes the modules for virtual tables that have these names.
pub(crate) fn remove_modules(db: &Connection, names: &[&CStr]) {
    for name in names {
        // SAFETY: The handle and the name are valid. SQLite documents that a null module removes the existing one.
        unsafe {
            ffi::sqlite3_create_module_v2(
                db.handle(),
                name.as_ptr(),
                ptr::null(),
                ptr::null_mut(),
                None,
            )
        };
    }
}

/// Whether the process limits SQLite's memory. SQLite does not log that an allocation has failed because of that limit.
pub(crate) fn has_heap_limit() -> bool {
    // SAFETY: A negative argument only queries the limit.
    unsafe { ffi::sqlite3_hard_heap_limit64(-1) > 0 }
}
