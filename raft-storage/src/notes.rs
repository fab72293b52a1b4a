//! What a node remembers about its state across restarts.
//!
//! A note is a log index, stored as a cursor with a reserved name. So it works with every store, is ordered with the
//! writes to the log, and needs no new format.

/// The beginning of the name of each note. Notes do not count towards the limit of cursors.
pub const PREFIX: &str = "\0raft ";
/// The state came from another node's snapshot, which ended at this index, and no comparison has confirmed the state
/// since.
pub const COPY: &str = "\0raft copy";
/// The replicas differed at this index, which this node has applied.
pub const TIE: &str = "\0raft tie";
/// At this index, a majority agreed on another state than this node's. It counts only together with [`TIE`].
pub const MINORITY: &str = "\0raft minority";
/// The replicas differed at this index, but nothing spoke against this node's responses. It counts only if [`TIE`] has the
/// same index.
pub const RESPONSES_CONFIRMED: &str = "\0raft responses confirmed";
/// The node does not serve, because its state differed at this index from a majority or from a trusted node.
pub const OUTVOTED: &str = "\0raft outvoted";
/// An operator has decided that a snapshot that ends after this index replaces the state. It counts only together with
/// [`OUTVOTED`], and only if that note has no higher index.
pub const REBUILD: &str = "\0raft rebuild";
/// An operator has decided at this index that the state is wrong. Unlike [`REBUILD`], this note stays if the node cannot
/// carry out the rebuild. It counts only together with [`OUTVOTED`], and only if that note has no higher index.
pub const DECLARED_WRONG: &str = "\0raft declared wrong";
/// The program could not read a field or a command while the node built its state, and no comparison has confirmed the state since.
/// The index is 0 until a comparison finds a difference, and then that of the comparison.
pub const DOUBT: &str = "\0raft doubt";
/// The commit of a transaction that ended at this index has failed.
pub const FAILED_BATCH: &str = "\0raft failed batch";
/// The database had damage when this entry was applied, and has not passed a check since.
pub const DAMAGED: &str = "\0raft damaged";
