//! The parts of SQLite's C interface that rusqlite does not offer. Only this module and its submodules have unsafe code.
//!
//! It provides a VFS that differs from the default one in six ways: a command sees the replicated clock, writes are
//! counted, pages can have [checksums](checksum), a node's WAL is [verified](wal_file), a thread can sync its writes in parts, and
//! temporary files are in the database's folder, where those of reads [leave some space](read_space).
//!
//! Invariant: SQLite's error log, its [allocator] and its conversion to local time are global. The callbacks here change their
//! behaviour only on a thread that runs this crate's SQL, so other users of SQLite in the process are not affected.

#![allow(unsafe_code)]

mod allocator;
mod wal_file;

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use rusqlite::ffi::{self, sqlite3_file, sqlite3_io_methods, sqlite3_vfs};
use rusqlite::{Connection, OpenFlags};

use crate::limits::FileWrite;
use crate::stack::OwnedConnection;
use crate::wal::frames::Frames;
use crate::{checksum, damage, guard, read_space, wal};

const VFS_NAME: &CStr = c"raft-actor-sqlite";
/// The Unix epoch as a Julian day, in milliseconds.
const UNIX_EPOCH_MS: i64 = 210_866_760_000_000;
/// SQLite expects four zero bytes before and after the name of a file.
const NAME_PADDING: usize = 4;

thread_local! {
    static TEMPORARY_FOLDER: RefCell<PathBuf> = RefCell::default();
    /// The bytes that this thread has written since its last sync, while it runs [`sync_while_writing`].
    static UNSYNCED_BYTES: Cell<Option<u64>> = const { Cell::new(None) };
    /// The checks of the database that this thread is opening.
    static OPENING: RefCell<Checks> = RefCell::default();
    /// The number of damaged pages that this thread has read, while it runs [`copy_damaged_pages`].
    static COPIED_DAMAGE: Cell<Option<u64>> = const { Cell::new(None) };
    /// SQLite passes a page as constant, so this copy gets the checksum.
    static PAGE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// What the VFS verifies in a database.
#[derive(Clone, Default)]
pub(crate) struct Checks {
    pub(crate) has_checksums: bool,
    /// Only a node's own database has them.
    pub(crate) frames: Option<Arc<Frames>>,
}

/// The copy of the default VFS, and the original.
#[repr(C)]
struct Vfs {
    own: sqlite3_vfs,
    base: *mut sqlite3_vfs,
}

/// The data that this VFS stores for each open file, after the data of the default VFS.
#[repr(C)]
struct FileData {
    /// A copy of the file's methods, some of which are replaced. The file points to this copy.
    methods: sqlite3_io_methods,
    base: *const sqlite3_io_methods,
    /// The name of a temporary file, which must stay valid until the file is closed.
    name: [u8; 1024],
    /// Whether this is a temporary file of a read.
    is_limited: bool,
    /// See [`FileWrite`].
    number: u64,
    is_journal: bool,
    /// Set for a node's database and for its WAL, until the file is closed.
    frames: Option<Arc<Frames>>,
    /// The file that this database has last opened as its WAL.
    wal: Cell<*mut sqlite3_file>,
    /// Unless this is `SQLITE_OK`, all writes fail with it.
    write_error: Cell<c_int>,
}

/// # Safety
/// `file` must be a file of this VFS, and must stay open while the result is used.
unsafe fn data_of<'a>(file: *mut sqlite3_file) -> &'a FileData {
    // SAFETY: `open_file` lets `pMethods` point to the file's data.
    unsafe { &*(*file).pMethods.cast() }
}

/// Sets the folder in which connections create their temporary files while this thread uses them.
pub(crate) fn set_temporary_folder(folder: &Path) {
    TEMPORARY_FOLDER.with_borrow_mut(|current| folder.clone_into(current));
}

/// Returns this thread's folder for temporary files, or an empty path if it has none.
pub(crate) fn temporary_folder() -> PathBuf {
    TEMPORARY_FOLDER
        .try_with(|folder| folder.borrow().clone())
        .unwrap_or_default()
}

/// Runs `call`, during which this thread syncs a file whenever it has written [`wal::SYNC_BYTES`].
pub(crate) fn sync_while_writing<T>(call: impl FnOnce() -> T) -> T {
    UNSYNCED_BYTES.set(Some(0));
    let result = call();
    UNSYNCED_BYTES.set(None);
    result
}

/// Runs `call`, during which a page with a wrong checksum is [marked](checksum::mark_as_damaged) instead of failing the
/// read. Returns also whether there was such a page. The connection that has read it must not be used again.
pub(crate) fn copy_damaged_pages<T>(call: impl FnOnce() -> T) -> (T, bool) {
    COPIED_DAMAGE.set(Some(0));
    let result = call();
    (result, COPIED_DAMAGE.take().is_some_and(|pages| pages > 0))
}

/// Opens a database with the crate's VFS.
pub(crate) fn open(path: &Path, flags: OpenFlags) -> rusqlite::Result<OwnedConnection> {
    let has_checksums = checksum::is_on(path).map_err(|error| {
        let code = ffi::Error::new(ffi::SQLITE_CANTOPEN);
        rusqlite::Error::SqliteFailure(code, Some(error.to_string()))
    })?;
    let checks = Checks {
        has_checksums,
        frames: None,
    };
    open_as(path, flags, checks)
}

/// Like [`open`], but does not look for the marker of the checksums.
pub(crate) fn open_as(
    path: &Path,
    flags: OpenFlags,
    checks: Checks,
) -> rusqlite::Result<OwnedConnection> {
    static INSTALLED: OnceLock<c_int> = OnceLock::new();
    match *INSTALLED.get_or_init(install) {
        ffi::SQLITE_OK => {}
        code => return Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }

    // SQLite would read a relative path that begins with "file:" as a URI.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());

    // SQLite opens the main file at once. The files that it opens later, as in `VACUUM INTO`, have no checksums.
    OPENING.set(checks);
    let db = Connection::open_with_flags_and_vfs(
        path,
        flags | OpenFlags::SQLITE_OPEN_NO_MUTEX,
        VFS_NAME,
    );
    OPENING.take();
    db.map(OwnedConnection::new)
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

/// Returns the path for the temporary file with this number, or `None` to let SQLite choose one.
fn temporary_path(number: u64) -> Option<String> {
    let process = std::process::id();
    let folder = temporary_folder();
    if folder.is_empty() {
        return None;
    }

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
    static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

    // SAFETY: `vfs` is the `Vfs` from `install`. SQLite allocates `szOsFile` bytes for `file`, aligned to 8, and does not
    // move them until it has closed the file. The default VFS uses only the bytes before `data_offset`. All zeros is
    // a valid value for each field except `frames`.
    unsafe {
        let base = (*vfs.cast::<Vfs>()).base;
        let data = file.byte_add(data_offset(&*base)).cast::<FileData>();
        data.write_bytes(0, 1);
        (*data).is_limited = name.is_null() && read_space::is_limited();
        (*data).number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        (*data).is_journal = flags & ffi::SQLITE_OPEN_SUBJOURNAL != 0;
        (&raw mut (*data).frames).write(None);

        if name.is_null()
            && let Some(path) = temporary_path((*data).number)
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

        if !(*file).pMethods.is_null() {
            replace_methods(file, &mut *data, name, flags);
            (*file).pMethods = data.cast();
        }
        code
    }
}

/// Fills in the methods that a file of this kind needs.
///
/// # Safety
/// The default VFS must have just opened `file` with `name` and `flags`.
unsafe fn replace_methods(
    file: *mut sqlite3_file,
    data: &mut FileData,
    name: *const c_char,
    flags: c_int,
) {
    // SAFETY: The methods of an open file are valid.
    unsafe {
        data.base = (*file).pMethods;
        data.methods = *data.base;
    }
    let methods = &mut data.methods;
    methods.xClose = Some(close_file);
    methods.xWrite = Some(write_file);

    let mut has_checksums = false;
    if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        let checks = OPENING.take();
        has_checksums = checks.has_checksums;
        data.frames = checks.frames;
        if data.frames.is_some() {
            methods.xFileControl = Some(wal_file::control_database);
        }
    } else if flags & ffi::SQLITE_OPEN_WAL != 0 {
        // SAFETY: SQLite opens a WAL with the VFS of its database, and closes it before that database.
        let database = unsafe { data_of(ffi::sqlite3_database_file_object(name)) };
        database.wal.set(file);
        data.frames.clone_from(&database.frames);
        methods.xRead = Some(wal_file::read);
        methods.xWrite = Some(wal_file::write);
    }

    if has_checksums {
        methods.xRead = Some(read_checked);
        methods.xWrite = Some(write_checked);
        methods.xDeviceCharacteristics = Some(characteristics_of_checked);
    }
    if data.is_limited || has_checksums {
        // From version 3 on, SQLite can map a file into memory, which bypasses `xRead` and `xWrite`.
        methods.iVersion = methods.iVersion.min(2);
    }
}

unsafe extern "C" fn close_file(file: *mut sqlite3_file) -> c_int {
    // SAFETY: Only `open_file` installs this method, and nothing else uses a file while SQLite closes it.
    unsafe {
        let data = (*file).pMethods.cast::<FileData>().cast_mut();
        (*data).frames = None;
        match (*(*data).base).xClose {
            Some(close) => close(file),
            None => ffi::SQLITE_OK,
        }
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

    // SAFETY: Only `open_file` installs this method.
    let data = unsafe { data_of(file) };
    if data.write_error.get() != ffi::SQLITE_OK {
        return data.write_error.get();
    }
    if data.is_limited && !TEMPORARY_FOLDER.with_borrow(|it| read_space::may_write(it, len as u64))
    {
        return ffi::SQLITE_FULL;
    }

    let write = FileWrite {
        file: data.number,
        is_journal: data.is_journal,
        offset: offset as u64,
        bytes: len as u64,
    };
    if !guard::allow_write(write) {
        return ffi::SQLITE_FULL;
    }

    // SAFETY: The arguments are passed on unchanged.
    let code = unsafe {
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

    if code != ffi::SQLITE_OK {
        guard::on_write_error(code);
    }
    code
}

/// # Safety
/// `file` must be an open file of this VFS, and `bytes` must have room for `len` bytes.
unsafe fn read_unchecked(
    file: *mut sqlite3_file,
    bytes: *mut c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: The arguments are passed on unchanged.
    unsafe {
        match (*data_of(file).base).xRead {
            Some(read) => read(file, bytes, len, offset),
            None => ffi::SQLITE_IOERR,
        }
    }
}

unsafe extern "C" fn read_checked(
    file: *mut sqlite3_file,
    bytes: *mut c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only `open_file` installs this method. The arguments are passed on unchanged.
    let code = unsafe { read_unchecked(file, bytes, len, offset) };
    let is_filled = matches!(code, ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ);
    if !is_filled || (len as usize) < checksum::MIN_PAGE_BYTES {
        return code;
    }

    // SAFETY: The default VFS has filled all `len` bytes, with zeros beyond the end of the file.
    let page = unsafe { std::slice::from_raw_parts_mut(bytes.cast::<u8>(), len as usize) };
    if checksum::is_intact(page, offset as u64) {
        return code;
    }
    report_damage(page)
}

/// Returns the result for the read of a damaged page.
fn report_damage(page: &mut [u8]) -> c_int {
    if let Some(pages) = COPIED_DAMAGE.get() {
        COPIED_DAMAGE.set(Some(pages + 1));
        checksum::mark_as_damaged(page);
        return ffi::SQLITE_OK;
    }

    // The command must fail even if SQLite goes on without this page.
    guard::on_log(ffi::SQLITE_IOERR_DATA, damage::WRONG_CHECKSUM);
    ffi::SQLITE_IOERR_DATA
}

unsafe extern "C" fn write_checked(
    file: *mut sqlite3_file,
    bytes: *const c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    if (len as usize) < checksum::MIN_PAGE_BYTES {
        return ffi::SQLITE_IOERR_WRITE;
    }

    // A connection can be closed while its thread ends.
    let mut page = PAGE.try_with(RefCell::take).unwrap_or_default();
    page.clear();
    // SAFETY: SQLite passes `len` bytes.
    page.extend_from_slice(unsafe { std::slice::from_raw_parts(bytes.cast(), len as usize) });
    checksum::update(&mut page, offset as u64);

    // SAFETY: `file` is a file of this VFS, and `page` has `len` bytes.
    let code = unsafe { write_file(file, page.as_ptr().cast(), len, offset) };
    let _ = PAGE.try_with(|kept| kept.replace(page));
    code
}

/// Makes SQLite read whole pages. It would otherwise read long values in parts, which cannot be verified.
unsafe extern "C" fn characteristics_of_checked(file: *mut sqlite3_file) -> c_int {
    // SAFETY: Only `open_file` installs this method.
    let all = unsafe {
        match (*data_of(file).base).xDeviceCharacteristics {
            Some(characteristics) => characteristics(file),
            None => 0,
        }
    };
    all & !ffi::SQLITE_IOCAP_SUBPAGE_READ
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

/// Makes `VACUUM INTO` reserve at least `bytes` at the end of each page.
pub(crate) fn reserve_bytes(db: &Connection, bytes: usize) {
    let mut bytes = bytes as c_int;
    // SAFETY: The handle is valid, and this request reads and writes one `int`.
    unsafe {
        ffi::sqlite3_file_control(
            db.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_RESERVE_BYTES,
            (&raw mut bytes).cast(),
        )
    };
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
