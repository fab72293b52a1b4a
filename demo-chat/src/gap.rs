//! Messages that cannot be shown, because the log does not hold them any more.
//!
//! With `--retention-entries` the log keeps only its newest entries. The chat then continues where the log begins, and
//! says what is missing.

use std::fmt;

use raft_actor::{Compacted, LogIndex};

/// Entries that were removed from the log before this node delivered them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The index of the last missing entry.
    pub(crate) last: LogIndex,
    first: LogIndex,
}

impl From<Compacted> for Gap {
    fn from(compacted: Compacted) -> Self {
        match compacted {
            Compacted::Gap { from, first } => Self {
                first: from,
                last: first.prev(),
            },
            // Only a program with a state machine receives a snapshot. The chat needs the individual messages, so it
            // treats a snapshot as a gap.
            Compacted::Snapshot(snapshot) => Self {
                first: LogIndex(1),
                last: snapshot.last().index,
            },
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        write!(
            f,
            "entries {first} to {last} are no longer in the log (see --retention-entries); the chat continues at entry {}",
            last.next()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_names_what_is_missing_and_where_the_chat_continues() {
        let gap = Gap::from(Compacted::Gap {
            from: LogIndex(1),
            first: LogIndex(4712),
        });
        assert_eq!(
            gap.to_string(),
            "entries 1 to 4711 are no longer in the log (see --retention-entries); the chat continues at entry 4712"
        );
    }
}
