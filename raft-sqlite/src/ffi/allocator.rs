//! Wraps SQLite's allocator, so that a thread can [limit its memory](memory).
//!
//! SQLite accepts an allocator only before its first use, and the program may use SQLite before it starts a node. So the
//! wrapper is installed before `main`.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::{mem, ptr};

use rusqlite::ffi::{self, sqlite3_mem_methods};

use crate::memory;

/// The functions of SQLite's own allocator.
struct Base {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    resize: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

static BASE: OnceLock<Base> = OnceLock::new();

ctor::declarative::ctor! {
    #[ctor(unsafe)]
    fn before_main() {
        install();
    }
}

fn install() -> Option<()> {
    // SAFETY: No other thread runs yet. All zeros is a valid value of the methods, and both options take a pointer to them.
    // SQLite copies them, and refuses both calls if it is already in use.
    unsafe {
        let mut methods: sqlite3_mem_methods = mem::zeroed();
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods);

        let base = Base {
            allocate: methods.xMalloc.replace(allocate)?,
            resize: methods.xRealloc.replace(resize)?,
            free: methods.xFree.replace(free)?,
            size: methods.xSize?,
        };
        BASE.set(base).ok()?;
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods);
    }
    Some(())
}

fn base() -> &'static Base {
    BASE.get()
        .expect("it is set before the wrapper is installed")
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    let base = base();
    if !memory::may_resize(0, bytes as usize) {
        return ptr::null_mut();
    }

    // SAFETY: The argument is passed on unchanged, and only a successful allocation is measured.
    unsafe {
        let new = (base.allocate)(bytes);
        if !new.is_null() && memory::is_limited() {
            memory::record_resize(0, (base.size)(new) as usize);
        }
        new
    }
}

unsafe extern "C" fn resize(old: *mut c_void, bytes: c_int) -> *mut c_void {
    let base = base();

    // SAFETY: SQLite passes only an allocation of this allocator, and never null.
    unsafe {
        let old_bytes = (base.size)(old) as usize;
        if !memory::may_resize(old_bytes, bytes as usize) {
            return ptr::null_mut();
        }

        let new = (base.resize)(old, bytes);
        if !new.is_null() {
            memory::record_resize(old_bytes, (base.size)(new) as usize);
        }
        new
    }
}

unsafe extern "C" fn free(old: *mut c_void) {
    let base = base();

    // SAFETY: SQLite passes only an allocation of this allocator, and never null.
    unsafe {
        if memory::is_limited() {
            memory::record_resize((base.size)(old) as usize, 0);
        }
        (base.free)(old);
    }
}
