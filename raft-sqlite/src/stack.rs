//! Gives SQLite a large stack, whichever thread calls it.
//!
//! SQLite recurses once for each wildcard of a `LIKE` pattern, and for each level of an expression. Its limits allow
//! expressions that are far deeper than a thread's usual 2 MiB, because it merges nested views and subqueries. An overflow
//! aborts the process, and a command would do that on every node, and again at each restart.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

use corosensei::stack::DefaultStack;
use rusqlite::Connection;

/// The longest pattern needs 3 MiB, and a debug build needs 700 bytes for each level of an expression. Only the part that
/// is used occupies memory.
const STACK_BYTES: usize = if usize::BITS < 64 {
    32 << 20
} else {
    256 << 20
};

thread_local! {
    /// It is borrowed while the thread runs on it.
    static STACK: RefCell<Option<DefaultStack>> = const { RefCell::new(None) };
}

/// Runs code that compiles or runs a user's SQL. That includes reading a schema, which a connection does at its first
/// statement, and after each change of that schema.
pub(crate) fn run<T>(call: impl FnOnce() -> T) -> T {
    // A connection can be closed while its thread ends, after the stack is gone.
    if STACK.try_with(|_| ()).is_err() {
        return call();
    }

    STACK.with(|stack| {
        let Ok(mut stack) = stack.try_borrow_mut() else {
            return call();
        };
        if stack.is_none() {
            *stack = DefaultStack::new(STACK_BYTES).ok();
        }

        match stack.as_mut() {
            Some(stack) => corosensei::on_stack(stack, call),
            // The process has no address space left. Ordinary statements fit on the thread's own stack.
            None => call(),
        }
    })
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
