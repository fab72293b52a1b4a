//! What a node publishes about itself and its cluster. No lower layer depends on it.

pub(crate) mod health;
pub(crate) mod labels;
pub(crate) mod leaderless;
pub(crate) mod mismatch;
pub(crate) mod observer;
pub(crate) mod obstacle;
pub(crate) mod report;
