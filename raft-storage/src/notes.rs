//! What a node remembers about its state across restarts.
//!
//! A note is a log index, stored as a cursor with a reserved name. So it works with every store, is ordered with the
//! writes to the log, and needs no new format.

/// The beginning of the name of each note. Notes do not count towards the limit of cursors.
pub const PREFIX: &str = "\0raft ";
/// The state came from another node's snapshot, which ended at this index, and no comparison has confirmed the state
/// since.
pub const COPY: &str = "\0raft copy";
/// The replicas differed at this index, and no majority agreed.
pub const TIE: &str = "\0raft tie";
/// The state was found wrong at this index, and has not been replaced since.
pub const OUTVOTED: &str = "\0raft outvoted";
/// The commit of a transaction that ended at this index has failed.
pub const FAILED_BATCH: &str = "\0raft failed batch";
