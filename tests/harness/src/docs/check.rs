//! Checks the documents and reports where they differ from the actual behavior.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::document::{Action, Document, Reference, Step};
use super::ports::Ports;
use super::stand_in::Repository;
use super::terminal::{OUTPUT_TIMEOUT, Terminal};
use crate::report::Report;

/// The number of lines from the end of a terminal's output that are shown after a failure.
const LINES_SHOWN: usize = 12;
/// The timeout for the commands of one code block.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(180);
/// The timeout for a make target that the prose mentions, which may have to compile first.
const MAKE_TIMEOUT: Duration = Duration::from_secs(1800);
/// If all documents together have fewer commands than this, the parser is probably broken.
const MIN_COMMANDS: u64 = 12;

/// Make targets for which `QUICK=1` is not enough. Each entry has the target, the arguments that shorten its run, and
/// the output to wait for if the target never exits.
const QUICK_ARGUMENTS: [(&str, &str, Option<&str>); 5] = [
    ("chat", "ID=1", Some("cannot reach the peer")),
    ("checkers", "HISTORIES=1000", None),
    ("explore", "", Some("http://")),
    (
        "script",
        "FILE=raft-core/tests/scripts/election_vote_only_after_it_is_durable.txt",
        None,
    ),
    ("sequences", "SEQUENCES=2000", None),
];

/// Benchmark targets. They must run and print results, but may miss their performance limits on this machine.
const BENCHMARKS: [&str; 3] = ["bench", "bench-storage", "peers"];

/// Runs the documents in `only`, or all if it is empty, and records each discrepancy as a fault.
pub(crate) fn run(report: &mut Report, repository: &Repository, only: &[String]) -> Result<()> {
    let folder = report.dir();
    let stand_ins = folder.join("stand-ins");
    repository.write_stand_ins(&stand_ins)?;
    let ports = Ports::free()?;
    let shells = |name: &str| {
        let folder = folder.join(name.replace('/', "-"));
        fs::create_dir_all(folder.join("work"))?;
        anyhow::Ok(Shells {
            repository,
            ports,
            stand_ins: &stand_ins,
            folder,
            open: BTreeMap::new(),
        })
    };
    let mut done = 0;
    let mut targets = BTreeSet::new();
    for name in documents(&repository.root, only)? {
        let started = Instant::now();
        let text = fs::read_to_string(repository.root.join(&name))
            .with_context(|| format!("cannot read {name}"))?;
        let document = match Document::parse(&text) {
            Ok(document) => document,
            Err(error) => {
                report.fault(&format!("{name}: {error:#}"));
                continue;
            }
        };
        check_mentions(report, repository, &name, &document, &mut targets);
        if document.steps.is_empty() {
            continue;
        }
        let mut shells = shells(&name)?;
        let before = done;
        let ended = document
            .steps
            .iter()
            .try_for_each(|step| {
                done += commands(&step.action);
                shells.step(step).map_err(|error| (step.line, error))
            })
            .and_then(|()| shells.end().map_err(|error| (text.lines().count(), error)));
        match ended {
            Ok(()) => report.print(&format!(
                "{name}: {} commands, {} s",
                done - before,
                started.elapsed().as_secs()
            )),
            Err((line, error)) => {
                report.fault(&format!("{name}:{line}: {error:#}"));
                shells.print_last_lines();
            }
        }
    }
    if only.is_empty() && !report.quick {
        let mut shells = shells("make")?;
        for target in targets.difference(&repository.tested_targets()) {
            done += 1;
            let ended = shells.make(target);
            if let Err(error) = ended {
                report.fault(&format!("make {target}: {error:#}"));
                shells.print_last_lines();
                shells.open.clear();
            }
        }
    }
    let floor = if only.is_empty() { MIN_COMMANDS } else { 0 };
    report
        .figures
        .add_at_least("commands", done, "count", floor);
    Ok(())
}

/// Lists the documents to check, with the README first.
fn documents(root: &Path, only: &[String]) -> Result<Vec<String>> {
    if !only.is_empty() {
        return Ok(only.to_vec());
    }
    let mut names = vec!["README.md".to_owned()];
    let in_folder = |folder: &str| -> Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(root.join(folder))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            names.push(name);
        }
        names.sort();
        Ok(names)
    };
    let is_document = |name: &String| name.ends_with(".md");
    names.extend(
        in_folder("docs")?
            .iter()
            .filter(|name| is_document(name))
            .map(|name| format!("docs/{name}")),
    );
    for name in in_folder(".")? {
        if root.join(&name).join("Cargo.toml").is_file()
            && root.join(&name).join("README.md").is_file()
        {
            names.push(format!("{name}/README.md"));
        } else if is_document(&name) && name != "README.md" {
            names.push(name);
        }
    }
    Ok(names)
}

/// Records a fault for each missing make target, missing file or uncompiled Rust block. Adds the make targets that
/// the document mentions to `targets`.
fn check_mentions<'a>(
    report: &mut Report,
    repository: &'a Repository,
    name: &str,
    document: &Document,
    targets: &mut BTreeSet<&'a str>,
) {
    let folder = PathBuf::from(name);
    let folder = repository
        .root
        .join(folder.parent().unwrap_or(Path::new("")));
    for mention in &document.mentions {
        let wrong = match &mention.what {
            Reference::Target(target) => match repository.targets().get(target.as_str()) {
                Some(target) => {
                    targets.insert(target);
                    continue;
                }
                None => format!("{target} is not a make target"),
            },
            Reference::Rust if repository.is_doctested(name) => continue,
            Reference::Rust => "no doctest includes this document".to_owned(),
            Reference::File(file) if folder.join(file).exists() => continue,
            Reference::File(file) => format!("{file} does not exist"),
        };
        report.fault(&format!("{name}:{}: {wrong}", mention.line));
    }
}

/// Counts the commands of a step. Empty lines, comments and continuation lines do not count.
fn commands(action: &Action) -> u64 {
    let lines = match action {
        Action::Run { script, .. } => script,
        Action::Type { lines, .. } => lines,
        Action::Press(_) => return 0,
    };
    let mut keeps_running = false;
    let begins = |line: &&str| {
        let is_rest = keeps_running;
        keeps_running = line.ends_with('\\');
        !is_rest && !line.trim().is_empty() && !line.starts_with(['#', ' '])
    };
    lines.lines().filter(begins).count() as u64
}

/// The terminals of a document.
struct Shells<'a> {
    repository: &'a Repository,
    ports: Ports,
    stand_ins: &'a Path,
    folder: PathBuf,
    open: BTreeMap<u32, Terminal>,
}

impl Shells<'_> {
    fn step(&mut self, step: &Step) -> Result<()> {
        let ports = self.ports;
        let all = |texts: &[String]| -> Vec<String> {
            texts.iter().map(|text| ports.mapped(text)).collect()
        };
        let terminal = self.terminal(step.terminal)?;
        match &step.action {
            Action::Run {
                script,
                until: Some(text),
                ..
            } => terminal.run_until(&ports.mapped(script), &ports.mapped(text)),
            Action::Run {
                script,
                expect,
                until: None,
                exit,
                keeps_running,
            } => {
                let within = if *keeps_running {
                    OUTPUT_TIMEOUT
                } else {
                    BLOCK_TIMEOUT
                };
                let script = ports.mapped(script);
                terminal.run(&script, &all(expect), *exit, *keeps_running, within)
            }
            Action::Type {
                lines,
                expect,
                until,
            } => {
                let until = until.as_ref().map(|text| ports.mapped(text));
                terminal.type_lines(&ports.mapped(lines), &all(expect), until.as_deref())
            }
            Action::Press(key) => terminal.press(*key),
        }
        .with_context(|| format!("in terminal {}", step.terminal))
    }

    /// Runs a make target that the prose mentions.
    fn make(&mut self, target: &str) -> Result<()> {
        let short = QUICK_ARGUMENTS.iter().find(|(name, _, _)| *name == target);
        let (arguments, ready_text) = short.map_or(("", None), |(_, arguments, ready_text)| {
            (arguments, *ready_text)
        });
        let mut script = format!("make {target} {arguments}");
        let mut expect: Vec<_> = ready_text.into_iter().map(str::to_owned).collect();
        if BENCHMARKS.contains(&target) {
            script.push_str(" || true");
            expect.push("FIGURE".to_owned());
        }
        script.push('\n');
        self.terminal(1)?
            .run(&script, &expect, 0, ready_text.is_some(), MAKE_TIMEOUT)?;
        if ready_text.is_some() {
            self.open.clear();
        }
        Ok(())
    }

    fn terminal(&mut self, number: u32) -> Result<&mut Terminal> {
        if !self.open.contains_key(&number) {
            let command = self.repository.shell(self.stand_ins, self.ports.first())?;
            let control = self.folder.join(format!("terminal{number}"));
            let terminal = Terminal::open(command, &self.folder.join("work"), &control)?;
            self.open.insert(number, terminal);
        }
        self.open
            .get_mut(&number)
            .context("the terminal is not open")
    }

    /// Checks the exit codes of the background programs that have exited.
    fn end(&mut self) -> Result<()> {
        for (number, terminal) in &mut self.open {
            terminal
                .check_if_exited()
                .with_context(|| format!("in terminal {number}"))?;
        }
        Ok(())
    }

    fn print_last_lines(&self) {
        // The last output may still be in the pipe.
        thread::sleep(Duration::from_millis(100));
        for (number, terminal) in &self.open {
            println!("docs: the last lines of terminal {number}:");
            println!("{}", terminal.last_lines(LINES_SHOWN));
        }
    }
}
