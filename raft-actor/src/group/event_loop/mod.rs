//! The event loop of a [`Group`](super::Group): the path that every event takes.
//!
//! Read `event` first: it describes what can happen to a group. `turn` has the steps around every event, `dispatch` calls
//! the features, and `effects` carries out the protocol's effects.

pub(crate) mod dispatch;
pub(crate) mod effects;
pub(crate) mod event;
pub(crate) mod leader_request;
pub(crate) mod lifecycle;
pub(crate) mod manage;
pub(crate) mod start;
pub(crate) mod turn;
