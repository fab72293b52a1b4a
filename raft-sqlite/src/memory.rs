//! Limits the memory that SQLite takes for one command, or for an operator's query. SQLite's own limit on the length of a value
//! does not cover values that are still growing, such as that of `jsonb_group_array`, or many values at once.
//!
//! Large allocations hold values and sorted rows. They depend only on the statement and the data, so their limit is the same on
//! every node. The limit on all allocations includes the caches, so it is only a last resort.
//!
//! Invariant: only a thread with a [`limit`] is affected.

use std::cell::Cell;
use std::mem::DropGuard;

use rusqlite::Connection;

use crate::authorizer::Access;
use crate::limits::MIGRATION_FACTOR;

/// No page of a cache is this large.
const LARGE_ALLOCATION_BYTES: usize = 128 << 10;
/// The longest JSONB value needs up to six times its length as text, in a buffer that doubles when it grows. Each large sort
/// takes the size of the cache. The limit is no multiple of that size, because a cache's hash table can count as large too.
const MAX_VALUES_BYTES: i64 = 300 << 20;
const MAX_TOTAL_BYTES: i64 = 512 << 20;
/// The writer's cache. The limits include a cache and a sorter of this size.
const DEFAULT_CACHE_BYTES: i64 = 32 << 20;

pub(crate) const TOO_MUCH: &str =
    "SQLite can use 300 MiB of memory for values and sorting, and 512 MiB in all";

thread_local! {
    static BUDGET: Cell<Option<Budget>> = const { Cell::new(None) };
}

/// How many more bytes SQLite may allocate.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    values_bytes: i64,
    total_bytes: i64,
    is_exceeded: bool,
}

impl Budget {
    /// Returns the budget for a connection. It grows with a cache that `Application::setup` has enlarged, because SQLite
    /// also sorts in a buffer of that size.
    pub(crate) fn of(db: &Connection) -> rusqlite::Result<Self> {
        let pragma = |name| db.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
        let cache_bytes = match pragma("cache_size")? {
            kibibytes @ ..0 => -kibibytes << 10,
            pages => pages * pragma("page_size")?,
        };

        let added_bytes = (cache_bytes - DEFAULT_CACHE_BYTES).max(0);
        Ok(Self {
            values_bytes: MAX_VALUES_BYTES + added_bytes,
            total_bytes: MAX_TOTAL_BYTES + 3 * added_bytes,
            is_exceeded: false,
        })
    }

    /// A migration has no larger values than a command, but SQLite can need a few bytes for each row that it changes.
    pub(crate) fn for_access(mut self, access: Access) -> Self {
        if access == Access::Migration {
            self.total_bytes *= i64::from(MIGRATION_FACTOR);
        }
        self
    }

    fn after_resize(mut self, old_bytes: usize, new_bytes: usize) -> Self {
        let if_large = |bytes| {
            if bytes >= LARGE_ALLOCATION_BYTES {
                bytes as i64
            } else {
                0
            }
        };
        self.values_bytes -= if_large(new_bytes) - if_large(old_bytes);
        self.total_bytes -= new_bytes as i64 - old_bytes as i64;
        self
    }
}

/// Makes SQLite's allocations on this thread fail beyond `budget`, until the result is dropped.
#[must_use]
pub(crate) fn limit(budget: Option<Budget>) -> impl Sized {
    DropGuard::new(BUDGET.replace(budget), |before| BUDGET.set(before))
}

pub(crate) fn is_limited() -> bool {
    BUDGET.get().is_some()
}

/// Whether the current [`limit`] has made an allocation fail.
pub(crate) fn is_exceeded() -> bool {
    BUDGET.get().is_some_and(|budget| budget.is_exceeded)
}

/// Whether an allocation may grow. A new allocation has 0 as its old size.
pub(crate) fn may_resize(old_bytes: usize, new_bytes: usize) -> bool {
    let Some(mut budget) = BUDGET.get() else {
        return true;
    };

    let left = budget.after_resize(old_bytes, new_bytes);
    if new_bytes <= old_bytes || (left.values_bytes >= 0 && left.total_bytes >= 0) {
        return true;
    }

    budget.is_exceeded = true;
    BUDGET.set(Some(budget));
    false
}

pub(crate) fn record_resize(old_bytes: usize, new_bytes: usize) {
    BUDGET.update(|budget| budget.map(|budget| budget.after_resize(old_bytes, new_bytes)));
}
