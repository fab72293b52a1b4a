//! Runs a single node of an old commit, proposes commands whose results depend on the rules of its library version, and
//! writes those results down. `../record-replay` builds and runs this program.
//!
//! ```text
//! recorder memory|database ADDRESS [snapshot]
//! ```
//!
//! It creates or continues the data folder `node1`, appends to the file `outcomes`, and replaces the file `state`. With
//! `snapshot`, it takes one snapshot in the middle of its commands.
//!
//! The feature `version-N` is on if the commit has at least the library version N.

#[cfg(feature = "version-2")]
#[path = "../tests/replay/application.rs"]
mod application;
#[cfg(feature = "version-2")]
mod database;
mod memory;
#[path = "../tests/replay/outcome.rs"]
mod outcome;
mod proposer;
#[path = "../tests/replay/state.rs"]
#[cfg_attr(not(feature = "version-2"), allow(dead_code, reason = "no timers"))]
mod state;

use anyhow::{Result, bail};
use raft_actor::Config;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [kind, address, options @ ..] = &arguments[..] else {
        bail!("usage: recorder memory|database ADDRESS [snapshot]");
    };
    let config = Config::at(address).data_dir("node1");
    let takes_snapshot = options == ["snapshot"];

    let state = match kind.as_str() {
        "memory" => memory::record(config, takes_snapshot).await?,
        #[cfg(feature = "version-2")]
        "database" => database::record(config, takes_snapshot).await?,
        _ => bail!("this commit cannot record the kind {kind}"),
    };
    Ok(std::fs::write("state", state.join("\n") + "\n")?)
}
