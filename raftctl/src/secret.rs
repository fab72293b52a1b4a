//! `raftctl secret`: creates the file with the secret that the nodes of a cluster share.
//!
//! Invariants:
//! - No file is replaced, and the secret is never printed.
//! - A node refuses every line that this module prints as a secret, so a new wording must be added to its list.
//! - Only its owner can read the file. On Windows, the file inherits the access list of its folder instead.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use raft_net::ClusterSecret;
use raft_storage::platform;
use serde_json::json;

use crate::out::{Exit, Out};

#[derive(Debug, thiserror::Error)]
#[error("{} exists, and nodes may use its secret: choose another name", .0.display())]
pub(crate) struct Exists(PathBuf);

pub(crate) fn create(path: &Path, out: &mut Out) -> anyhow::Result<Exit> {
    let secret = ClusterSecret::generate()?;
    let failed = || format!("cannot create {}", path.display());

    let file = match platform::file_options(0o600).create_new(true).open(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            return Err(Exists(path.to_owned()).into());
        }
        opened => opened.with_context(failed)?,
    };
    if let Err(error) = write_durably(file, path, &secret) {
        // An incomplete file would block the next attempt.
        let _ = fs::remove_file(path);
        return Err(error).with_context(failed);
    }

    let fingerprint = ClusterSecret::File(path.to_owned())
        .fingerprints()?
        .concat();
    let path = path.display();
    out.json(|| json!({ "file": path.to_string(), "fingerprint": fingerprint }))?;

    // Text on the standard output could be saved in place of the secret.
    if !out.is_json() {
        eprintln!("raftctl: created a secret with the fingerprint {fingerprint}");
        eprintln!(
            "raftctl: for a new cluster, copy the file to each machine, and start every node with --cluster-secret-file {path}"
        );
    }
    Ok(Exit::Good)
}

fn write_durably(mut file: File, path: &Path, secret: &str) -> io::Result<()> {
    file.write_all(format!("{secret}\n").as_bytes())?;
    file.sync_all()?;

    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), platform::sync_folder)
}
