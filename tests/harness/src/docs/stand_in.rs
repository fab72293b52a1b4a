//! Stand-ins for `make` and `cargo` in the documents' shells. They use the repository and its existing build.
//!
//! - `make X` is refused unless X is a target. It runs the quick variant in the repository, with the build profile of
//!   the harness. Targets that `make test` already runs are skipped.
//! - `cargo run -p P --bin B` always runs the existing binary B from that profile, because `--release` would rebuild
//!   the workspace. `cargo build` does nothing.
//! - `cargo new` only creates the folder, and `cargo add` does nothing. `make api PART=first` tests the real commands.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use super::document::target_of;
use crate::programs;

/// The environment variable that passes the original PATH, without the stand-ins, to the real programs.
const PATH_VARIABLE: &str = "DOCS_PATH";
/// The environment variable that passes the first port of this run to `make demo`.
const PORT_VARIABLE: &str = "DOCS_PORT";

/// The checkout and its built programs.
#[derive(Clone, Debug)]
pub(crate) struct Repository {
    pub(crate) root: PathBuf,
    /// The folder with this executable and the other built programs.
    pub(crate) programs: PathBuf,
    makefile: String,
}

impl Repository {
    pub(crate) fn locate() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .context("the workspace")?
            .to_path_buf();
        let makefile = fs::read_to_string(root.join("Makefile")).context("the Makefile")?;
        Ok(Self {
            root,
            programs: programs::folder()?,
            makefile,
        })
    }

    /// Cargo's target folder.
    pub(crate) fn target(&self) -> &Path {
        self.programs.parent().unwrap_or(&self.programs)
    }

    /// The targets of the Makefile.
    pub(crate) fn targets(&self) -> BTreeSet<&str> {
        let names = self.makefile.lines().filter_map(|line| {
            let (name, _) = line.split_once(':')?;
            let is_name = |c: char| c.is_ascii_lowercase() || c == '-';
            (!name.is_empty() && name.chars().all(is_name)).then_some(name)
        });
        names.collect()
    }

    /// Returns `test`, `verify`, and all targets that `verify` runs.
    pub(crate) fn tested_targets(&self) -> BTreeSet<&str> {
        let mut lines = self.makefile.lines();
        let tools = lines.find_map(|line| line.strip_prefix("VERIFY := "));
        let tools = tools.into_iter().flat_map(str::split_whitespace);
        tools.chain(["test", "verify"]).collect()
    }

    /// Whether one of the two crates with doctests includes the document, so that `cargo test` compiles its Rust code.
    pub(crate) fn is_doctested(&self, document: &str) -> bool {
        let included = format!("../{document}\")]");
        ["tests/harness", "raft-actor"].iter().any(|package| {
            let library = self.root.join(package).join("src/lib.rs");
            fs::read_to_string(library).is_ok_and(|text| text.contains(&included))
        })
    }

    fn profile(&self) -> &str {
        match self.programs.file_name().and_then(|name| name.to_str()) {
            Some("debug") | None => "dev",
            Some(name) => name,
        }
    }

    /// Builds the shell command for a document. The stand-ins come first in PATH. The built programs come last, because
    /// one of them is called `tail`. Variables that configure nodes or make are removed from the environment.
    pub(crate) fn shell(&self, stand_ins: &Path, first_port: u16) -> Result<Command> {
        let path = env::var("PATH").context("PATH")?;
        // A background job may inherit SIGINT and SIGQUIT as ignored, which bash cannot undo.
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
        let programs = self.programs.display();
        command
            .env("PATH", format!("{}:{path}:{programs}", stand_ins.display()))
            .env(PATH_VARIABLE, path)
            .env(PORT_VARIABLE, first_port.to_string())
            .env("CARGO_TARGET_DIR", self.target());
        Ok(command)
    }

    /// Writes the stand-ins into a folder.
    pub(crate) fn write_stand_ins(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        for name in ["make", "cargo"] {
            let file = folder.join(name);
            let this = programs::harness()?;
            let script = format!(
                "#!/bin/sh\nexec '{}' stand-in {name} \"$@\"\n",
                this.display()
            );
            fs::write(&file, script)?;
            fs::set_permissions(&file, fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Replaces this process with the real command. Returns only on an error, or if there is nothing to run.
    pub(crate) fn stand_in(&self, name: &str, arguments: &[String]) -> Result<()> {
        let command = match name {
            "make" => self.make(arguments)?,
            "cargo" => self.cargo(arguments)?,
            _ => bail!("there is no stand-in for {name}"),
        };
        let Some(mut command) = command else {
            return Ok(());
        };
        Err(command.env("PATH", env::var(PATH_VARIABLE)?).exec()).context("cannot be run")
    }

    fn make(&self, arguments: &[String]) -> Result<Option<Command>> {
        let line = format!("make {}", arguments.join(" "));
        let target = target_of(&line).with_context(|| format!("{line}: no target"))?;
        ensure!(
            self.targets().contains(target),
            "{target} is not a make target"
        );
        if self.tested_targets().contains(target) {
            println!("docs: make {target} is run by make test");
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
            .args(["QUICK=1", &format!("PROFILE={}", self.profile())])
            .arg(format!("PORT={}", env::var(PORT_VARIABLE)?));
        Ok(Some(command))
    }

    fn cargo(&self, arguments: &[String]) -> Result<Option<Command>> {
        match arguments {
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
                let program = self.programs.join(value_of("--bin").unwrap_or(package));
                ensure!(program.is_file(), "{} is not built", program.display());
                let mut command = Command::new(program);
                command.args(handed_on);
                Ok(Some(command))
            }
            _ => bail!("cargo {}: use build or run", arguments.join(" ")),
        }
    }
}
