//! The systems that raft-actor is compared with. Each has a small module that implements a common trait.
//!
//! The runner starts a system's servers and then, for each number of clients, a client process that connects to them.

#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "hiqlite")]
pub(crate) mod hiqlite;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "postgres")]
mod postgres;

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bench_common::Row;
use processes::Signal;

use crate::load::Job;

/// How long servers may take to accept connections, or a cluster to elect a leader.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A future for the result of a running measurement.
pub(crate) type MeasurementFuture<'a> = Pin<Box<dyn Future<Output = Result<Row>> + 'a>>;

/// A system that raft-actor is compared with.
pub(crate) trait System: Sync {
    /// Returns the name of the system in result tables and metric names.
    fn name(&self) -> &'static str;

    /// Returns one line with the system's version, how it is run, and how it differs from raft-actor.
    fn description(&self) -> String;

    /// Returns the server program that must be installed, or `None` for a library.
    fn program(&self) -> Option<&'static str> {
        None
    }

    /// Returns the number of free ports that the system needs.
    fn ports(&self) -> usize;

    /// Returns the commands that start the servers. Server `i` must accept clients at `ports[i]`.
    fn server_commands(&self, folder: &Path, ports: &[u16]) -> Result<Vec<Command>>;

    /// Returns the signal that stops a server at once.
    fn stop_signal(&self) -> Signal {
        Signal::KILL
    }

    /// Runs the clients. This is called in a client process.
    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a>;
}

/// Returns the systems whose cargo features are enabled in this build.
pub(crate) fn all() -> Vec<&'static dyn System> {
    vec![
        #[cfg(feature = "etcd")]
        &etcd::Etcd::Put,
        #[cfg(feature = "etcd")]
        &etcd::Etcd::Transactions,
        #[cfg(feature = "hiqlite")]
        &hiqlite::Hiqlite::Remote,
        #[cfg(feature = "hiqlite")]
        &hiqlite::Hiqlite::Embedded,
        #[cfg(feature = "nats")]
        &nats::Nats::KeyValue,
        #[cfg(feature = "nats")]
        &nats::Nats::Stream,
        #[cfg(feature = "postgres")]
        &postgres::Postgres,
    ]
}

pub(crate) fn find_system(name: &str) -> Result<&'static dyn System> {
    let found = all().into_iter().find(|peer| peer.name() == name);
    found.with_context(|| format!("unknown peer {name}"))
}

/// Returns the version that `program --version` prints, or `None` if the program cannot be run.
pub(crate) fn program_version(program: &str) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    let version = parse_version(&String::from_utf8_lossy(&output.stdout));
    output
        .status
        .success()
        .then(|| version.unwrap_or("unknown".to_owned()))
}

/// Returns the first word that looks like a version number, without a leading `v`.
fn parse_version(text: &str) -> Option<String> {
    text.split_whitespace()
        .map(|word| word.trim_start_matches('v'))
        .find(|word| word.starts_with(|c: char| c.is_ascii_digit()) && word.contains('.'))
        .map(str::to_owned)
}

/// Returns the newest version of a dependency in Cargo.lock.
#[cfg(feature = "hiqlite")]
fn locked_version(krate: &str) -> &'static str {
    let lock = include_str!("../Cargo.lock");
    let name = format!("name = \"{krate}\"");
    lock.lines()
        .zip(lock.lines().skip(1))
        .filter(|(line, _)| *line == name)
        .last()
        .and_then(|(_, next)| next.strip_prefix("version = \""))
        .map_or("unknown", |rest| rest.trim_end_matches('"'))
}

/// Repeats `attempt` until it succeeds or [`START_TIMEOUT`] has passed.
async fn retry<T, F: Future<Output = Result<T>>>(
    what: &str,
    mut attempt: impl FnMut() -> F,
) -> Result<T> {
    let deadline = tokio::time::Instant::now() + START_TIMEOUT;
    loop {
        let error = match tokio::time::timeout_at(deadline, attempt()).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => error,
            Err(_) => bail!("{what}: no answer within {START_TIMEOUT:?}"),
        };
        if tokio::time::Instant::now() + Duration::from_millis(50) > deadline {
            return Err(error)
                .with_context(|| format!("{what}: timed out after {START_TIMEOUT:?}"));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_system_is_found_by_its_name() {
        for peer in all() {
            assert_eq!(find_system(peer.name()).unwrap().name(), peer.name());
        }
        assert!(find_system("zookeeper").is_err());
    }

    #[test]
    fn versions_are_parsed_from_program_output() {
        let etcd = "etcd Version: 3.5.30\nGit SHA: Not provided\nGo Version: go1.26.4\n";
        assert_eq!(parse_version(etcd).as_deref(), Some("3.5.30"));
        assert_eq!(
            parse_version("nats-server: v2.15.1\n").as_deref(),
            Some("2.15.1")
        );
        assert_eq!(parse_version("no number here\n"), None);
    }

    #[cfg(feature = "hiqlite")]
    #[test]
    fn crate_versions_come_from_the_lock_file() {
        assert!(locked_version("hiqlite").starts_with("0."));
        assert_eq!(locked_version("no-such-crate"), "unknown");
    }
}
