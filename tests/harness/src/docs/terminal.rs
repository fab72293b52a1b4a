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
use processes::{CleanupProcess, Signal, lock};
use rustix::process::{Pid, kill_process};

use super::document::InterruptKey;
use super::output::contains_lines;
use crate::report::create_empty_folder;

/// The timeout for each run of a repeated block, and for a program to exit after it was asked to.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for an expected text to appear.
pub(crate) const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two runs of a code block that is repeated until a text appears.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum amount of output that is kept. Older output is discarded.
const MAX_OUTPUT_BYTES: usize = 4 << 20;

/// A bash process with its captured output.
#[derive(Debug)]
pub(crate) struct Terminal {
    shell: Child,
    /// Kills the shell's process group when this field is dropped or the harness exits.
    process_group_guard: Option<CleanupProcess>,
    /// The shell's standard input.
    input: Option<ChildStdin>,
    output: Arc<Mutex<CapturedOutput>>,
    /// The folder for the sourced scripts and the files with their exit codes.
    script_dir: PathBuf,
    script_count: usize,
    /// For a program that is still running: the file that will hold its exit code, and the expected code.
    running: Option<(PathBuf, i32)>,
}

#[derive(Debug, Default)]
struct CapturedOutput {
    /// The number of old output bytes that were discarded to stay within the size limit.
    discarded_bytes: usize,
    bytes: Vec<u8>,
}

impl CapturedOutput {
    fn end_offset(&self) -> usize {
        self.discarded_bytes + self.bytes.len()
    }

    /// Returns the output from `offset` on, except for any part that has been discarded.
    fn text_from(&self, offset: usize) -> String {
        let from = offset
            .saturating_sub(self.discarded_bytes)
            .min(self.bytes.len());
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
        let watcher = Some(CleanupProcess::start(watcher)?);

        let input = shell.stdin.take();
        let mut stream = shell.stdout.take().context("its output is a pipe")?;
        let output = Arc::new(Mutex::new(CapturedOutput::default()));
        let kept = Arc::clone(&output);
        thread::spawn(move || {
            let mut buffer = [0; 1 << 14];
            while let Ok(len @ 1..) = stream.read(&mut buffer) {
                let mut kept = lock(&kept);
                kept.bytes.extend_from_slice(&buffer[..len]);
                let over = kept.bytes.len().saturating_sub(MAX_OUTPUT_BYTES);
                kept.bytes.drain(..over);
                kept.discarded_bytes += over;
            }
        });

        let mut terminal = Self {
            shell,
            process_group_guard: watcher,
            input,
            output,
            script_dir: control.to_path_buf(),
            script_count: 0,
            running: None,
        };
        terminal.write_to_stdin(
            r#"exec 2>&1; ulimit -c 0; set -o pipefail; trap 'echo "failed: $BASH_COMMAND"' ERR
"#,
        )?;
        Ok(terminal)
    }

    /// Runs `script`, and waits for all texts in `expect`. Unless `keeps_running` is set, the script must also finish
    /// with the code `exit` before `within` expires.
    pub(crate) fn run_script(
        &mut self,
        script: &str,
        expect: &[String],
        exit: i32,
        keeps_running: bool,
        within: Duration,
    ) -> Result<()> {
        self.wait_for_exit()?;
        let from = self.output_end_offset();
        let code = self.start_script(script, exit == 0)?;
        if keeps_running {
            self.running = Some((code.clone(), exit));
            self.wait_for_texts(from, expect, Some(&code), within)
        } else {
            self.expect_exit_code(&code, exit, within)?;
            // Wait for the expected texts although the script has finished, because its output may still be in the
            // pipe.
            self.wait_for_texts(from, expect, None, OUTPUT_TIMEOUT)
        }
    }

    /// Runs `script` repeatedly until the terminal shows `text` and the lines of `expected`. Exit codes are ignored.
    pub(crate) fn repeat_until_output(
        &mut self,
        script: &str,
        text: &str,
        expected: &str,
    ) -> Result<()> {
        self.wait_for_exit()?;
        let deadline = Instant::now() + OUTPUT_TIMEOUT;
        loop {
            let from = self.output_end_offset();
            let code = self.start_script(script, false)?;
            self.wait_for_exit_code(&code, EXIT_TIMEOUT)?;
            thread::sleep(REPEAT_PAUSE);
            let printed = self.lock_output().text_from(from);
            let has_text = printed.contains(text);
            if has_text && contains_lines(&printed, expected) {
                return Ok(());
            }

            let missing = if has_text { expected } else { text };
            ensure!(
                Instant::now() < deadline,
                "{missing:?} did not appear within {OUTPUT_TIMEOUT:?}"
            );
        }
    }

    /// Waits until the lines of `expected` appear in the output after offset `from`.
    pub(crate) fn wait_for_lines(&self, from: usize, expected: &str) -> Result<()> {
        let has_appeared = || contains_lines(&self.lock_output().text_from(from), expected);
        test_support::wait_for(OUTPUT_TIMEOUT, || has_appeared().then_some(()))
            .with_context(|| format!("{expected:?} did not appear within {OUTPUT_TIMEOUT:?}"))
    }

    /// Returns a path to the shell's current folder.
    pub(crate) fn current_folder(&self) -> PathBuf {
        format!("/proc/{}/cwd", self.shell.id()).into()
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
        let from = self.output_end_offset();
        loop {
            self.write_to_stdin(lines)?;
            let Some(text) = until else {
                // The input may make the program exit, which is not an error.
                return self.wait_for_texts(from, expect, None, OUTPUT_TIMEOUT);
            };
            thread::sleep(REPEAT_PAUSE);
            if self.output_contains(from, text) {
                return Ok(());
            }
            if let Some(code) = self.poll_exit_code(&code)? {
                bail!("exited with {code}");
            }
            ensure!(
                Instant::now() < deadline,
                "{text:?} did not appear within {OUTPUT_TIMEOUT:?}"
            );
        }
    }

    /// Sends the key's signal to the running program, and waits for it to exit.
    pub(crate) fn press_key(&mut self, key: InterruptKey) -> Result<()> {
        ensure!(self.running.is_some(), "no program is running");
        let signal = match key {
            InterruptKey::CtrlC => Signal::INT,
            InterruptKey::CtrlBackslash => Signal::QUIT,
        };
        let id = self.shell.id();
        let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
        for child in children.split_whitespace() {
            let child = child.parse().ok().and_then(Pid::from_raw);
            kill_process(child.context("a process id")?, signal)?;
        }
        self.wait_for_exit()
    }

    /// Waits for the running program to exit, if there is one, and checks its exit code.
    pub(crate) fn wait_for_exit(&mut self) -> Result<()> {
        match self.running.take() {
            None => Ok(()),
            Some((code, exit)) => self.expect_exit_code(&code, exit, EXIT_TIMEOUT),
        }
    }

    /// Checks the exit code of the last program if it has already exited.
    pub(crate) fn check_if_exited(&mut self) -> Result<()> {
        match self.running.clone() {
            Some((code, _)) if self.poll_exit_code(&code)?.is_some() => self.wait_for_exit(),
            _ => Ok(()),
        }
    }

    /// Returns the last `count` lines of the terminal's output.
    pub(crate) fn last_lines(&self, count: usize) -> String {
        let all = self.lock_output().text_from(0);
        let lines: Vec<_> = all.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Starts `script`, and returns the file that will hold its exit code. With `strict`, the shell exits at the first
    /// command that fails.
    fn start_script(&mut self, script: &str, strict: bool) -> Result<PathBuf> {
        self.script_count += 1;
        let file = self.script_dir.join(format!("{}.sh", self.script_count));
        let code = self.script_dir.join(format!("{}.code", self.script_count));
        let written = self.script_dir.join("code");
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
        self.write_to_stdin(&line)?;
        Ok(code)
    }

    fn write_to_stdin(&mut self, text: &str) -> Result<()> {
        let input = self.input.as_mut().context("stdin is closed")?;
        input
            .write_all(text.as_bytes())
            .context("the shell has exited")
    }

    fn expect_exit_code(&mut self, code: &Path, exit: i32, within: Duration) -> Result<()> {
        let ended = self.wait_for_exit_code(code, within)?;
        ensure!(ended == exit, "exited with {ended}, expected {exit}");
        Ok(())
    }

    fn wait_for_exit_code(&mut self, code: &Path, within: Duration) -> Result<i32> {
        test_support::wait_for(within, || self.poll_exit_code(code).transpose())
            .with_context(|| format!("still running after {within:?}"))?
    }

    /// Returns the script's exit code if the script has finished, or the shell's exit code if the shell has exited.
    fn poll_exit_code(&mut self, code: &Path) -> Result<Option<i32>> {
        if let Ok(text) = fs::read_to_string(code) {
            return Ok(Some(text.trim().parse().context("an exit code")?));
        }
        Ok(self.shell.try_wait()?.map(exit_code))
    }

    /// Waits until all texts in `expect` appear in the output after offset `from`. If `keeps_running` holds the exit
    /// code file of a script, fails as soon as that script finishes.
    fn wait_for_texts(
        &mut self,
        from: usize,
        expect: &[String],
        keeps_running: Option<&Path>,
        within: Duration,
    ) -> Result<()> {
        let deadline = Instant::now() + within;
        for text in expect {
            while !self.output_contains(from, text) {
                if let Some(code) = keeps_running
                    .map(|code| self.poll_exit_code(code))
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

    fn output_contains(&self, from: usize, text: &str) -> bool {
        self.lock_output().text_from(from).contains(text)
    }

    pub(crate) fn output_end_offset(&self) -> usize {
        self.lock_output().end_offset()
    }

    fn lock_output(&self) -> std::sync::MutexGuard<'_, CapturedOutput> {
        lock(&self.output)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.process_group_guard.take());
        let _ = self.shell.wait();
    }
}

/// The exit code as a shell reports it: 128 plus the signal number for a killed process.
fn exit_code(status: ExitStatus) -> i32 {
    let signal = || status.signal().unwrap_or_default();
    status.code().unwrap_or_else(|| 128 + signal())
}
