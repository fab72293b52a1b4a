//! Tests with real processes of the chat.
#![cfg(unix)]

mod client;
mod cluster;
mod failover;
mod operations;
mod requests;
mod resuming;
mod service;
