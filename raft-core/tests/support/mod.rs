//! Shared code of the protocol tests: a disk that loses unsynced data, and a text format for effects.

pub(crate) mod cluster;
pub(crate) mod diff;
pub(crate) mod disk;
pub(crate) mod node;
pub(crate) mod script;
pub(crate) mod text;
