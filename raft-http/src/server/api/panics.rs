//! Reads the message of a panic in the program's code.

use std::any::Any;

pub(crate) fn panic_message(panic: &dyn Any) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref().map(String::as_str))
        .unwrap_or("without a message")
}
