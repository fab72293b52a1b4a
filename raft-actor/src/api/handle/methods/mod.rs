//! The public methods of [`Raft`](super::Raft), grouped under the headings of its page in the API reference.
//!
//! Rustdoc shows the `impl` blocks in the order in which their modules are declared. The blank lines below keep rustfmt
//! from sorting the declarations.
//!
//! Invariant: every method that the reference shows is in a block with a heading, and the alternatives come last.

mod lifecycle;

mod commands;

mod log;

mod retries;

mod members;

mod monitoring;

mod maintenance;

mod alternatives;

mod invitations;
