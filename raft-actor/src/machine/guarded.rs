//! Calling the program's code without being ended by its panics.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs code of the program, with enough stack for its values. A panic becomes an error.
pub(crate) fn guarded<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(|| super::stack::for_machine(call))).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
        format!(
            "panicked: {}",
            text.as_deref().unwrap_or("without a message")
        )
    })
}
