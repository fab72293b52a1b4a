//! Tests of the routes, with nodes in this process and real sockets.
#![allow(clippy::unwrap_used, missing_docs)]

mod access;
mod admin;
mod backup;
mod certificates;
mod client;
mod cluster;
mod commands;
mod cursors;
mod dashboard;
mod effects;
#[cfg(feature = "cli")]
mod exit_code;
#[cfg(unix)]
mod exposure;
mod limits;
mod log;
mod offered;
mod operation;
mod permissions;
mod pipelining;
mod proxies;
mod queries;
mod restored;
mod retries;
#[cfg(feature = "cli")]
mod service;
mod shorten_log;
mod stopping;
mod support;
mod typed_log;
#[cfg(target_os = "linux")]
mod users;
