//! Tests the chat's screen on a pseudo-terminal. `script` provides the terminal, and passes its input on as keystrokes.

use std::io::Write as _;
use std::process::{ChildStdin, Stdio};

use harness::programs;
use processes::{Capture, Process, command, free_ports, wait_for};

use crate::{WAIT, demo_chat};

/// The byte that a terminal sends for ctrl-\.
const CTRL_BACKSLASH: &[u8] = b"\x1c";

/// A chat on its own terminal. Both are killed on drop.
struct Screen {
    terminal: Process,
    keyboard: ChildStdin,
    output: Capture,
}

impl Screen {
    fn open(name: &str) -> Self {
        let folder = programs::target().unwrap().join("harness");
        let data = folder.join(format!("{name}-{}", std::process::id()));
        let address = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
        let chat = format!(
            "stty rows 24 cols 80; exec '{}' lead --at {address} --data '{}'",
            demo_chat().display(),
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
        let keyboard = terminal.stdin().unwrap();
        Self {
            terminal,
            keyboard,
            output,
        }
    }

    /// Waits until `text` has been drawn.
    fn wait_text(&self, text: &str) {
        let shown = wait_for(WAIT, || self.output.text().contains(text).then_some(()));
        shown.unwrap_or_else(|| panic!("no {text:?} in {:?}", self.output.text()));
    }

    fn press(&mut self, keyboard: &[u8]) {
        self.keyboard.write_all(keyboard).unwrap();
        self.keyboard.flush().unwrap();
    }

    /// Waits for the chat to exit, and returns its exit code.
    fn wait_exit(&self) -> Option<i32> {
        self.terminal.wait(WAIT).unwrap().code()
    }
}

#[test]
fn ctrl_backslash_quits_immediately_and_ctrl_c_shuts_down_cleanly() {
    let mut screen = Screen::open("ctrl-backslash");
    screen.wait_text("leader");
    screen.press(CTRL_BACKSLASH);
    assert_eq!(screen.wait_exit(), Some(131));
    let mut screen = Screen::open("ctrl-c");
    screen.wait_text("leader");
    // Simulate the auto-repeat of a held key.
    screen.press(b"\x03\x03\x03");
    assert_eq!(screen.wait_exit(), Some(0));
}
