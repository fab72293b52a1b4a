//! Parses a document into the sequence of commands to run.
//!
//! An `sh` code block is run, and a `text` block after `<!-- typed -->` is typed as input. HTML comments before a block
//! control how it is run:
//!
//! | comment | meaning |
//! |---|---|
//! | `<!-- terminal 2 -->` | use a separate shell; every document starts in terminal 1 |
//! | `<!-- goes on -->` | the last command keeps running; `expect` tells when it is ready |
//! | `<!-- typed -->` | type these lines into the program that is running in the terminal |
//! | `<!-- expect: TEXT -->` | the terminal must show this text within a minute |
//! | `<!-- until: TEXT -->` | run or type the block repeatedly until the terminal shows this text |
//! | `<!-- exit: 3 -->` | the block must exit with this code instead of 0 |
//! | `<!-- output -->` | the previous `sh` block must print this block: see [`output`](super::output) |
//! | `<!-- file: PATH -->` | write the block to this file: see [`project`](super::project) |
//! | `<!-- below: TEXT -->` | with `file`: insert the block after the line that contains this text |
//!
//! These comments need no code block. They do what a reader would do without a command from the document:
//!
//! | comment | meaning |
//! |---|---|
//! | `<!-- ctrl-c in terminal 2 -->`, `<!-- ctrl-\ in terminal 2 -->` | press this key |
//! | `<!-- run: COMMAND -->` | run this like an `sh` block |
//! | `<!-- practice cluster -->`, `<!-- practice cluster: FLAGS -->` | start the cluster of `docs/practice.md`, and stop it at the end of the document |
//!
//! Code blocks and comments can be indented, as in a numbered list.
//!
//! Invariant: nothing is skipped silently. An unknown comment, a comment with no block after it, and a block without a
//! language are errors, each reported with its line number.

use anyhow::{Context as _, Result, bail, ensure};

/// An action that a document specifies in a code block or an HTML comment, with its line and its terminal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DocumentStep {
    /// The line on which the code block or HTML comment begins, counted from 1.
    pub(crate) line_number: usize,
    pub(crate) terminal_number: u32,
    pub(crate) action: TerminalAction,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TerminalAction {
    /// Runs a script in the shell.
    RunScript {
        script: String,
        expected_texts: Vec<String>,
        /// The commands are repeated until this text appears.
        repeat_until_text: Option<String>,
        expected_exit_code: i32,
        /// Whether the last command keeps running after all expected texts have appeared.
        keeps_running: bool,
        /// The output that the document shows for the script. It is empty if the document shows no output.
        expected_output: String,
    },
    /// Writes a file in the shell's current folder, or inserts lines into that file.
    WriteFile {
        path: String,
        below: Option<String>,
        text: String,
    },
    /// Types lines into the program that is running in the terminal.
    TypeInput {
        lines: String,
        expected_texts: Vec<String>,
        repeat_until_text: Option<String>,
    },
    /// Presses a key that stops the running program: ctrl-c, or ctrl-\, which skips the clean shutdown.
    PressKey(InterruptKey),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InterruptKey {
    CtrlC,
    CtrlBackslash,
}

/// A make target, file or Rust block that a document refers to, and that must be valid in the repository.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mention {
    pub(crate) line_number: usize,
    pub(crate) target: Reference,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    /// A make target that appears in inline code as `make TARGET`.
    MakeTarget(String),
    /// A Markdown link to a file or a heading, as the document spells it.
    FileLink(String),
    /// A Rust code block, which a doctest must compile.
    RustBlock,
}

/// A parsed Markdown document: the steps to run, and its references to the repository.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Document {
    pub(crate) steps: Vec<DocumentStep>,
    pub(crate) references: Vec<Mention>,
    pub(crate) uses_practice_cluster: bool,
}

/// The directives that control how a code block is run. They are written as HTML comments before the block.
#[derive(Default)]
struct BlockDirectives {
    /// The line number of the first directive, or `None` if there is no directive.
    first_line_number: Option<usize>,
    terminal_number: Option<u32>,
    expected_texts: Vec<String>,
    repeat_until_text: Option<String>,
    expected_exit_code: Option<i32>,
    keeps_running: bool,
    is_typed_input: bool,
    is_output: bool,
    file: Option<String>,
    below: Option<String>,
}

/// The languages of code blocks that are not run here. Rust is compiled by doctests.
const SKIPPED_LANGUAGES: [&str; 3] = ["text", "toml", "rust"];

impl Document {
    /// Parses Markdown. An error includes the line number.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut document = Self::default();
        let mut markers = BlockDirectives::default();
        let mut lines = (1..).zip(text.lines());
        while let Some((line, text)) = lines.next() {
            let (indent, text) = text.split_at(text.len() - text.trim_start().len());
            if let Some(language) = text.strip_prefix("```") {
                let body = read_block(&mut lines, indent)
                    .with_context(|| format!("line {line}: unclosed code block"))?;

                if markers.is_output {
                    document.set_expected_output(line, body)?;
                    markers = BlockDirectives::default();
                    continue;
                }
                if language.starts_with("rust") && markers.file.is_none() {
                    let target = Reference::RustBlock;
                    document.references.push(Mention {
                        line_number: line,
                        target,
                    });
                }

                document.add_block(line, std::mem::take(&mut markers), language, body)?;
            } else if let Some(comment) = text.strip_prefix("<!--") {
                let comment = comment.strip_suffix("-->").with_context(|| {
                    format!("line {line}: the comment does not end on this line")
                })?;
                if let Some((terminal_number, key)) = parse_key_press(comment.trim()) {
                    let action = TerminalAction::PressKey(key);
                    document.steps.push(DocumentStep {
                        line_number: line,
                        terminal_number,
                        action,
                    });
                } else if let Some(command) = comment.trim().strip_prefix("run: ") {
                    let directives = std::mem::take(&mut markers);
                    document.add_block(line, directives, "sh", format!("{command}\n"))?;
                } else if let Some(flags) = parse_practice_cluster(comment.trim()) {
                    document.uses_practice_cluster = true;
                    let directives = std::mem::take(&mut markers);
                    document.add_block(
                        line,
                        directives,
                        "sh",
                        format!("start_cluster {flags}\n"),
                    )?;
                } else {
                    markers
                        .add_directive(line, comment.trim())
                        .with_context(|| format!("line {line}"))?;
                }
            } else {
                document.references.extend(find_references(line, text));
                if !text.trim().is_empty() {
                    markers.ensure_empty()?;
                }
            }
        }

        markers.ensure_empty()?;
        Ok(document)
    }

    fn add_block(
        &mut self,
        line: usize,
        directives: BlockDirectives,
        language: &str,
        body: String,
    ) -> Result<()> {
        let action = directives
            .into_action(language, body)
            .with_context(|| format!("line {line}"))?;

        if let Some((terminal_number, action)) = action {
            self.steps.push(DocumentStep {
                line_number: line,
                terminal_number,
                action,
            });
        }
        Ok(())
    }

    /// Whether the document writes files, which its commands then compile.
    pub(crate) fn has_project(&self) -> bool {
        let mut actions = self.steps.iter().map(|step| &step.action);
        actions.any(|action| matches!(action, TerminalAction::WriteFile { .. }))
    }

    fn set_expected_output(&mut self, line: usize, text: String) -> Result<()> {
        match self.steps.last_mut().map(|step| &mut step.action) {
            Some(TerminalAction::RunScript {
                expected_output, ..
            }) if expected_output.is_empty() => *expected_output = text,
            _ => bail!("line {line}: `output` must follow an `sh` code block"),
        }
        Ok(())
    }
}

impl BlockDirectives {
    fn add_directive(&mut self, line: usize, comment: &str) -> Result<()> {
        self.first_line_number.get_or_insert(line);
        let (word, rest) = comment.split_once([':', ' ']).unwrap_or((comment, ""));
        let rest = rest.trim();
        match word {
            "terminal" => self.terminal_number = Some(rest.parse().context("invalid terminal")?),
            "expect" if !rest.is_empty() => self.expected_texts.push(rest.to_owned()),
            "until" if !rest.is_empty() => self.repeat_until_text = Some(rest.to_owned()),
            "exit" => self.expected_exit_code = Some(rest.parse().context("invalid exit code")?),
            "goes" if rest == "on" => self.keeps_running = true,
            "typed" if rest.is_empty() => self.is_typed_input = true,
            "output" if rest.is_empty() => self.is_output = true,
            "file" if !rest.is_empty() => self.file = Some(rest.to_owned()),
            "below" if self.file.is_some() => self.below = Some(rest.to_owned()),
            _ => bail!("unknown marker: <!-- {comment} -->"),
        }
        Ok(())
    }

    /// Fails if any directive has been collected. The parser calls this where no code block follows.
    fn ensure_empty(&self) -> Result<()> {
        match self.first_line_number {
            None => Ok(()),
            Some(line) => bail!("line {line}: no code block follows this comment"),
        }
    }

    fn into_action(self, language: &str, body: String) -> Result<Option<(u32, TerminalAction)>> {
        let Self {
            terminal_number,
            expected_texts: expect,
            repeat_until_text: until,
            expected_exit_code: exit,
            keeps_running,
            is_typed_input: typed,
            first_line_number: line,
            is_output: _,
            file,
            below,
        } = self;

        let terminal_number = terminal_number.unwrap_or(1);
        if let Some(path) = file {
            let text = body;
            let action = TerminalAction::WriteFile { path, below, text };
            return Ok(Some((terminal_number, action)));
        }

        let word = language.split(',').next().unwrap_or_default();
        if word == "sh" {
            ensure!(!typed, "`typed` needs a `text` code block");
            ensure!(
                !keeps_running || !expect.is_empty(),
                "a block marked `goes on` needs an `expect` marker"
            );
            ensure!(
                until.is_none() || (expect.is_empty() && exit.is_none() && !keeps_running),
                "`until` cannot be combined with `expect`, `exit` or `goes on`"
            );
            return Ok(Some((
                terminal_number,
                TerminalAction::RunScript {
                    script: body,
                    expected_texts: expect,
                    repeat_until_text: until,
                    expected_exit_code: exit.unwrap_or(0),
                    keeps_running,
                    expected_output: String::new(),
                },
            )));
        }

        ensure!(
            SKIPPED_LANGUAGES.contains(&word),
            "language {word:?} is neither sh, which is run, nor one of {SKIPPED_LANGUAGES:?}"
        );
        if typed {
            ensure!(word == "text", "`typed` needs a `text` code block");
            ensure!(
                exit.is_none() && !keeps_running,
                "`exit` and `goes on` belong on the block that starts the program"
            );
            return Ok(Some((
                terminal_number,
                TerminalAction::TypeInput {
                    lines: body,
                    expected_texts: expect,
                    repeat_until_text: until,
                },
            )));
        }

        ensure!(line.is_none(), "a comment before a block that is not run");
        Ok(None)
    }
}

/// Reads the rest of a code block, and removes `indent` from its lines. Returns `None` if the block does not end.
fn read_block<'a>(
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
    indent: &str,
) -> Option<String> {
    let mut body = String::new();
    loop {
        let (_, text) = lines.next()?;
        let text = text.strip_prefix(indent).unwrap_or(text);
        if text.starts_with("```") {
            return Some(body);
        }
        body.push_str(text);
        body.push('\n');
    }
}

/// Returns the flags of the directive `practice cluster`, or `None` for another comment.
fn parse_practice_cluster(comment: &str) -> Option<&str> {
    match comment.strip_prefix("practice cluster")? {
        "" => Some(""),
        rest => rest.strip_prefix(": "),
    }
}

/// Parses a directive such as `ctrl-c in terminal 2` into the terminal's number and the key.
fn parse_key_press(comment: &str) -> Option<(u32, InterruptKey)> {
    let (key, terminal) = comment.split_once(" in terminal ")?;
    let key = match key {
        "ctrl-c" => InterruptKey::CtrlC,
        "ctrl-\\" => InterruptKey::CtrlBackslash,
        _ => return None,
    };
    Some((terminal.parse().ok()?, key))
}

/// Finds the make targets and file links in a line of prose.
fn find_references(line_number: usize, text: &str) -> Vec<Mention> {
    let mut mentions = Vec::new();
    // Every second piece between backticks is inline code.
    for (n, piece) in text.split('`').enumerate() {
        if n % 2 == 1
            && let Some(target) = parse_make_target(piece)
        {
            let what = Reference::MakeTarget(target.to_owned());
            mentions.push(Mention {
                line_number,
                target: what,
            });
        }
    }
    for piece in text.split("](").skip(1) {
        let link = piece.split(')').next().unwrap_or_default();
        if !link.is_empty() && !link.contains("://") {
            let what = Reference::FileLink(link.to_owned());
            mentions.push(Mention {
                line_number,
                target: what,
            });
        }
    }
    mentions
}

/// Extracts the target from a command line such as `make -s -C FOLDER target VARIABLE=value`.
pub(crate) fn parse_make_target(command: &str) -> Option<&str> {
    let mut words = command.split_whitespace();
    if words.next()? != "make" {
        return None;
    }
    while let Some(word) = words.next() {
        match word {
            "-C" => drop(words.next()),
            _ if word.starts_with('-') || word.contains('=') => {}
            _ => return Some(word),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script_action(script: &str, exit: i32) -> TerminalAction {
        TerminalAction::RunScript {
            script: script.into(),
            expected_texts: Vec::new(),
            repeat_until_text: None,
            expected_exit_code: exit,
            keeps_running: false,
            expected_output: String::new(),
        }
    }

    #[test]
    fn code_blocks_and_directives_become_steps() {
        let text = "prose\n```sh\na\nb\n```\n\n<!-- terminal 2 -->\n<!-- goes on -->\n<!-- expect: up: 7001 -->\n```sh\nnode\n```\n\
            <!-- terminal 2 -->\n<!-- typed -->\n<!-- until: two -->\n\n```text\n/members\n```\n<!-- ctrl-\\ in terminal 2 -->\n\
            ```rust,no_run\n```\n```text\n```\n<!-- exit: 3 -->\n```sh\nc\n```\n";
        let steps = Document::parse(text).unwrap().steps;

        let step = |line_number, terminal_number, action| DocumentStep {
            line_number,
            terminal_number,
            action,
        };
        let node = TerminalAction::RunScript {
            script: "node\n".into(),
            expected_texts: vec!["up: 7001".into()],
            repeat_until_text: None,
            expected_exit_code: 0,
            keeps_running: true,
            expected_output: String::new(),
        };
        let typed = TerminalAction::TypeInput {
            lines: "/members\n".into(),
            expected_texts: Vec::new(),
            repeat_until_text: Some("two".into()),
        };

        assert_eq!(
            steps,
            [
                step(2, 1, script_action("a\nb\n", 0)),
                step(10, 2, node),
                step(17, 2, typed),
                step(20, 2, TerminalAction::PressKey(InterruptKey::CtrlBackslash)),
                step(26, 1, script_action("c\n", 3)),
            ]
        );
    }

    #[test]
    fn invalid_blocks_and_directives_are_errors() {
        for (text, mistake) in [
            ("```sh\na\n", "line 1: unclosed code block"),
            ("```\na\n```", "line 1: language \"\""),
            ("```bash\na\n```", "line 1: language \"bash\""),
            ("<!-- skip -->\n```sh\n```", "line 1: unknown marker"),
            ("<!-- expect: -->\n```sh\n```", "line 1: unknown marker"),
            ("<!-- exit: no -->\n```sh\n```", "line 1: invalid exit code"),
            ("\n<!-- exit: 1 -->\nprose", "line 2: no code block"),
            ("<!-- exit: 1 -->", "line 1: no code block"),
            ("<!-- exit: 1\n-->", "line 1: the comment does not end"),
            ("<!-- exit: 1 -->\n```text\n```", "line 2: a comment before"),
            ("<!-- goes on -->\n```sh\n```", "line 2: a block marked"),
            ("<!-- typed -->\n```sh\n```", "line 2: `typed` needs"),
            ("<!-- output -->\n```text\n```", "line 2: `output` must"),
        ] {
            let error = format!("{:#}", Document::parse(text).unwrap_err());
            assert!(error.starts_with(mistake), "{text:?}: {error}");
        }
    }

    #[test]
    fn make_targets_and_file_links_are_found_in_prose() {
        let text = "`make sim SEED=7` and [`a`](docs/a.md#b), [c](https://c) or `make -s -C ../d archive-env`; make do; `made`\n\
            ```text\n`make nothing`\n```\n```rust,no_run\n```";
        let mentions = Document::parse(text).unwrap().references;
        let things: Vec<_> = mentions.into_iter().map(|mention| mention.target).collect();
        assert_eq!(
            things,
            [
                Reference::MakeTarget("sim".into()),
                Reference::MakeTarget("archive-env".into()),
                Reference::FileLink("docs/a.md#b".into()),
                Reference::RustBlock,
            ]
        );
    }

    #[test]
    fn indented_blocks_and_hidden_commands_are_run() {
        let text = "<!-- practice cluster: --learner -->\n1. Step\n\n   ```sh\n   one \\\n     two\n   ```\n   <!-- run: stop_node 1 -->\n";
        let document = Document::parse(text).unwrap();

        let scripts: Vec<_> = document
            .steps
            .iter()
            .filter_map(|step| match &step.action {
                TerminalAction::RunScript { script, .. } => Some(script.as_str()),
                _ => None,
            })
            .collect();
        assert_eq!(
            scripts,
            [
                "start_cluster --learner\n",
                "one \\\n  two\n",
                "stop_node 1\n"
            ]
        );
        assert!(document.uses_practice_cluster);
    }
}
