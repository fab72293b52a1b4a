//! The tests of raftctl. They form one program, so that they are linked only once.

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod cert;
mod cli;
mod common;
mod conditions;
mod damage;
mod extract;
mod extraction;
mod locked;
mod recipes;
mod remote;
mod secret;
mod sql;
mod undo;
mod warnings;
