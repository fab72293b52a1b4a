//! Builds the README's program with its commands, in a new folder outside the checkout and without a C++ compiler or
//! libclang. Its nodes then commit commands, are killed, and must restart with all their data.
//!
//! The test changes the ports, which may be in use on this machine, and pins the dependencies to `Cargo.lock`.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use processes::{Node, command};
use test_support::free_ports;

use crate::report::{Report, create_empty_folder};

/// The limit for the CPU time of the whole build, in multiples of the time for actix, which every such program needs.
/// Unlike a limit in seconds, it holds on a slow processor too.
const MAX_BUILD_CPU_OVER_ACTIX: f64 = 5.0;
const NODE_COUNT: usize = 3;
/// The first port of the README's program, and its replacement, which is taken from the second argument.
const PORT: [&str; 2] = [
    "7000",
    "std::env::args().nth(2).unwrap().parse::<u16>().unwrap()",
];
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);

pub(crate) fn test_readme_example(report: &mut Report) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .context("the workspace")?;
    let readme = fs::read_to_string(root.join("README.md")).context("read README.md")?;
    let block = |fence, word| {
        find_code_block(&readme, fence, word).with_context(|| format!("the README lacks {word}"))
    };
    let create = block("```sh", "cargo new")?;
    let program = block("```rust", "7000 + n")?.replace(PORT[0], PORT[1]);

    let folder = env::temp_dir().join(format!("raft-actor-first-{}", std::process::id()));
    let tools = folder.join("bin");
    let project = folder.join("hello");
    create_empty_folder(&folder)?;
    link_tools_without_cpp(&tools)?;
    let typed = |script: &str, folder: &Path| {
        let mut shell = isolated_command("bash", &tools);
        shell.args(["-ec", script]).current_dir(folder);
        let ended = processes::run(script, shell, BUILD_TIMEOUT)?;
        ensure!(ended.status.success(), "{script}:\n{}", ended.stderr);
        Ok(ended.stderr)
    };
    // Instead of cloning, create a repository with one commit of the checkout's files, because the checkout may be
    // shallow or have uncommitted changes.
    let clone = format!(
        "git init --quiet raft-actor; cd raft-actor; git --work-tree={root:?} add --all
         git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false commit --quiet --message test"
    );
    typed(&clone, &folder)?;
    typed(&create, &folder)?;
    fs::write(project.join("src/main.rs"), program)?;
    fs::copy(root.join("Cargo.lock"), project.join("Cargo.lock"))?;

    // The second build reuses actix and its dependencies, so the two together take as long as a single one.
    let timed = |script| typed(&format!("TIMEFORMAT='%U %S'; time {script}"), &project);
    let actix_output = timed("cargo build --package actix")?;
    let rest_output = timed("cargo build")?;
    report_builds(&actix_output, &rest_output, report)?;

    let mut cargo_run = isolated_command("cargo", &tools);
    cargo_run.args(["run", "--"]);
    greet_and_restart(&project, &cargo_run)?;
    report.print_progress("three nodes committed, were killed, and restarted with everything");
    fs::remove_dir_all(&folder).with_context(|| format!("remove {}", folder.display()))
}

/// Checks what the timed builds of actix and of the rest of the program have printed, and reports their CPU times.
fn report_builds(actix_output: &str, rest_output: &str, report: &mut Report) -> Result<()> {
    // Build scripts can find libclang even if it is not in PATH, so check that none of them needs it.
    for output in [actix_output, rest_output] {
        ensure!(!output.contains("clang-sys"), "the build needs libclang");
    }
    ensure!(
        !rest_output.contains("Compiling actix v"),
        "the build has compiled actix twice:\n{rest_output}"
    );

    let actix_seconds = parse_cpu_seconds(actix_output)?;
    let total_seconds = actix_seconds + parse_cpu_seconds(rest_output)?;
    let ratio = (total_seconds / actix_seconds * 10.0).round() / 10.0;

    let metrics = &mut report.metrics;
    metrics.add_without_limit("first_build_cpu", total_seconds.round(), "s");
    metrics.add_at_most(
        "first_build_cpu_over_actix",
        ratio,
        "ratio",
        MAX_BUILD_CPU_OVER_ACTIX,
    );
    Ok(())
}

/// Adds up the user time and the system time in the last line of `output`. The locale can select a decimal comma.
fn parse_cpu_seconds(output: &str) -> Result<f64> {
    let line = output.lines().last().unwrap_or_default().replace(',', ".");
    let seconds: Result<f64, _> = line.split(' ').map(str::parse::<f64>).sum();
    seconds.with_context(|| format!("`time` has printed {line:?}"))
}

/// Fills `tools` with links to all programs in PATH, except for C++ compilers and LLVM.
fn link_tools_without_cpp(tools: &Path) -> Result<()> {
    fs::create_dir(tools)?;
    let path = env::var_os("PATH").context("PATH is not set")?;
    let folders = env::split_paths(&path).filter_map(|folder| fs::read_dir(folder).ok());
    for program in folders.flatten().flatten() {
        let name = program.file_name().to_string_lossy().into_owned();
        let is_cpp = ["++", "clang", "llvm"]
            .iter()
            .any(|word| name.contains(word));
        let link = tools.join(name);
        if !is_cpp && !link.is_symlink() {
            symlink(program.path(), link)?;
        }
    }
    Ok(())
}

/// Builds a command with only `tools` in PATH, and without the variables that let it reuse other builds' output.
fn isolated_command(program: &str, tools: &Path) -> Command {
    let mut command = command(program);
    let removed = [
        "CARGO_TARGET",
        "CARGO_BUILD",
        "RUSTC_WRAPPER",
        "ROCKSDB",
        "CXX",
        "MAKE",
    ];
    for (name, _) in env::vars_os() {
        if removed
            .iter()
            .any(|start| name.to_string_lossy().starts_with(start))
        {
            command.env_remove(name);
        }
    }
    command.env("PATH", tools);
    command
}

/// Returns the first code block in `text` that begins with `fence` and contains `word`.
fn find_code_block(text: &str, fence: &str, word: &str) -> Option<String> {
    let mut rest = text;
    while let Some(at) = rest.find(fence) {
        let begin = at + rest[at..].find('\n')? + 1;
        let end = begin + rest[begin..].find("```")?;
        if rest[begin..end].contains(word) {
            return Some(rest[begin..end].to_owned());
        }
        rest = &rest[end + 3..];
    }
    None
}

/// Tests a build of `raft-actor/examples/first.rs`, with new data folders in `folder`.
pub(crate) fn test_example(program: &Path, folder: &Path) -> Result<()> {
    create_empty_folder(folder)?;
    greet_and_restart(folder, &command(program))
}

/// Checks that all nodes print their greetings in the same order, also after all nodes were killed.
fn greet_and_restart(folder: &Path, program: &Command) -> Result<()> {
    let base = free_ports(NODE_COUNT)?[0] - 1;
    let mut before = Vec::new();
    for round in 1..=2 {
        let start = |id| start_node(folder, program, id, base);
        let nodes = (1..=NODE_COUNT).map(start).collect::<Result<Vec<_>>>()?;
        for node in &nodes {
            let order = node.wait_for_lines("hello from", round * NODE_COUNT)?;
            ensure!(order.starts_with(&before), "{order:?}, not {before:?}");
            before = order;
        }
    }
    Ok(())
}

fn start_node(folder: &Path, program: &Command, id: usize, base: u16) -> Result<Node> {
    let mut node = Node::from_command(program, folder, &format!("node{id}"))?;
    node.args([id.to_string(), base.to_string()]).start()?;
    Ok(node)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_cpu_time_is_the_sum_of_user_and_system_time() {
        assert_eq!(parse_cpu_seconds("Finished\n40.5 1.25\n").unwrap(), 41.75);
        assert_eq!(parse_cpu_seconds("40,5 1,25").unwrap(), 41.75);
        assert!(parse_cpu_seconds("Finished").is_err());
    }

    #[test]
    fn the_first_code_block_containing_a_word_is_found() {
        let text =
            "a\n```sh\nfn main\n```\n```rust,no_run\nuse x;\n```\n```rust\nfn main() {}\n```\n";
        assert_eq!(
            find_code_block(text, "```rust", "fn main").as_deref(),
            Some("fn main() {}\n")
        );
        assert_eq!(find_code_block(text, "```toml", "x"), None);
    }
}
