//! Captures a process's output in a file that can be read while it is written. There is no thread or pipe, so heavy
//! output never blocks the process, and output written before a kill is preserved.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result};

use crate::platform::anonymous_file;

/// A file that receives a process's output, and that can be read while the process runs.
#[derive(Debug)]
pub struct Capture {
    file: File,
    /// The number of bytes that [`take_new_lines`](Self::take_new_lines) has already returned.
    offset: u64,
}

impl Capture {
    /// Captures to a file without a name. On Linux, that file is in memory.
    pub fn in_memory() -> Result<Self> {
        let file = anonymous_file().context("a file for captured output")?;
        Ok(Self { file, offset: 0 })
    }

    /// Appends to the file `path`, which is created if it does not exist.
    pub fn in_file(path: &Path) -> Result<Self> {
        let file = File::options()
            .create(true)
            .read(true)
            .append(true)
            .open(path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { file, offset: 0 })
    }

    /// Returns a handle to use as a command's standard output or standard error.
    pub fn stdio(&self) -> Result<Stdio> {
        Ok(self.file.try_clone().context("a captured stream")?.into())
    }

    /// Returns everything that was written so far.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.read_from_offset(0)).into_owned()
    }

    /// Returns the lines completed since the last call. A line without a newline is held back: it may be truncated.
    pub fn take_new_lines(&mut self) -> Vec<String> {
        let bytes = self.read_from_offset(self.offset);
        let end = bytes.iter().rposition(|byte| *byte == b'\n');
        let whole = &bytes[..end.map_or(0, |end| end + 1)];
        self.offset += whole.len() as u64;
        let text = String::from_utf8_lossy(whole);
        text.lines().map(str::to_owned).collect()
    }

    fn read_from_offset(&self, mut at: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut buffer = [0; 1 << 14];
        // A read error is treated as the end of the file.
        while let Ok(len @ 1..) = self.file.read_at(&mut buffer, at) {
            bytes.extend_from_slice(&buffer[..len]);
            at += len as u64;
        }
        bytes
    }
}

/// Returns the last `count` lines, indented, for an error message.
pub fn tail<'a>(lines: impl DoubleEndedIterator<Item = &'a str>, count: usize) -> String {
    let mut last: Vec<_> = lines.rev().take(count).collect();
    if last.is_empty() {
        last.push("(it logged nothing)");
    }
    let lines = last.iter().rev();
    lines.map(|line| format!("  | {line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_line_is_returned_once_and_only_when_it_is_complete() {
        let mut capture = Capture::in_memory().unwrap();
        let mut writer = capture.file.try_clone().unwrap();
        writer.write_all(b"one\ntw").unwrap();
        assert_eq!(capture.take_new_lines(), ["one"]);
        writer.write_all(b"o\n\nthr").unwrap();
        assert_eq!(capture.take_new_lines(), ["two", ""]);
        assert!(capture.take_new_lines().is_empty());
        assert_eq!(capture.text(), "one\ntwo\n\nthr");
    }

    #[test]
    fn only_the_last_lines_are_formatted() {
        assert_eq!(tail("a\nb\nc".lines(), 2), "  | b\n  | c\n");
        assert_eq!(tail("".lines(), 2), "  | (it logged nothing)\n");
    }
}
