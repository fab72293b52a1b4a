//! Writes to the standard output: either human-readable text, or JSON for scripts.

use std::io::{BufWriter, ErrorKind, Stdout, Write, stdout};

use serde_json::Value;

use crate::text::printable_json;

/// The exit code of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded and found no problem.
    Good = 0,
    /// The folder has a problem, or the operation was rejected or failed.
    Bad = 1,
    /// The arguments are wrong or `--yes` is missing. Nothing was changed.
    NotDone = 2,
    /// `status`: a node leads, but a member is not healthy. `status` and `compare`: the replicas may differ.
    Degraded = 3,
    /// `status`: there is no leader or no healthy majority, or the URLs belong to different clusters.
    Unavailable = 4,
}

/// The standard output.
pub(crate) struct Out {
    json: bool,
    to: BufWriter<Stdout>,
}

impl Out {
    pub(crate) fn new(json: bool) -> Self {
        Self {
            json,
            to: BufWriter::new(stdout()),
        }
    }

    /// Whether `--json` was given.
    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// Prints a line of text. Does nothing with `--json`.
    pub(crate) fn line(&mut self, line: impl AsRef<str>) -> anyhow::Result<()> {
        if !self.json {
            writeln!(self.to, "{}", line.as_ref().trim_end())?;
        }
        Ok(())
    }

    /// Prints a JSON value on its own line. Does nothing without `--json`.
    pub(crate) fn json(&mut self, value: impl FnOnce() -> Value) -> anyhow::Result<()> {
        if self.json {
            writeln!(self.to, "{}", printable_json(&value().to_string()))?;
        }
        Ok(())
    }

    pub(crate) fn finish(&mut self) -> anyhow::Result<()> {
        Ok(self.to.flush()?)
    }
}

/// Whether the reader has closed the pipe, as in `raftctl log entries DIR | head`. This is not a failure.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<std::io::Error>()
        .is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}
