//! Runs the commands in the Markdown documents, and reports where the results differ from what the documents say.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::document::{Document, DocumentStep, Reference, TerminalAction};
use super::links::is_valid_link;
use super::ports::PortMap;
use super::project::{self, PROJECT_ENV};
use super::stubs::Repository;
use super::terminal::{OUTPUT_TIMEOUT, Terminal};
use crate::report::Report;

/// The number of lines from the end of a terminal's output that are shown after a failure.
const FAILURE_OUTPUT_LINES: usize = 12;
/// The timeout for the commands of one code block.
const CODE_BLOCK_TIMEOUT: Duration = Duration::from_secs(180);
/// The timeout for commands that may compile code: make targets that a document mentions, and cargo in a project.
const MAKE_TIMEOUT: Duration = Duration::from_secs(1800);
/// If all documents together have fewer commands than this, the parser is probably broken.
const MIN_COMMANDS: u64 = 12;

/// Make targets that need more than `QUICK=1` for a short run. Each entry has the target, the arguments that shorten
/// its run, and the output to wait for if the target never exits.
const QUICK_MAKE_ARGUMENTS: [(&str, &str, Option<&str>); 3] = [
    ("chat", "ID=1", Some("listening at")),
    ("explore", "", Some("http://")),
    (
        "script",
        "FILE=raft-core/tests/scripts/election_vote_only_after_it_is_durable.txt",
        None,
    ),
];

/// Benchmark targets. They must run and print results, but may miss their performance limits on this machine.
const BENCHMARK_TARGETS: [&str; 2] = ["bench", "peers"];

/// Runs the commands of the documents listed in `only`, or of all documents if `only` is empty. Records each
/// discrepancy as a fault.
pub(crate) fn run(report: &mut Report, repository: &Repository, only: &[String]) -> Result<()> {
    let folder = report.dir();
    let stand_ins = folder.join("stand-ins");
    repository.write_stubs(&stand_ins)?;
    let ports = PortMap::with_free_ports()?;
    let shells = |name: &str| {
        let folder = folder.join(name.replace('/', "-"));
        fs::create_dir_all(folder.join("work"))?;
        anyhow::Ok(DocumentShells {
            repository,
            ports,
            stub_dir: &stand_ins,
            folder,
            has_project: false,
            open_terminals: BTreeMap::new(),
        })
    };

    let mut done = 0;
    let mut targets = BTreeSet::new();
    for name in list_documents(&repository.root, only)? {
        let started = Instant::now();
        let text = fs::read_to_string(repository.root.join(&name))
            .with_context(|| format!("cannot read {name}"))?;
        let document = match parse(&repository.root, &text) {
            Ok(document) => document,
            Err(error) => {
                report.record_fault(&format!("{name}: {error:#}"));
                continue;
            }
        };
        check_references(report, repository, &name, &document, &mut targets);
        if document.steps.is_empty() {
            continue;
        }

        let mut shells = shells(&name)?;
        shells.has_project = document.has_project();
        let before = done;
        let ended = document
            .steps
            .iter()
            .try_for_each(|step| {
                done += count_commands(&step.action);
                shells
                    .run_step(step)
                    .map_err(|error| (step.line_number, error))
            })
            .and_then(|()| {
                shells
                    .finish()
                    .map_err(|error| (text.lines().count(), error))
            });
        match ended {
            Ok(()) => report.print_progress(&format!(
                "{name}: {} commands, {} s",
                done - before,
                started.elapsed().as_secs()
            )),
            Err((line, error)) => {
                report.record_fault(&format!("{name}:{line}: {error:#}"));
                shells.print_last_lines();
            }
        }
    }

    if only.is_empty() && !report.is_quick {
        let mut shells = shells("make")?;
        for target in targets.difference(&repository.tested_make_targets()) {
            done += 1;
            let ended = shells.run_make_target(target);
            if let Err(error) = ended {
                report.record_fault(&format!("make {target}: {error:#}"));
                shells.print_last_lines();
                shells.open_terminals.clear();
            }
        }
    }

    let floor = if only.is_empty() { MIN_COMMANDS } else { 0 };
    report
        .metrics
        .add_at_least("commands", done, "count", floor);
    Ok(())
}

fn parse(root: &Path, text: &str) -> Result<Document> {
    let mut document = Document::parse(text)?;
    if document.uses_practice_cluster {
        // The first block of that page defines the shell functions.
        let mut practice = Document::parse(&fs::read_to_string(root.join("docs/practice.md"))?)?;
        document.steps.splice(..0, practice.steps.drain(..1));

        let mut stop = Document::parse("<!-- run: stop_cluster -->")?.steps;
        for step in &mut stop {
            step.line_number = text.lines().count();
        }
        document.steps.append(&mut stop);
    }
    Ok(document)
}

/// Lists the documents to check, with the README first.
fn list_documents(root: &Path, only: &[String]) -> Result<Vec<String>> {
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
        if root.join(&name).join("Cargo.toml").is_file() || name == "deploy" {
            let documents = in_folder(&name)?.into_iter().filter(is_document);
            names.extend(documents.map(|document| format!("{name}/{document}")));
        } else if is_document(&name) && name != "README.md" {
            names.push(name);
        }
    }
    Ok(names)
}

/// Records a fault for each missing make target, missing file or uncompiled Rust block. Adds the make targets that
/// the document mentions to `targets`.
fn check_references<'a>(
    report: &mut Report,
    repository: &'a Repository,
    name: &str,
    document: &Document,
    targets: &mut BTreeSet<&'a str>,
) {
    let path = repository.root.join(name);
    for mention in &document.references {
        let wrong = match &mention.target {
            Reference::MakeTarget(target) => match repository.make_targets().get(target.as_str()) {
                Some(target) => {
                    targets.insert(target);
                    continue;
                }
                None => format!("{target} is not a make target"),
            },
            Reference::RustBlock if repository.is_doctested(name) => continue,
            Reference::RustBlock => "no doctest includes this document".to_owned(),
            Reference::FileLink(file) if is_valid_link(&path, file) => continue,
            Reference::FileLink(file) => format!("{file} does not exist"),
        };
        report.record_fault(&format!("{name}:{}: {wrong}", mention.line_number));
    }
}

/// Counts the commands of a step. Empty lines, comments and continuation lines do not count.
fn count_commands(action: &TerminalAction) -> u64 {
    let lines = match action {
        TerminalAction::RunScript { script, .. } => script,
        TerminalAction::TypeInput { lines, .. } => lines,
        TerminalAction::PressKey(_) | TerminalAction::WriteFile { .. } => return 0,
    };
    let mut keeps_running = false;
    let begins = |line: &&str| {
        let is_rest = keeps_running;
        keeps_running = line.ends_with('\\');
        !is_rest && !line.trim().is_empty() && !line.starts_with(['#', ' '])
    };
    lines.lines().filter(begins).count() as u64
}

/// The shell sessions in which the commands of one document run.
struct DocumentShells<'a> {
    repository: &'a Repository,
    ports: PortMap,
    stub_dir: &'a Path,
    folder: PathBuf,
    has_project: bool,
    open_terminals: BTreeMap<u32, Terminal>,
}

impl DocumentShells<'_> {
    fn run_step(&mut self, step: &DocumentStep) -> Result<()> {
        let ports = self.ports;
        let has_project = self.has_project;
        let all = |texts: &[String]| -> Vec<String> {
            texts.iter().map(|text| ports.replace_ports(text)).collect()
        };

        let terminal = self.terminal(step.terminal_number)?;
        match &step.action {
            TerminalAction::RunScript {
                script,
                repeat_until_text: Some(text),
                expected_output,
                ..
            } => terminal.repeat_until_output(
                &ports.replace_ports(script),
                &ports.replace_ports(text),
                expected_output,
            ),
            TerminalAction::RunScript {
                script,
                expected_texts,
                repeat_until_text: None,
                expected_exit_code: exit,
                keeps_running,
                expected_output,
            } => {
                let within = if *keeps_running {
                    OUTPUT_TIMEOUT
                } else if script.contains("make ") || has_project && script.contains("cargo ") {
                    MAKE_TIMEOUT
                } else {
                    CODE_BLOCK_TIMEOUT
                };
                let script = ports.replace_ports(script);
                let from = terminal.output_end_offset();
                terminal
                    .run_script(&script, &all(expected_texts), *exit, *keeps_running, within)
                    .and_then(|()| terminal.wait_for_lines(from, expected_output))
            }
            TerminalAction::WriteFile { path, below, text } => {
                let file = terminal.current_folder().join(path);
                project::write_file(&file, below.as_deref(), &ports.replace_ports(text))
            }
            TerminalAction::TypeInput {
                lines,
                expected_texts,
                repeat_until_text: until,
            } => {
                let until = until.as_ref().map(|text| ports.replace_ports(text));
                terminal.type_lines(
                    &ports.replace_ports(lines),
                    &all(expected_texts),
                    until.as_deref(),
                )
            }
            TerminalAction::PressKey(key) => terminal.press_key(*key),
        }
        .with_context(|| format!("in terminal {}", step.terminal_number))
    }

    /// Runs a make target that a document mentions outside its code blocks.
    fn run_make_target(&mut self, target: &str) -> Result<()> {
        let short = QUICK_MAKE_ARGUMENTS
            .iter()
            .find(|(name, _, _)| *name == target);
        let (arguments, ready_text) = short.map_or(("", None), |(_, arguments, ready_text)| {
            (arguments, *ready_text)
        });
        let mut script = format!("make {target} {arguments}");
        let mut expect: Vec<_> = ready_text.into_iter().map(str::to_owned).collect();
        if BENCHMARK_TARGETS.contains(&target) {
            script.push_str(" || true");
            expect.push("FIGURE".to_owned());
        }
        script.push('\n');
        self.terminal(1)?
            .run_script(&script, &expect, 0, ready_text.is_some(), MAKE_TIMEOUT)?;
        if ready_text.is_some() {
            self.open_terminals.clear();
        }
        Ok(())
    }

    fn terminal(&mut self, number: u32) -> Result<&mut Terminal> {
        if !self.open_terminals.contains_key(&number) {
            let mut command = self
                .repository
                .shell_command(self.stub_dir, self.ports.first_node_port())?;
            command.envs(self.has_project.then_some((PROJECT_ENV, "1")));
            let control = self.folder.join(format!("terminal{number}"));
            let terminal = Terminal::open(command, &self.folder.join("work"), &control)?;
            self.open_terminals.insert(number, terminal);
        }
        self.open_terminals
            .get_mut(&number)
            .context("the terminal is not open")
    }

    /// Checks the exit codes of the background programs that have exited.
    fn finish(&mut self) -> Result<()> {
        for (number, terminal) in &mut self.open_terminals {
            terminal
                .check_if_exited()
                .with_context(|| format!("in terminal {number}"))?;
        }
        Ok(())
    }

    fn print_last_lines(&self) {
        // Wait briefly, because the shells' last output may still be in the pipe.
        thread::sleep(Duration::from_millis(100));
        for (number, terminal) in &self.open_terminals {
            println!("docs: the last lines of terminal {number}:");
            println!("{}", terminal.last_lines(FAILURE_OUTPUT_LINES));
        }
    }
}
