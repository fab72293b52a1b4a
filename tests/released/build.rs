//! Copies the examples of the released commits from the git history, and declares them as modules for `programs.rs`.
//!
//! Without the history, the build succeeds and the programs report what is missing, so that all other tests can run.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const RELEASES: &str = include_str!("releases.txt");
const BASE_PORT: &str = "std::env::args().nth(2).unwrap().parse::<u64>().unwrap()";
const LONG_TIMEOUT: &str = ".propose_timeout(test_support::TIMEOUT)";

fn main() -> Result<()> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    println!("cargo::rerun-if-changed=build.rs");
    let code = copy_programs(&out).unwrap_or_else(|error| {
        // This file never exists, so the next build tries again.
        println!("cargo::rerun-if-changed=missing-history");
        let message = format!(
            "the released programs need a clone with the whole history (git fetch --unshallow): {error}"
        );
        format!("fn run(_: &str) -> anyhow::Result<ExitCode> {{ anyhow::bail!(\"{{}}\", {message:?}) }}")
    });
    Ok(fs::write(out.join("programs.rs"), code)?)
}

/// Writes the sources of each release into a subfolder of `out`, and returns the code that declares and runs them.
fn copy_programs(out: &Path) -> Result<String> {
    let (mut modules, mut arms) = (String::new(), String::new());
    let lines = RELEASES.lines().filter(|line| !line.starts_with('#'));
    for commit in lines.filter_map(|line| line.split(' ').next()) {
        fs::create_dir_all(out.join(commit))?;
        let folders = ["examples/src", "raft-actor/examples"];
        let paths = git(&[&["ls-tree", "-r", "--name-only", commit], &folders[..]].concat())?;
        for path in paths.lines() {
            let (folder, file) = path.rsplit_once('/').ok_or("a file has no folder")?;
            let name = file.trim_end_matches(".rs");
            let mut source = git(&["cat-file", "blob", &format!("{commit}:{path}")])?;
            let is_shared = folder == "examples/src";
            if is_shared {
                // The shared code was the crate `examples`, and is now a module.
                source = source.replace("use crate::", "use super::");
            } else {
                if name == "first" {
                    source = adapt_first(&source);
                }
                writeln!(source, "use crate::lib_{commit} as examples;")?;
                source += "pub fn run_main() -> crate::ExitCode { std::process::Termination::report(main()) }\n";
                writeln!(
                    arms,
                    "\"{name}-{commit}\" => Ok({name}_{commit}::run_main()),"
                )?;
            }
            let copy = out.join(commit).join(file);
            fs::write(&copy, source)?;
            if !is_shared || name == "lib" {
                writeln!(modules, "#[path = {copy:?}] mod {name}_{commit};")?;
            }
        }
    }
    Ok(format!(
        "{modules}
        fn run(name: &str) -> anyhow::Result<ExitCode> {{
            match name {{
                {arms}
                _ => anyhow::bail!(\"{{name}} is not the name of a program and a commit, such as kv-fcc1f02\"),
            }}
        }}"
    ))
}

/// Adapts the example `first` to a machine that runs other tests. Its fixed ports may be in use there, and an election
/// may take longer than the default timeout of its only proposal.
fn adapt_first(source: &str) -> String {
    source
        .replace("7000 + n", &format!("{BASE_PORT} + n"))
        .replace(".data_dir(", &format!("{LONG_TIMEOUT}.data_dir("))
}

/// Runs git in the root of the repository, and returns its output.
fn git(arguments: &[&str]) -> Result<String> {
    let mut git = Command::new("git");
    let output = git.args(arguments).current_dir("../..").output();
    let output = output.map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
