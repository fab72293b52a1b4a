//! Checks the state, and reports each finding to [`Integrity`](crate::shared::integrity::Integrity), which alone decides
//! what follows from it.

pub(crate) mod compare;
pub(crate) mod conversion;
