//! The cargo project of a document that writes files, such as the tutorial. The real cargo builds and tests it.
//!
//! The project uses the repository's working tree and locked versions; `make package` tests git dependencies. It is
//! built with the target folder and the profile of `scripts/recipes`, so that both share their compiled dependencies.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::stubs::Repository;

/// This environment variable is set in the shells of a document that has a project.
pub(super) const PROJECT_ENV: &str = "DOCS_PROJECT";

/// Writes `text` to `file`. With `below`, inserts the text after the only line that contains `below`.
pub(super) fn write_file(file: &Path, below: Option<&str>, text: &str) -> Result<()> {
    let Some(below) = below else {
        return Ok(fs::write(file, text)?);
    };
    let old = fs::read_to_string(file)?;
    let count = old.matches(below).count();
    ensure!(count == 1, "the file contains {below:?} {count} times");
    let extend = |line| {
        [
            line,
            "\n",
            if str::contains(line, below) { text } else { "" },
        ]
    };
    let new: String = old.lines().flat_map(extend).collect();
    Ok(fs::write(file, new)?)
}

/// Returns the command to run for `cargo ARGUMENTS`, or `None` if nothing is left to do.
pub(super) fn translate_cargo_command(
    repository: &Repository,
    arguments: &[String],
) -> Result<Option<Command>> {
    let target = repository.cargo_target_dir().join("manual");
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let lock = fs::read_to_string(repository.root.join("Cargo.lock"))?;

    let mut cargo = Command::new("cargo");
    cargo
        .env("CARGO_TARGET_DIR", &target)
        .env("CARGO_PROFILE_DEV_DEBUG", "false");
    match arguments.as_slice() {
        ["new", name] => return create(name, &target).map(|()| None),
        ["add", package, "--git", _, flags @ ..] => {
            let folder = repository
                .root
                .join(package.replace("raft-actor-", "raft-"));
            cargo
                .args(["add", package, "--path"])
                .arg(folder)
                .args(flags)
        }
        // Without a version, cargo would require the newest release instead of the locked one.
        ["add", package, flags @ ..] => {
            let version =
                locked_version(&lock, package).context("the repository does not use this crate")?;
            cargo
                .args(["add", &format!("{package}@{version}")])
                .args(flags)
        }
        other => cargo.args(other),
    };

    // Otherwise, cargo could find the repository's manifest in a parent folder.
    fs::metadata("Cargo.toml").context("this folder has no project")?;
    // Each cargo command removes the packages that the project does not use yet from this file.
    fs::write("Cargo.lock", lock)?;
    Ok(Some(cargo))
}

fn locked_version<'a>(lock: &'a str, package: &str) -> Option<&'a str> {
    let (_, rest) = lock.rsplit_once(&format!("name = \"{package}\"\nversion = \""))?;
    rest.split('"').next()
}

/// Replaces `cargo new`, which would add the project to the repository's workspace.
fn create(name: &str, target: &Path) -> Result<()> {
    let folder = Path::new(name);
    let manifest = format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n\n[workspace]\n");
    fs::create_dir_all(folder.join("src"))?;
    fs::write(folder.join("src/main.rs"), "fn main() {}\n")?;
    fs::write(folder.join("Cargo.toml"), manifest)?;
    Ok(symlink(target, folder.join("target"))?)
}
