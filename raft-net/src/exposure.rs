//! The rule for a file with a secret, a key or tokens that every user of the machine can read or change.
//!
//! Invariant: such a file prevents a start, but a running node still loads it. Otherwise, what the file revokes would
//! stay valid.

use std::path::Path;

use crate::platform;

/// Every user of the machine can read or change a file. The text follows the path of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "every user of this machine can access it: make sure that the node's user owns it, and run `chmod o-rw` on it. If other \
     users may have read it, also replace its content"
)]
#[non_exhaustive]
pub struct Exposed;

/// Checks that not every user can read or change `file`.
///
/// # Errors
/// Every user can read or change the file, and enter all its folders.
pub fn check(file: &Path) -> Result<(), Exposed> {
    if platform::is_open_to_all(file) {
        Err(Exposed)
    } else {
        Ok(())
    }
}
