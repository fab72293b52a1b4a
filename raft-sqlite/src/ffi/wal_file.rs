//! The methods of the VFS that let [`Frames`](crate::wal::frames::Frames) verify a node's WAL: at each read, and before each copy into the database.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind};
use std::ptr::{self, NonNull};
use std::slice;

use rusqlite::ffi::{self, sqlite3_file};

use super::{data_of, read_unchecked, report_damage, write_file};
use crate::wal::frames::PlannedCopy;

/// The layout of the index of the WAL in shared memory, from <https://sqlite.org/walformat.html>.
const INDEX_REGION_BYTES: c_int = 32 << 10;
const PAGE_BYTES_OFFSET: usize = 14;
const SALT_OFFSET: usize = 32;
const COPIED_FRAMES_OFFSET: usize = 96;
const ATTEMPTED_FRAMES_OFFSET: usize = 128;
/// Each region begins with the page numbers of this many frames. In the first region, the header takes some of those slots.
const SLOTS_PER_REGION: usize = 4096;
const HEADER_SLOTS: usize = 34;

/// Implements [`ReadAt`](crate::wal::frames::ReadAt).
///
/// # Safety
/// `wal` must be an open file of this VFS.
unsafe fn read_at(wal: *mut sqlite3_file, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let len = buffer.len() as c_int;
    // SAFETY: The buffer has `len` bytes.
    match unsafe { read_unchecked(wal, buffer.as_mut_ptr().cast(), len, offset as i64) } {
        ffi::SQLITE_OK => Ok(()),
        ffi::SQLITE_IOERR_SHORT_READ => Err(ErrorKind::UnexpectedEof.into()),
        code => Err(io::Error::other(ffi::Error::new(code))),
    }
}

pub(super) unsafe extern "C" fn read(
    wal: *mut sqlite3_file,
    bytes: *mut c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only `open_file` installs this method. The default VFS fills all `len` bytes, with zeros beyond the end of the file.
    unsafe {
        let code = read_unchecked(wal, bytes, len, offset);
        if !matches!(code, ffi::SQLITE_OK | ffi::SQLITE_IOERR_SHORT_READ) {
            return code;
        }
        let Some(frames) = &data_of(wal).frames else {
            return code;
        };

        let bytes = slice::from_raw_parts_mut(bytes.cast::<u8>(), len as usize);
        match frames.is_intact(bytes, offset as u64, &|to, at| read_at(wal, to, at)) {
            Ok(true) => code,
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => ffi::SQLITE_IOERR_READ,
            _ => report_damage(bytes),
        }
    }
}

pub(super) unsafe extern "C" fn write(
    wal: *mut sqlite3_file,
    bytes: *const c_void,
    len: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: Only `open_file` installs this method, and SQLite passes `len` bytes.
    unsafe {
        if let Some(frames) = &data_of(wal).frames {
            let bytes = slice::from_raw_parts(bytes.cast(), len as usize);
            frames.on_write(bytes, offset as u64);
        }
        write_file(wal, bytes, len, offset)
    }
}

/// Receives the requests to the database file, which include the start and the end of each copy.
pub(super) unsafe extern "C" fn control_database(
    database: *mut sqlite3_file,
    request: c_int,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: Only `open_file` installs this method. The arguments are passed on unchanged.
    unsafe {
        let data = data_of(database);
        match request {
            // SQLite ignores the result of this request, so the first write returns it.
            ffi::SQLITE_FCNTL_CKPT_START => data.write_error.set(prepare_copy(database)),
            ffi::SQLITE_FCNTL_CKPT_DONE => data.write_error.set(ffi::SQLITE_OK),
            _ => {}
        }

        match (*data.base).xFileControl {
            Some(control) => control(database, request, argument),
            None => ffi::SQLITE_NOTFOUND,
        }
    }
}

/// Returns the code with which the copy must fail, or `SQLITE_OK`.
///
/// # Safety
/// `database` must be a file of this VFS whose copy SQLite has just announced. So its WAL is open, and its index is mapped.
unsafe fn prepare_copy(database: *mut sqlite3_file) -> c_int {
    // SAFETY: The caller guarantees that both files are open.
    let prepared = unsafe {
        let data = data_of(database);
        let Some(frames) = &data.frames else {
            return ffi::SQLITE_OK;
        };
        let Some(copy) = read_planned_copy(database) else {
            return ffi::SQLITE_IOERR_SHMMAP;
        };
        frames.prepare_copy(&copy, &|to, at| read_at(data.wal.get(), to, at))
    };

    match prepared.map_err(|error| error.kind()) {
        Ok(true) => ffi::SQLITE_OK,
        Ok(false) | Err(ErrorKind::UnexpectedEof) => ffi::SQLITE_IOERR_DATA,
        Err(ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => ffi::SQLITE_FULL,
        Err(_) => ffi::SQLITE_IOERR,
    }
}

/// # Safety
/// The same as for [`prepare_copy`].
unsafe fn read_planned_copy(database: *mut sqlite3_file) -> Option<PlannedCopy> {
    // SAFETY: Each region is aligned, and larger than the offsets. SQLite's locks keep these fields unchanged during a copy.
    unsafe {
        let map = (*data_of(database).base).xShmMap?;
        let map_region = |number: usize| {
            let mut region = ptr::null_mut();
            let code = map(
                database,
                number as c_int,
                INDEX_REGION_BYTES,
                0,
                &mut region,
            );
            if code != ffi::SQLITE_OK {
                return None;
            }
            NonNull::new(region)
        };

        let header = map_region(0)?;
        let frames_at = |offset| header.byte_add(offset).cast::<u32>().read_volatile() as usize;
        let frames = frames_at(COPIED_FRAMES_OFFSET)..frames_at(ATTEMPTED_FRAMES_OFFSET);

        let region_count = (HEADER_SLOTS + frames.end).div_ceil(SLOTS_PER_REGION);
        let regions: Vec<_> = (0..region_count).map(map_region).collect::<Option<_>>()?;
        let page_number = |frame: usize| {
            let slot = HEADER_SLOTS + frame;
            let numbers = regions[slot / SLOTS_PER_REGION].cast::<u32>();
            numbers.add(slot % SLOTS_PER_REGION).read_volatile()
        };

        Some(PlannedCopy {
            salt: header.byte_add(SALT_OFFSET).cast().read_volatile(),
            page_bytes: match header
                .byte_add(PAGE_BYTES_OFFSET)
                .cast::<u16>()
                .read_volatile()
            {
                1 => 1 << 16,
                bytes => bytes.into(),
            },
            first_frame: frames.start,
            page_numbers: frames.map(page_number).collect(),
        })
    }
}
