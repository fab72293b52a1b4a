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
//!
//! `<!-- ctrl-c in terminal 2 -->` and `<!-- ctrl-\ in terminal 2 -->` need no code block.
//!
//! Invariant: nothing is skipped silently. An unknown comment, a comment with no block after it, and a block without a
//! language are errors, each reported with its line number.

use anyhow::{Context as _, Result, bail, ensure};

/// An action that a code block or a marker in a document specifies.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// The line on which the code block or marker begins, counted from 1.
    pub(crate) line: usize,
    pub(crate) terminal: u32,
    pub(crate) action: Action,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Commands for the shell.
    Run {
        script: String,
        expect: Vec<String>,
        /// The commands are repeated until this text appears.
        until: Option<String>,
        exit: i32,
        /// Whether the last command keeps running after all expected texts have appeared.
        keeps_running: bool,
    },
    /// Input for the program that is running in the terminal.
    Type {
        lines: String,
        expect: Vec<String>,
        until: Option<String>,
    },
    /// Presses a key that stops the running program: ctrl-c, or ctrl-\, which skips the clean shutdown.
    Press(Key),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    CtrlC,
    CtrlBackslash,
}

/// A make target, file or Rust block that a document refers to, and that must be valid in the repository.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mention {
    pub(crate) line: usize,
    pub(crate) what: Reference,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    /// `make TARGET`, in inline code.
    Target(String),
    /// The target of a link to a file, as it is written.
    File(String),
    /// A Rust code block, which a doctest must compile.
    Rust,
}

/// A parsed document.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Document {
    pub(crate) steps: Vec<Step>,
    pub(crate) mentions: Vec<Mention>,
}

/// The HTML comments before a code block.
#[derive(Default)]
struct Markers {
    /// The line number of the first marker.
    line: Option<usize>,
    terminal: Option<u32>,
    expect: Vec<String>,
    until: Option<String>,
    exit: Option<i32>,
    keeps_running: bool,
    typed: bool,
}

/// The languages of code blocks that are not run here. Rust is compiled by doctests.
const NOT_RUN: [&str; 3] = ["text", "toml", "rust"];

impl Document {
    /// Parses Markdown. An error includes the line number.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut document = Self::default();
        let mut markers = Markers::default();
        let mut lines = (1..).zip(text.lines());
        while let Some((line, text)) = lines.next() {
            if let Some(language) = text.strip_prefix("```") {
                let mut body = String::new();
                loop {
                    let (_, text) = lines
                        .next()
                        .with_context(|| format!("line {line}: unclosed code block"))?;
                    if text.starts_with("```") {
                        break;
                    }
                    body.push_str(text);
                    body.push('\n');
                }
                if language.starts_with("rust") {
                    let what = Reference::Rust;
                    document.mentions.push(Mention { line, what });
                }
                let action = std::mem::take(&mut markers)
                    .into_action(language, body)
                    .with_context(|| format!("line {line}"))?;
                document.steps.extend(action.map(|(terminal, action)| Step {
                    line,
                    terminal,
                    action,
                }));
            } else if let Some(comment) = text.strip_prefix("<!--") {
                let comment = comment.strip_suffix("-->").with_context(|| {
                    format!("line {line}: the comment does not end on this line")
                })?;
                if let Some((terminal, key)) = parse_key(comment.trim()) {
                    let action = Action::Press(key);
                    document.steps.push(Step {
                        line,
                        terminal,
                        action,
                    });
                } else {
                    markers
                        .add_marker(line, comment.trim())
                        .with_context(|| format!("line {line}"))?;
                }
            } else {
                document.mentions.extend(mentions(line, text));
                if !text.trim().is_empty() {
                    markers.end()?;
                }
            }
        }
        markers.end()?;
        Ok(document)
    }
}

impl Markers {
    fn add_marker(&mut self, line: usize, comment: &str) -> Result<()> {
        self.line.get_or_insert(line);
        let (word, rest) = comment.split_once([':', ' ']).unwrap_or((comment, ""));
        let rest = rest.trim();
        match word {
            "terminal" => self.terminal = Some(rest.parse().context("invalid terminal")?),
            "expect" if !rest.is_empty() => self.expect.push(rest.to_owned()),
            "until" if !rest.is_empty() => self.until = Some(rest.to_owned()),
            "exit" => self.exit = Some(rest.parse().context("invalid exit code")?),
            "goes" if rest == "on" => self.keeps_running = true,
            "typed" if rest.is_empty() => self.typed = true,
            _ => bail!("unknown marker: <!-- {comment} -->"),
        }
        Ok(())
    }

    /// Called when no code block follows. Fails if there are unused markers.
    fn end(&self) -> Result<()> {
        match self.line {
            None => Ok(()),
            Some(line) => bail!("line {line}: no code block follows this comment"),
        }
    }

    fn into_action(self, language: &str, body: String) -> Result<Option<(u32, Action)>> {
        let Self {
            terminal,
            expect,
            until,
            exit,
            keeps_running,
            typed,
            line,
        } = self;
        let terminal = terminal.unwrap_or(1);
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
                terminal,
                Action::Run {
                    script: body,
                    expect,
                    until,
                    exit: exit.unwrap_or(0),
                    keeps_running,
                },
            )));
        }
        ensure!(
            NOT_RUN.contains(&word),
            "language {word:?} is neither sh, which is run, nor one of {NOT_RUN:?}"
        );
        if typed {
            ensure!(word == "text", "`typed` needs a `text` code block");
            ensure!(
                exit.is_none() && !keeps_running,
                "`exit` and `goes on` belong on the block that starts the program"
            );
            return Ok(Some((
                terminal,
                Action::Type {
                    lines: body,
                    expect,
                    until,
                },
            )));
        }
        ensure!(line.is_none(), "a comment before a block that is not run");
        Ok(None)
    }
}

/// Parses a marker such as `ctrl-c in terminal 2`.
fn parse_key(comment: &str) -> Option<(u32, Key)> {
    let (key, terminal) = comment.split_once(" in terminal ")?;
    let key = match key {
        "ctrl-c" => Key::CtrlC,
        "ctrl-\\" => Key::CtrlBackslash,
        _ => return None,
    };
    Some((terminal.parse().ok()?, key))
}

/// Finds the make targets and file links in a line of prose.
fn mentions(line: usize, text: &str) -> Vec<Mention> {
    let mut mentions = Vec::new();
    // Every second piece between backticks is inline code.
    for (n, piece) in text.split('`').enumerate() {
        if n % 2 == 1
            && let Some(target) = target_of(piece)
        {
            let what = Reference::Target(target.to_owned());
            mentions.push(Mention { line, what });
        }
    }
    for piece in text.split("](").skip(1) {
        let link = piece.split([')', '#']).next().unwrap_or_default();
        if !link.is_empty() && !link.contains("://") {
            let what = Reference::File(link.to_owned());
            mentions.push(Mention { line, what });
        }
    }
    mentions
}

/// The target of `make -s -C FOLDER target VARIABLE=value`.
pub(crate) fn target_of(command: &str) -> Option<&str> {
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

    fn run(script: &str, exit: i32) -> Action {
        Action::Run {
            script: script.into(),
            expect: Vec::new(),
            until: None,
            exit,
            keeps_running: false,
        }
    }

    #[test]
    fn code_blocks_and_markers_become_steps() {
        let text = "prose\n```sh\na\nb\n```\n\n<!-- terminal 2 -->\n<!-- goes on -->\n<!-- expect: up: 7001 -->\n```sh\nnode\n```\n\
            <!-- terminal 2 -->\n<!-- typed -->\n<!-- until: two -->\n\n```text\n/members\n```\n<!-- ctrl-\\ in terminal 2 -->\n\
            ```rust,no_run\n```\n```text\n```\n<!-- exit: 3 -->\n```sh\nc\n```\n";
        let steps = Document::parse(text).unwrap().steps;
        let step = |line, terminal, action| Step {
            line,
            terminal,
            action,
        };
        let node = Action::Run {
            script: "node\n".into(),
            expect: vec!["up: 7001".into()],
            until: None,
            exit: 0,
            keeps_running: true,
        };
        let typed = Action::Type {
            lines: "/members\n".into(),
            expect: Vec::new(),
            until: Some("two".into()),
        };
        assert_eq!(
            steps,
            [
                step(2, 1, run("a\nb\n", 0)),
                step(10, 2, node),
                step(17, 2, typed),
                step(20, 2, Action::Press(Key::CtrlBackslash)),
                step(26, 1, run("c\n", 3)),
            ]
        );
    }

    #[test]
    fn nothing_is_skipped_silently() {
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
        ] {
            let error = format!("{:#}", Document::parse(text).unwrap_err());
            assert!(error.starts_with(mistake), "{text:?}: {error}");
        }
    }

    #[test]
    fn make_targets_and_file_links_are_found_in_prose() {
        let text = "`make sim SEED=7` and [`a`](docs/a.md#b), [c](https://c) or `make -s -C ../d archive-env`; make do; `made`\n\
            ```text\n`make nothing`\n```\n```rust,no_run\n```";
        let mentions = Document::parse(text).unwrap().mentions;
        let things: Vec<_> = mentions.into_iter().map(|mention| mention.what).collect();
        assert_eq!(
            things,
            [
                Reference::Target("sim".into()),
                Reference::Target("archive-env".into()),
                Reference::File("docs/a.md".into()),
                Reference::Rust,
            ]
        );
    }
}
