//! Tests the README's first program like a new user: an empty project, its dependencies, three processes that deliver.
//!
//! Only the ports are changed, because they may be in use here. The program is built either with the prebuilt archive,
//! as the README describes, or from scratch, in which case cargo compiles RocksDB.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Process, command, free_ports, wait_for};

use crate::programs;
use crate::report::Report;

const LINES_MAX: u64 = 40;
const NODES: u64 = 3;
/// The ports in the program, and what they become here: the second argument is the port before the first one.
const PORTS: [&str; 2] = [
    "7000 + n",
    "std::env::args().nth(2).unwrap().parse::<u64>().unwrap() + n",
];
/// From the start of the processes until all have delivered what each said.
const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) fn run(report: &mut Report, with_archive: bool) -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let root = root.canonicalize().context("the workspace")?;
    let readme = fs::read_to_string(root.join("README.md")).context("read README.md")?;
    let program = block(&readme, "```rust", "fn main").context("the README has no program")?;
    let dependencies = block(&readme, "```toml", "[dependencies]");
    let dependencies = dependencies.context("the README lists no dependencies")?;
    let lines = program.lines().count() as u64;
    report
        .figures
        .at_most("first_lines", lines, "count", LINES_MAX);

    let project = project(with_archive)?;
    if project.exists() && (!report.quick || !with_archive) {
        fs::remove_dir_all(&project).with_context(|| format!("empty {}", project.display()))?;
    }
    write(&project, &root, &program, &dependencies)?;
    let started = Instant::now();
    build(&project, &root, with_archive)?;
    let built = started.elapsed();
    let delivered = deliver(&project.join("target/debug/hello"), &project)?;
    report.say(&format!(
        "{lines} lines, built in {} s{}, delivered by three nodes {} ms later",
        built.as_secs(),
        if report.quick {
            ", possibly from cache"
        } else {
            " from scratch"
        },
        delivered.as_millis()
    ));
    let name = match with_archive {
        true => "first_seconds",
        false => "first_from_nothing_seconds",
    };
    if !report.quick {
        let seconds = (built + delivered).as_secs();
        // Ten minutes are the promise; the rest is RocksDB's own, in C++.
        let bound = if with_archive { 600 } else { 7200 };
        report.figures.at_most(name, seconds, "s", bound);
    }
    report
        .figures
        .exactly("first_nodes_delivered", NODES, "count", NODES);
    if !with_archive {
        fs::remove_dir_all(&project).with_context(|| format!("remove {}", project.display()))?;
    }
    Ok(())
}

/// Where the archive is not to be found by chance, it is not in a folder below the workspace.
fn project(with_archive: bool) -> Result<PathBuf> {
    Ok(match with_archive {
        true => programs::target()?.join("api-first"),
        false => std::env::temp_dir().join(format!("raft-actor-first-{}", std::process::id())),
    })
}

/// The first block of `text` that begins with `fence` and contains `word`.
fn block(text: &str, fence: &str, word: &str) -> Option<String> {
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

/// Writes the project.
fn write(project: &Path, root: &Path, program: &str, dependencies: &str) -> Result<()> {
    let source = project.join("src");
    fs::create_dir_all(&source).with_context(|| format!("create {}", source.display()))?;
    let [fixed, argument] = PORTS;
    ensure!(
        program.contains(fixed),
        "the README's program does not use the ports {fixed}"
    );
    fs::write(source.join("main.rs"), program.replace(fixed, argument)).context("write main.rs")?;
    let library = root.join("raft-actor");
    let path = "path = \"../raft-actor/raft-actor\"";
    ensure!(
        dependencies.contains(path),
        "the README uses an unexpected path to raft-actor"
    );
    let dependencies = dependencies.replace(path, &format!("path = {library:?}"));
    let manifest = format!(
        "[package]\nname = \"hello\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n{dependencies}\n[workspace]\n"
    );
    fs::write(project.join("Cargo.toml"), manifest).context("write Cargo.toml")?;
    // The versions that are tested here.
    fs::copy(root.join("Cargo.lock"), project.join("Cargo.lock")).context("copy Cargo.lock")?;
    Ok(())
}

fn build(project: &Path, root: &Path, with_archive: bool) -> Result<()> {
    let script = match with_archive {
        true => "eval \"$(\"$0/scripts/rocksdb-archive\" --env)\"; exec cargo build",
        false => "unset ROCKSDB_LIB_DIR ROCKSDB_STATIC; exec cargo build",
    };
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", script])
        .arg(root)
        .current_dir(project)
        .env("CARGO_TARGET_DIR", project.join("target"))
        .output()
        .context("cargo build")?;
    let words = String::from_utf8_lossy(&output.stderr);
    let tail: Vec<_> = words.lines().rev().take(30).collect();
    let tail: Vec<_> = tail.into_iter().rev().collect();
    ensure!(
        output.status.success(),
        "the build failed:\n{}",
        tail.join("\n")
    );
    Ok(())
}

/// Runs a program that was built from the README's as three nodes, with new data folders in `folder`, until each node has
/// printed the commands of all three, in the same order.
pub(crate) fn deliver(program: &Path, folder: &Path) -> Result<Duration> {
    let data = folder.join("data");
    if data.exists() {
        fs::remove_dir_all(&data).with_context(|| format!("remove {}", data.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let base = free_ports(NODES as usize)?[0] - 1;
    let started = Instant::now();
    let mut nodes = Vec::new();
    for id in 1..=NODES {
        let mut command = command(program);
        let output = Capture::in_memory()?;
        command
            .args([id.to_string(), base.to_string()])
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(output.stdio()?);
        let name = format!(
            "node {id} of the README's program, at port {}",
            u64::from(base) + id
        );
        let process = Process::start(&name, command, Some(Capture::in_memory()?))?;
        nodes.push((process, output));
    }
    let mut orders = BTreeSet::new();
    for (process, output) in &nodes {
        let order = wait_for(PATIENCE, || {
            let text = output.text();
            let greetings = text.lines().filter(|line| line.contains("hello from"));
            let greetings: Vec<_> = greetings.map(str::to_owned).collect();
            (greetings.len() >= NODES as usize).then_some(greetings)
        });
        let printed = || process.complain(&format!("printed only {:?}", output.text()));
        orders.insert(order.with_context(printed)?);
    }
    ensure!(
        orders.len() == 1,
        "the nodes printed different orders: {orders:?}"
    );
    Ok(started.elapsed())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_first_block_with_the_word_is_found() {
        let text =
            "a\n```sh\nfn main\n```\n```rust,no_run\nuse x;\n```\n```rust\nfn main() {}\n```\n";
        assert_eq!(
            block(text, "```rust", "fn main").as_deref(),
            Some("fn main() {}\n")
        );
        assert_eq!(block(text, "```toml", "x"), None);
    }
}
