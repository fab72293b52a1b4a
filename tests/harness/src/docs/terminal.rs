//! A shell into which the harness types a document's commands, as a reader would. All output is captured.
//!
//! The commands of a code block are sourced from a file by a single typed line. A program that they start therefore has
//! the terminal to itself, and receives whatever is typed while it runs.
//!
//! Invariants:
//!
//! - the shell and everything it started form one process group, which is killed when this value is dropped or this
//!   process exits for any reason: a separate watcher process waits for the end of its input;
//! - every wait has a timeout.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use processes::{Signal, Watcher, lock};
use rustix::process::{Pid, kill_process};

use super::document::Key;
use crate::report::create_empty_folder;

/// The timeout for each run of a repeated block, and for a program to exit after it was asked to.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for an expected text to appear.
pub(crate) const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two runs of a repeated block.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum amount of output that is kept. Older output is discarded.
const MAX_OUTPUT_BYTES: usize = 4 << 20;

/// A bash process with its captured output.
#[derive(Debug)]
pub(crate) struct Terminal {
    shell: Child,
    /// Kills the process group when it is dropped or this process exits.
    watcher: Option<Watcher>,
    /// The shell's standard input.
    input: Option<ChildStdin>,
    output: Arc<Mutex<Output>>,
    /// The folder for the sourced scripts and the files with their exit codes.
    control: PathBuf,
    count: usize,
    /// For a program that is still running: the file that will hold its exit code, and the expected code.
    running: Option<(PathBuf, i32)>,
}

#[derive(Debug, Default)]
struct Output {
    /// The number of bytes that were discarded from the start.
    discarded: usize,
    bytes: Vec<u8>,
}

impl Output {
    fn end(&self) -> usize {
        self.discarded + self.bytes.len()
    }

    /// Returns the output from `offset` on, except for any part that has been discarded.
    fn since(&self, offset: usize) -> String {
        let from = offset.saturating_sub(self.discarded).min(self.bytes.len());
        String::from_utf8_lossy(&self.bytes[from..]).into_owned()
    }
}

impl Terminal {
    /// Starts the shell `command` in `folder`. Scripts and exit codes are stored in `control`.
    pub(crate) fn open(mut command: Command, folder: &Path, control: &Path) -> Result<Self> {
        // Remove the exit codes of an earlier terminal with the same name.
        create_empty_folder(control)?;
        let mut shell = command
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start bash")?;
        let mut watcher = Command::new("bash");
        watcher
            .args(["-c", "read -r _; kill -KILL -- \"-$1\"", "watcher"])
            .arg(shell.id().to_string())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let watcher = Some(Watcher::start(watcher)?);
        let input = shell.stdin.take();
        let mut stream = shell.stdout.take().context("its output is a pipe")?;
        let output = Arc::new(Mutex::new(Output::default()));
        let kept = Arc::clone(&output);
        thread::spawn(move || {
            let mut buffer = [0; 1 << 14];
            while let Ok(len @ 1..) = stream.read(&mut buffer) {
                let mut kept = lock(&kept);
                kept.bytes.extend_from_slice(&buffer[..len]);
                let over = kept.bytes.len().saturating_sub(MAX_OUTPUT_BYTES);
                kept.bytes.drain(..over);
                kept.discarded += over;
            }
        });
        let mut terminal = Self {
            shell,
            watcher,
            input,
            output,
            control: control.to_path_buf(),
            count: 0,
            running: None,
        };
        terminal.type_in(
            r#"exec 2>&1; ulimit -c 0; set -o pipefail; trap 'echo "failed: $BASH_COMMAND"' ERR
"#,
        )?;
        Ok(terminal)
    }

    /// Runs `script`, and waits for all texts in `expect`. Unless `keeps_running` is set, the script must also finish
    /// with the code `exit` before `within` expires.
    pub(crate) fn run(
        &mut self,
        script: &str,
        expect: &[String],
        exit: i32,
        keeps_running: bool,
        within: Duration,
    ) -> Result<()> {
        self.wait_for_program()?;
        let from = self.offset();
        let code = self.source(script, exit == 0)?;
        if keeps_running {
            self.running = Some((code.clone(), exit));
            self.expect(from, expect, Some(&code), within)
        } else {
            self.wait_for_end(&code, exit, within)?;
            // The script's output may still be in the pipe.
            self.expect(from, expect, None, OUTPUT_TIMEOUT)
        }
    }

    /// Runs `script` repeatedly until the terminal shows `text`. Exit codes are ignored.
    pub(crate) fn run_until(&mut self, script: &str, text: &str) -> Result<()> {
        self.wait_for_program()?;
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        loop {
            let from = self.offset();
            let code = self.source(script, false)?;
            self.wait_for_code(&code, EXIT_TIMEOUT)?;
            thread::sleep(REPEAT_PAUSE);
            if self.shows(from, text) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{text:?} did not appear within {OUTPUT_TIMEOUT:?}"
            );
        }
    }

    /// Types lines into the running program, and waits for the expected output.
    pub(crate) fn type_lines(
        &mut self,
        lines: &str,
        expect: &[String],
        until: Option<&str>,
    ) -> Result<()> {
        let (code, _) = self.running.clone().context("no program is running")?;
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        let from = self.offset();
        loop {
            self.type_in(lines)?;
            let Some(text) = until else {
                // The input may make the program exit, which is not an error.
                return self.expect(from, expect, None, OUTPUT_TIMEOUT);
            };
            thread::sleep(REPEAT_PAUSE);
            if self.shows(from, text) {
                return Ok(());
            }
            if let Some(code) = self.ended(&code)? {
                bail!("exited with {code}");
            }
            ensure!(
                Instant::now() < deadline,
                "{text:?} did not appear within {OUTPUT_TIMEOUT:?}"
            );
        }
    }

    /// Sends the key's signal to the running program, and waits for it to exit.
    pub(crate) fn press(&mut self, key: Key) -> Result<()> {
        ensure!(self.running.is_some(), "no program is running");
        let signal = match key {
            Key::CtrlC => Signal::INT,
            Key::CtrlBackslash => Signal::QUIT,
        };
        let id = self.shell.id();
        let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
        for child in children.split_whitespace() {
            let child = child.parse().ok().and_then(Pid::from_raw);
            kill_process(child.context("a process id")?, signal)?;
        }
        self.wait_for_program()
    }

    /// Waits for the running program to exit, if there is one, and checks its exit code.
    pub(crate) fn wait_for_program(&mut self) -> Result<()> {
        match self.running.take() {
            None => Ok(()),
            Some((code, exit)) => self.wait_for_end(&code, exit, EXIT_TIMEOUT),
        }
    }

    /// Checks the exit code of the last program if it has already exited.
    pub(crate) fn check_if_exited(&mut self) -> Result<()> {
        match self.running.clone() {
            Some((code, _)) if self.ended(&code)?.is_some() => self.wait_for_program(),
            _ => Ok(()),
        }
    }

    /// The last lines that were printed.
    pub(crate) fn last_lines(&self, count: usize) -> String {
        let all = self.output().since(0);
        let lines: Vec<_> = all.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Starts `script`, and returns the file that will hold its exit code. With `strict`, the shell exits at the first
    /// command that fails.
    fn source(&mut self, script: &str, strict: bool) -> Result<PathBuf> {
        self.count += 1;
        let file = self.control.join(format!("{}.sh", self.count));
        let code = self.control.join(format!("{}.code", self.count));
        let written = self.control.join("code");
        fs::write(&file, script)?;
        let (before, after) = if strict {
            ("set -e; ", "set +e; ")
        } else {
            ("", "")
        };
        let line = format!(
            "{before}. '{}'; code=$?; {after}echo $code >'{}'; mv '{}' '{}'\n",
            file.display(),
            written.display(),
            written.display(),
            code.display(),
        );
        self.type_in(&line)?;
        Ok(code)
    }

    fn type_in(&mut self, text: &str) -> Result<()> {
        let input = self.input.as_mut().context("stdin is closed")?;
        input
            .write_all(text.as_bytes())
            .context("the shell has exited")
    }

    fn wait_for_end(&mut self, code: &Path, exit: i32, within: Duration) -> Result<()> {
        let ended = self.wait_for_code(code, within)?;
        ensure!(ended == exit, "exited with {ended}, expected {exit}");
        Ok(())
    }

    fn wait_for_code(&mut self, code: &Path, within: Duration) -> Result<i32> {
        processes::wait_for(within, || self.ended(code).transpose())
            .with_context(|| format!("still running after {within:?}"))?
    }

    /// The script's exit code once it has finished, or the shell's if the shell has exited.
    fn ended(&mut self, code: &Path) -> Result<Option<i32>> {
        if let Ok(text) = fs::read_to_string(code) {
            return Ok(Some(text.trim().parse().context("an exit code")?));
        }
        Ok(self.shell.try_wait()?.map(exit_code))
    }

    /// Waits for all texts in `expect`. Fails early if the script whose exit code file is `keeps_running` finishes.
    fn expect(
        &mut self,
        from: usize,
        expect: &[String],
        keeps_running: Option<&Path>,
        within: Duration,
    ) -> Result<()> {
        let deadline = Instant::now() + within;
        for text in expect {
            while !self.shows(from, text) {
                if let Some(code) = keeps_running
                    .map(|code| self.ended(code))
                    .transpose()?
                    .flatten()
                {
                    bail!("{text:?} did not appear: exited with {code}");
                }
                ensure!(
                    Instant::now() < deadline,
                    "{text:?} did not appear within {within:?}"
                );
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn shows(&self, from: usize, text: &str) -> bool {
        self.output().since(from).contains(text)
    }

    fn offset(&self) -> usize {
        self.output().end()
    }

    fn output(&self) -> std::sync::MutexGuard<'_, Output> {
        lock(&self.output)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.watcher.take());
        let _ = self.shell.wait();
    }
}

/// The exit code as a shell reports it: 128 plus the signal number for a killed process.
fn exit_code(status: ExitStatus) -> i32 {
    let signal = || status.signal().unwrap_or_default();
    status.code().unwrap_or_else(|| 128 + signal())
}
