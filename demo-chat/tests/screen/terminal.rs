//! Runs a shell command in a pseudo-terminal, which `script` from util-linux provides.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use test_support::{TIMEOUT, wait_for};

use crate::emulator::{COLUMNS, Emulator, ROWS};

/// The working folder of a test's terminals. It is deleted on drop.
pub(crate) struct Folder(PathBuf);

impl Folder {
    pub(crate) fn new() -> Self {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(unique_name("screen"));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Runs `command` in a new terminal, with `demo-chat` in the `PATH`.
    pub(crate) fn run(&self, command: &str) -> Terminal {
        let programs = Path::new(env!("CARGO_BIN_EXE_demo-chat")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let command = format!("stty rows {ROWS} cols {COLUMNS}; {command}");
        let output = self.0.join(unique_name("output"));

        let script = Command::new("script")
            .args([
                "--quiet",
                "--return",
                "--flush",
                "--command",
                &command,
                "/dev/null",
            ])
            .current_dir(&self.0)
            .env("PATH", path)
            .env("SHELL", "/bin/sh")
            .stdin(Stdio::piped())
            .stdout(File::create(&output).unwrap())
            .spawn()
            .unwrap();
        Terminal { script, output }
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn unique_name(prefix: &str) -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("{prefix}-{}-{number}", std::process::id())
}

/// A terminal. Dropping it closes the terminal, which ends the chat.
pub(crate) struct Terminal {
    script: Child,
    output: PathBuf,
}

impl Terminal {
    pub(crate) fn press(&self, keys: &str) {
        let mut keyboard = self.script.stdin.as_ref().unwrap();
        keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Returns everything that the terminal has received.
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).unwrap()).into_owned()
    }

    /// Waits until the screen meets `condition`, and returns its text.
    #[track_caller]
    pub(crate) fn wait_until(&self, condition: impl Fn(&Emulator) -> bool) -> String {
        let screen = || Emulator::replay(&self.output());
        match wait_for(TIMEOUT, || Some(screen()).filter(&condition)) {
            Some(screen) => screen.text(),
            None => panic!("timed out with this screen:\n{}", screen().text()),
        }
    }

    /// Waits until the screen shows `text`, and returns the whole screen.
    #[track_caller]
    pub(crate) fn wait_for(&self, text: &str) -> String {
        self.wait_until(|screen| screen.text().contains(text))
    }

    /// Waits until the command has ended, and returns its exit code.
    #[track_caller]
    pub(crate) fn exit_code(&mut self) -> i32 {
        let status = wait_for(TIMEOUT, || self.script.try_wait().unwrap());
        status.unwrap().code().unwrap()
    }

    /// Ends the chat with ctrl-\, without a shutdown.
    #[track_caller]
    pub(crate) fn kill(mut self) {
        self.press("\x1c");
        assert_eq!(self.exit_code(), 131);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}
