//! Locates the built programs: cargo puts all of them into one folder.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use test_support::programs_dir;

/// The path of the harness, whose subcommands also run the replicas and the processes of the crash tests.
#[must_use]
pub fn harness_path() -> PathBuf {
    programs_dir().join("harness")
}

/// Cargo's target folder.
#[must_use]
pub fn cargo_target_dir() -> PathBuf {
    let folder = programs_dir();
    folder.parent().unwrap_or(&folder).to_path_buf()
}

/// The path of demo-chat: the value of `DEMO_CHAT`, or else the program next to the harness.
pub fn demo_chat_path() -> Result<PathBuf> {
    let program = match env::var_os("DEMO_CHAT") {
        Some(path) => PathBuf::from(path),
        None => programs_dir().join("demo-chat"),
    };
    ensure!(
        program.is_file(),
        "{} does not exist. Build it first (make programs), or set DEMO_CHAT to its path",
        program.display(),
    );
    Ok(program)
}

/// The path of demo-chat for integration tests. Unless `DEMO_CHAT` is set, the first call builds it, so that no test
/// runs an outdated binary.
pub fn built_demo_chat() -> Result<PathBuf> {
    static BUILD_RESULT: OnceLock<Result<(), String>> = OnceLock::new();
    if env::var_os("DEMO_CHAT").is_none() {
        let built =
            BUILD_RESULT.get_or_init(|| build_workspace().map_err(|error| format!("{error:#}")));
        built.clone().map_err(anyhow::Error::msg)?;
    }
    demo_chat_path()
}

fn build_workspace() -> Result<()> {
    let folder = programs_dir();
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(other) => other,
    };
    let selection = if cfg!(feature = "rocksdb") {
        "--workspace"
    } else {
        "--workspace --exclude released --exclude bench --exclude parts --no-default-features"
    };

    // Build the whole workspace, like `make programs`. A subset would get other features and recompile dependencies.
    let output = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--bins", "--profile", profile])
        .args(selection.split(' '))
        .arg("--target-dir")
        .arg(cargo_target_dir())
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .context("cargo build --workspace --bins")?;
    ensure!(
        output.status.success(),
        "the programs do not build:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Copies the shared libraries of `program` that are not part of the system, such as a prebuilt RocksDB, into `folder`.
/// Returns the names of the copies. With them in `LD_PRELOAD`, the program needs no access to the originals.
pub fn copy_private_libraries(program: &Path, folder: &Path) -> Result<Vec<String>> {
    let output = Command::new("ldd")
        .arg(program)
        .output()
        .context("run ldd")?;
    let mut names = Vec::new();
    // A library is listed as `NAME => PATH (ADDRESS)` or `PATH (ADDRESS)`.
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let Some((library, _)) = line.trim().rsplit_once(" (") else {
            continue;
        };
        let path = library.split_once(" => ").map_or(library, |(_, path)| path);
        if path.starts_with("/lib") || path.starts_with("/usr/lib") {
            continue;
        }
        if let Some((_, name)) = path.rsplit_once('/') {
            fs::copy(path, folder.join(name)).with_context(|| format!("copy {path}"))?;
            names.push(name.to_owned());
        }
    }
    Ok(names)
}
