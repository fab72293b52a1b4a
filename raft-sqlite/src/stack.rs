//! Gives SQLite a large stack, whichever thread calls it.
//!
//! SQLite recurses once for each wildcard of a `LIKE` pattern, and for each level of an expression. Its limits allow
//! expressions that are far deeper than a thread's usual 2 MiB, because it merges nested views and subqueries. An overflow
//! aborts the process, and a command would do that on every node, and again at each restart.
//!
//! All threads share a pool of stacks. A stack in use belongs to the call that runs on it, so no destructor of a thread can
//! unmap it, as `process::exit` would otherwise do.

use std::cell::Cell;
use std::mem::DropGuard;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use corosensei::stack::DefaultStack;
use rusqlite::Connection;

/// The longest pattern needs 3 MiB, and a debug build needs 700 bytes for each level of an expression. Only the part that
/// is used occupies memory.
const STACK_BYTES: usize = if usize::BITS < 64 {
    32 << 20
} else {
    256 << 20
};

/// The size of a stack if the process may not have a large one. It is enough for every pattern.
const SMALL_STACK_BYTES: usize = 8 << 20;

/// The stacks that are not in use, with the most recently used one at the end.
static IDLE: Mutex<Vec<Stack>> = Mutex::new(Vec::new());

thread_local! {
    static IS_ON_STACK: Cell<bool> = const { Cell::new(false) };
}

struct Stack {
    memory: DefaultStack,
    is_small: bool,
    /// When [`release_idle`] has first seen this stack since its last use.
    idle_since: Option<Instant>,
}

impl Stack {
    fn new() -> Option<Self> {
        static WARNING: Once = Once::new();

        let large = DefaultStack::new(STACK_BYTES).inspect_err(|error| {
            WARNING.call_once(|| {
                tracing::warn!(
                    "SQLite gets a smaller stack, because {} MiB cannot be reserved: {error}. Very deeply nested SQL can now \
                     abort this process, so raise its limits on address space and data, such as `ulimit -v` and `ulimit -d`",
                    STACK_BYTES >> 20
                );
            });
        });

        Some(Self {
            is_small: large.is_err(),
            memory: large
                .or_else(|_| DefaultStack::new(SMALL_STACK_BYTES))
                .ok()?,
            idle_since: None,
        })
    }
}

fn lock_idle() -> MutexGuard<'static, Vec<Stack>> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs code that compiles or runs a user's SQL. That includes reading a schema, which a connection does at its first
/// statement, and after each change of that schema.
pub(crate) fn run<T>(call: impl FnOnce() -> T) -> T {
    if IS_ON_STACK.get() {
        return call();
    }

    let idle = lock_idle().pop();
    let Some(mut stack) = idle.or_else(Stack::new) else {
        // The process has no memory left. Ordinary statements fit on the thread's own stack.
        return call();
    };

    IS_ON_STACK.set(true);
    let _leave = DropGuard::new((), |()| IS_ON_STACK.set(false));
    let result = corosensei::on_stack(&mut stack.memory, call);

    stack.idle_since = None;
    lock_idle().push(stack);
    result
}

/// Releases the stacks that have been idle for `time`. It also releases the small ones, so that large ones can replace them.
pub(crate) fn release_idle(time: Duration) {
    let is_unwanted = |stack: &mut Stack| {
        stack.is_small || stack.idle_since.get_or_insert_with(Instant::now).elapsed() >= time
    };
    let unwanted: Vec<_> = lock_idle().extract_if(.., is_unwanted).collect();
    drop(unwanted);
}

/// A connection that is closed on the large stack, because freeing its schema is recursive too.
pub(crate) struct OwnedConnection(Option<Connection>);

const IS_OPEN: &str = "only closing takes the connection";

impl OwnedConnection {
    pub(crate) fn new(db: Connection) -> Self {
        Self(Some(db))
    }

    pub(crate) fn close(mut self) -> rusqlite::Result<()> {
        let db = self.0.take().expect(IS_OPEN);
        run(|| db.close().map_err(|(_, error)| error))
    }
}

impl Deref for OwnedConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.0.as_ref().expect(IS_OPEN)
    }
}

impl DerefMut for OwnedConnection {
    fn deref_mut(&mut self) -> &mut Connection {
        self.0.as_mut().expect(IS_OPEN)
    }
}

impl Drop for OwnedConnection {
    fn drop(&mut self) {
        run(|| drop(self.0.take()));
    }
}
