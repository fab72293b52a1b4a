//! Tests the chat's screen on a pseudo-terminal. The `script` utility provides the terminal, and forwards its own
//! standard input as keystrokes.

use std::io::Write as _;
use std::process::{ChildStdin, Stdio};

use harness::programs;
use processes::{Capture, Process, command};
use test_support::wait_for;

use crate::{TIMEOUT, demo_chat_path};

/// The byte that a terminal sends for ctrl-\.
const CTRL_BACKSLASH: &[u8] = b"\x1c";

/// A `demo-chat` process that runs in its own pseudo-terminal. The chat and the terminal are killed on drop.
struct ChatTerminal {
    terminal: Process,
    terminal_stdin: ChildStdin,
    output: Capture,
}

impl ChatTerminal {
    fn start(name: &str) -> Self {
        let folder = programs::cargo_target_dir().join("harness");
        let data = folder.join(format!("{name}-{}", std::process::id()));
        let address = test_support::free_address();
        let chat = format!(
            "stty rows 24 cols 80; exec '{}' lead --at {address} --data '{}'",
            demo_chat_path().display(),
            data.display()
        );

        let output = Capture::in_memory().unwrap();
        let mut command = command("script");
        command
            .args([
                "--quiet",
                "--return",
                "--flush",
                "--command",
                &chat,
                "/dev/null",
            ])
            .env("TERM", "xterm-256color")
            .stdin(Stdio::piped())
            .stdout(output.stdio().unwrap());

        let terminal = Process::start("a terminal", command, None).unwrap();
        let terminal_stdin = terminal.stdin().unwrap();
        Self {
            terminal,
            terminal_stdin,
            output,
        }
    }

    /// Waits until `text` has been drawn.
    fn wait_for_text(&self, text: &str) {
        let shown = wait_for(TIMEOUT, || self.output.text().contains(text).then_some(()));
        shown.unwrap_or_else(|| panic!("no {text:?} in {:?}", self.output.text()));
    }

    fn send_keys(&mut self, keyboard: &[u8]) {
        self.terminal_stdin.write_all(keyboard).unwrap();
        self.terminal_stdin.flush().unwrap();
    }

    /// Waits for the chat to exit, and returns its exit code.
    fn wait_exit(&self) -> Option<i32> {
        self.terminal.wait(TIMEOUT).unwrap().code()
    }
}

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "needs Linux: script from util-linux"
)]
fn ctrl_backslash_quits_immediately_and_ctrl_c_shuts_down_cleanly() {
    let mut screen = ChatTerminal::start("ctrl-backslash");
    screen.wait_for_text("leader");
    screen.send_keys(CTRL_BACKSLASH);
    assert_eq!(screen.wait_exit(), Some(131));
    let mut screen = ChatTerminal::start("ctrl-c");
    screen.wait_for_text("leader");
    // Simulate the auto-repeat of a held key.
    screen.send_keys(b"\x03\x03\x03");
    assert_eq!(screen.wait_exit(), Some(0));
}
