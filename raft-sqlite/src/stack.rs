//! Gives SQLite a large stack, whichever thread calls it.
//!
//! SQLite recurses once for each wildcard of a `LIKE` pattern, and for each level of an expression. Its limits allow
//! expressions that are far deeper than a thread's usual 2 MiB, because it merges nested views and subqueries. An overflow
//! aborts the process, and a command would do that on every node, and again at each restart.

use std::cell::RefCell;

use corosensei::stack::DefaultStack;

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

/// Runs code that compiles or runs a user's SQL, which includes the views, triggers and indexes of a schema.
pub(crate) fn run<T>(call: impl FnOnce() -> T) -> T {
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
