//! Clusters that are upgraded from the released commit to the working tree, node by node and under load, and back again.
//!
//! - [`chat`]: three demo-chat nodes. Every acknowledged message is delivered on every node, in one order and once.
//! - [`state`]: three replicas with a state machine, snapshots, client sessions, and nodes that join and leave.
//! - [`folder`]: a single node, whose folder is the only copy of its data.
//! - [`difference`]: both builds notice that their states differ, and only the node in the minority stops serving.
//! - [`query_released_server`]: the current HTTP client sends concurrent queries to the released `documents`.
//! - [`nodes`] starts the replicas of either build, and [`versions`] checks and switches their library version.
//!
//! `scripts/released` builds the released programs.

mod chat;
mod difference;
mod folder;
mod nodes;
mod state;
mod versions;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::ValueEnum;

use crate::builds::Builds;
use crate::http::queries::compatibility::query_released_server;
use crate::replicas::program::Database;
use crate::report::{self, RunOptions};

/// A test scenario of `harness upgrade`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Three nodes of demo-chat, with certificates.
    Chat,
    /// Three nodes with a state in memory, at each library version.
    Memory,
    /// Three nodes with a state in SQLite, at each library version.
    Sqlite,
    /// Three nodes with a state in RocksDB, at each library version.
    Rocksdb,
    /// A single node with either store, at each library version.
    Folder,
    /// The upgraded nodes have a different state.
    Difference,
    /// The current HTTP client queries a released server.
    Queries,
}

/// The settings of one scenario. Unlike the report, they can be shared by clusters that run at the same time.
struct Setup<'a> {
    builds: &'a Builds,
    /// The folder for the scenario's data and logs.
    dir: PathBuf,
    is_quick: bool,
}

impl Setup<'_> {
    /// Returns `short` with `--quick`, and `long` otherwise.
    fn full_or_quick<T>(&self, long: T, short: T) -> T {
        if self.is_quick { short } else { long }
    }
}

pub(crate) fn run_upgrade_tests(
    part: Option<Scenario>,
    released_dir: &Path,
    options: RunOptions,
) -> Result<bool> {
    let builds = Builds::new(released_dir)?;
    let parts = part.map_or(Scenario::value_variants().to_vec(), |part| vec![part]);

    report::run("upgrade", options, |report| {
        report.run_scenarios(&parts, |part, report, random| {
            let setup = Setup {
                builds: &builds,
                dir: report.dir(),
                is_quick: report.is_quick,
            };

            match part {
                Scenario::Chat => chat::run(&setup, report, random),
                Scenario::Memory => state::run(&setup, report, random, None),
                Scenario::Sqlite => state::run(&setup, report, random, Some(Database::Sqlite)),
                Scenario::Rocksdb => state::run(&setup, report, random, Some(Database::Rocksdb)),
                Scenario::Folder => folder::run(&setup, report),
                Scenario::Difference => difference::run(&setup, report),
                Scenario::Queries => query_released_server(report, &builds.released("documents")),
            }
        })
    })
}
