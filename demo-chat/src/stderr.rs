//! The program's own errors and notices on the standard error.

use std::io::{self, Write as _};

use crate::chat;

/// Formats an error or a notice as one line.
pub(crate) fn line(message: &str) -> String {
    format!("demo-chat: {}\n", chat::one_line(message))
}

/// Writes an error or a notice directly to the standard error.
pub(crate) fn complain(message: &str) {
    // The program keeps running if the standard error is closed.
    let _ = io::stderr().write_all(line(message).as_bytes());
}
