//! Locates the built programs: cargo puts all of them into one folder.

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};

/// The folder that contains the programs of the current build profile.
pub fn programs_dir() -> Result<PathBuf> {
    let this = env::current_exe().context("locate this program")?;
    // Test binaries are in the subfolder `deps`.
    let folder = this.ancestors().skip(1).find(|at| !at.ends_with("deps"));
    Ok(folder.context("this program has no folder")?.to_path_buf())
}

/// The path of the harness, whose subcommands also run the replicas and the processes of the crash tests.
pub fn harness_path() -> Result<PathBuf> {
    Ok(programs_dir()?.join("harness"))
}

/// Cargo's target folder.
pub fn cargo_target_dir() -> Result<PathBuf> {
    let folder = programs_dir()?;
    Ok(folder.parent().unwrap_or(&folder).to_path_buf())
}

/// The path of demo-chat: the value of `DEMO_CHAT`, or else the program next to the harness.
pub fn demo_chat_path() -> Result<PathBuf> {
    let program = match env::var_os("DEMO_CHAT") {
        Some(path) => PathBuf::from(path),
        None => programs_dir()?.join("demo-chat"),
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
    let folder = programs_dir()?;
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(other) => other,
    };
    // Build the whole workspace, like `make programs`. A subset would get other features and recompile dependencies.
    let output = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--workspace", "--bins", "--profile", profile])
        .arg("--target-dir")
        .arg(cargo_target_dir()?)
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
