//! The members of the cluster, and how they change.
//!
//! Only the leader changes the membership, one change at a time (`changes`). Every node passes requests to the leader
//! (`requests`), and can join (`joining`) and leave (`leaving`).

pub(crate) mod census;
pub(crate) mod changes;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod requests;
pub(crate) mod tolerance;

#[cfg(test)]
mod tests;
