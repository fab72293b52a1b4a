//! The tests of the protocol. They form one program, so that the code they share is compiled only once.

#![allow(
    clippy::unwrap_used,
    reason = "a test may fail by panicking, its helpers too"
)]

mod cost;
mod hostile;
mod paper;
mod rules;
mod scripts;
mod support;
