//! Reads the output of a running example, and sends it HTTP requests.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use test_support::http::exchange;

use crate::WAIT;

/// A running program. It is killed on drop.
pub(crate) struct Running {
    process: Child,
    lines: Receiver<String>,
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();

        // Unlike an inherited stream, `eprintln!` becomes part of the report of a failed test.
        let errors = BufReader::new(process.stderr.take().unwrap());
        let command_line = format!("{command:?}");
        thread::spawn(move || {
            for line in errors.lines().map_while(Result::ok) {
                eprintln!("{command_line}: {line}");
            }
        });

        let output = BufReader::new(process.stdout.take().unwrap());
        let (line, lines) = channel();
        thread::spawn(move || {
            let mut read = output.lines().map_while(Result::ok);
            read.all(|read| line.send(read).is_ok())
        });
        Self { process, lines }
    }

    pub(crate) fn line(&self) -> String {
        self.lines.recv_timeout(WAIT).unwrap()
    }
}

/// Sends an HTTP request, and returns the status and body of the response.
pub(crate) fn http_request(http: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let port = http.rsplit_once(':').unwrap().1.parse().unwrap();
    let (status, body) = exchange(port, &format!("{method} {path}"), &[], body).unwrap();
    (status, body.trim_end().to_owned())
}
