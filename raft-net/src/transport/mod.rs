//! Byte transports for connections: TCP, TLS over TCP, and in-process pipes.

pub(crate) mod close;
pub(crate) mod in_process;
pub(crate) mod partition;
pub(crate) mod socket;
pub(crate) mod stream;
mod vectored;
