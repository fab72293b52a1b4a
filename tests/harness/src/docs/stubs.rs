//! Stubs that replace `make` and `cargo` while the documents' commands run. They use the repository and its existing
//! build.
//!
//! - `make X` is refused unless X is a target. It runs the quick variant in the repository, with the build profile of
//!   the harness. Targets that the tiers of tests/README.md already run are skipped.
//! - `cargo run -p P --bin B` always runs the existing binary B from that profile, because `--release` would rebuild
//!   the workspace. `cargo build` does nothing.
//! - `cargo new` only creates the folder, and `cargo add` does nothing. `make first` tests the real commands.
//! - `cargo install` does nothing, because the built programs are in PATH. `make package` tests the real command.
//! - In a document that writes files, [`project`] handles the other cargo commands.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use super::document::parse_make_target;
use super::project::{self, PROJECT_ENV};
use crate::programs;

/// The environment variable that holds the original PATH, without the `make` and `cargo` stubs. The stubs run the real
/// programs with that PATH.
const ORIGINAL_PATH_ENV: &str = "DOCS_PATH";
/// The environment variable that passes the first port of this run to `make demo`.
const FIRST_PORT_ENV: &str = "DOCS_PORT";

/// The checked-out repository, and the programs that were built from it.
#[derive(Clone, Debug)]
pub(crate) struct Repository {
    pub(crate) root: PathBuf,
    /// The folder with this executable and the other built programs.
    pub(crate) programs_dir: PathBuf,
    makefile_text: String,
}

impl Repository {
    pub(crate) fn locate() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .context("the workspace")?
            .to_path_buf();
        let makefile_text = fs::read_to_string(root.join("Makefile")).context("the Makefile")?;
        Ok(Self {
            root,
            programs_dir: test_support::programs_dir(),
            makefile_text,
        })
    }

    /// Cargo's target folder.
    pub(crate) fn cargo_target_dir(&self) -> &Path {
        self.programs_dir.parent().unwrap_or(&self.programs_dir)
    }

    /// The targets of the Makefile.
    pub(crate) fn make_targets(&self) -> BTreeSet<&str> {
        self.makefile_text
            .lines()
            .filter_map(|line| line.strip_prefix(".PHONY: "))
            .flat_map(str::split_whitespace)
            .collect()
    }

    /// Returns the make targets that other checks cover: the tiers and their targets. `archive-toml` compiles RocksDB,
    /// so it has its own test in the last tier.
    pub(crate) fn tested_make_targets(&self) -> BTreeSet<&str> {
        self.makefile_text
            .lines()
            .filter_map(|line| line.split_once(" := "))
            .filter(|(variable, _)| ["CI_CHECKS", "VERIFY", "RELEASE_ONLY"].contains(variable))
            .flat_map(|(_, targets)| targets.split_whitespace())
            .chain(["lint", "test", "ci-checks", "verify", "verify-release"])
            .chain(["archive-toml"])
            .collect()
    }

    /// Whether one of the two crates with doctests includes the document, so that `cargo test` compiles its Rust code.
    pub(crate) fn is_doctested(&self, document: &str) -> bool {
        let included = format!("../{document}\")]");
        ["tests/harness", "raft-actor"].iter().any(|package| {
            let library = self.root.join(package).join("src/lib.rs");
            fs::read_to_string(library).is_ok_and(|text| text.contains(&included))
        })
    }

    fn cargo_profile(&self) -> &str {
        match self.programs_dir.file_name().and_then(|name| name.to_str()) {
            Some("debug") | None => "dev",
            Some(name) => name,
        }
    }

    /// Builds the shell command for a document. The `make` and `cargo` stubs come first in PATH. The built programs
    /// come last, because one of them is called `tail`. Variables that configure nodes or make are removed from the
    /// environment.
    pub(crate) fn shell_command(&self, stand_ins: &Path, first_port: u16) -> Result<Command> {
        let path = env::var("PATH").context("PATH")?;
        // Reset SIGINT and SIGQUIT with `env`. A background job may inherit them as ignored, and bash cannot undo that.
        let mut command = Command::new("env");
        command.args(["--default-signal=INT,QUIT", "bash"]);
        command.args(["--norc", "--noprofile"]);
        for (name, _) in env::vars_os() {
            let name = name.to_string_lossy();
            let ours = name.starts_with("RAFT_") && name != "RAFT_ACTOR_CACHE";
            let makes = name.starts_with("MAKE") || name == "MFLAGS";
            if ours || makes || ["PORT", "ID", "NAME", "QUICK", "PROFILE"].contains(&&*name) {
                command.env_remove(&*name);
            }
        }
        let programs = self.programs_dir.display();
        command
            .env("PATH", format!("{}:{path}:{programs}", stand_ins.display()))
            .env(ORIGINAL_PATH_ENV, path)
            .env(FIRST_PORT_ENV, first_port.to_string())
            .env("CARGO_TARGET_DIR", self.cargo_target_dir());
        Ok(command)
    }

    /// Writes the stub scripts that replace `make` and `cargo` into `folder`.
    pub(crate) fn write_stubs(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        for name in ["make", "cargo"] {
            let file = folder.join(name);
            let this = programs::harness_path();
            let script = format!(
                "#!/bin/sh\nexec '{}' stand-in {name} \"$@\"\n",
                this.display()
            );
            fs::write(&file, script)?;
            fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Acts as the stub for `make` or `cargo`: replaces this process with the real command. Returns only on an error,
    /// or if there is nothing to run.
    pub(crate) fn run_stub(&self, name: &str, arguments: &[String]) -> Result<()> {
        let command = match name {
            "make" => self.translate_make_command(arguments)?,
            "cargo" => self.translate_cargo_command(arguments)?,
            _ => bail!("there is no stand-in for {name}"),
        };
        let Some(mut command) = command else {
            return Ok(());
        };
        Err(command.env("PATH", env::var(ORIGINAL_PATH_ENV)?).exec()).context("cannot be run")
    }

    fn translate_make_command(&self, arguments: &[String]) -> Result<Option<Command>> {
        let line = format!("make {}", arguments.join(" "));
        let target = parse_make_target(&line).with_context(|| format!("{line}: no target"))?;
        ensure!(
            self.make_targets().contains(target),
            "{target} is not a make target"
        );
        if self.tested_make_targets().contains(target) {
            eprintln!("docs: another check runs make {target}");
            return Ok(None);
        }

        // Drop `-C FOLDER`, because the repository is not at the path that the document assumes.
        let folder = arguments.iter().position(|word| word == "-C");
        let arguments = match folder {
            Some(place) => [
                &arguments[..place],
                arguments.get(place + 2..).unwrap_or(&[]),
            ]
            .concat(),
            None => arguments.to_vec(),
        };

        let mut command = Command::new("make");
        command
            .arg("-C")
            .arg(&self.root)
            .args(arguments)
            .args(["QUICK=1", &format!("PROFILE={}", self.cargo_profile())])
            .arg(format!("PORT={}", env::var(FIRST_PORT_ENV)?));
        Ok(Some(command))
    }

    fn translate_cargo_command(&self, arguments: &[String]) -> Result<Option<Command>> {
        match arguments {
            [install, ..] if install == "install" => return Ok(None),
            _ if env::var_os(PROJECT_ENV).is_some() => {
                return project::translate_cargo_command(self, arguments);
            }
            [new, name] if new == "new" => return Ok(fs::create_dir(name).map(|()| None)?),
            [add, ..] if add == "add" => return Ok(None),
            _ => {}
        }

        let own = arguments.iter().position(|word| word == "--");
        let (own, handed_on) = match own {
            Some(place) => (&arguments[..place], &arguments[place + 1..]),
            None => (arguments, &[][..]),
        };
        let value_of = |option: &str| {
            let place = own.iter().position(|word| word == option)?;
            own.get(place + 1)
        };

        let package = value_of("-p").context("missing -p PACKAGE")?;
        ensure!(
            self.root.join(package).join("Cargo.toml").is_file(),
            "{package} is not a workspace package"
        );

        match own.first().map(String::as_str) {
            Some("build") => Ok(None),
            Some("run") => {
                let program = self.programs_dir.join(value_of("--bin").unwrap_or(package));
                ensure!(program.is_file(), "{} is not built", program.display());
                let mut command = Command::new(program);
                command.args(handed_on);
                Ok(Some(command))
            }
            _ => bail!("cargo {}: use build or run", arguments.join(" ")),
        }
    }
}
