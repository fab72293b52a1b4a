//! The *prefix* of a command: data that raft-actor-sqlite adds before a typed command, or sends instead of one.
//!
//! ```text
//! 0xC1 │ 'p' │ length of the prefix (4 bytes, big-endian) │ prefix │ typed command, or nothing
//! ```
//!
//! MessagePack never uses the byte `0xC1`, so a state machine that knows no prefixes refuses such a command.
//!
//! Invariant: only [`Propose::with_prefix`] creates a prefix for a database. Raw bytes, such as those of an HTTP
//! client, are never read as a prefix.

use bytes::Bytes;

use crate::Propose;

const MARKER: &[u8; 2] = b"\xc1p";

/// Returns the prefix of a command and the rest, if it has a prefix.
#[must_use]
pub fn split(command: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = command.strip_prefix(MARKER)?.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*len) as usize)
}

/// Whether a command is only the empty list of migrations that a SQLite node proposes at each start. No subscriber needs it.
pub(crate) fn is_migration_check(command: &[u8]) -> bool {
    /// The last field of the prefix: `{"m": []}` in MessagePack.
    const NO_MIGRATIONS: &[u8] = b"\x81\xa1m\x90";

    split(command)
        .is_some_and(|(prefix, typed)| typed.is_empty() && prefix.ends_with(NO_MIGRATIONS))
}

/// Returns a command without its prefix.
pub(crate) fn strip(command: &[u8]) -> &[u8] {
    split(command).map_or(command, |(_, rest)| rest)
}

impl Propose {
    /// Adds a prefix, which `DiskStateMachine::apply_prefix` receives.
    #[doc(hidden)]
    #[must_use]
    pub fn with_prefix(mut self, prefix: &[u8]) -> Self {
        // A longer prefix exceeds every limit on commands.
        let len = (prefix.len() as u32).to_be_bytes();
        let add =
            |command: &mut Bytes| *command = [MARKER, &len[..], prefix, command].concat().into();

        add(&mut self.command);
        if let Some(nested) = self.nested_encoding.as_deref_mut() {
            add(nested);
        }
        self.has_prefix = true;
        self
    }

    /// Changes raw bytes that look like a prefix, so that the database refuses them like any other invalid command.
    pub(crate) fn escape_prefix(&mut self) {
        if !self.has_prefix && self.command.starts_with(MARKER) {
            self.command = [&MARKER[..1], &self.command].concat().into();
        }
    }
}
