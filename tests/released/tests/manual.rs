//! Runs the whole programs of the released manual, which are in `manual/programs`, as their pages describe.

use std::fs;
use std::path::Path;
use std::process::Command;

use processes::{Capture, Process, Signal};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{free_address, free_ports, http, wait_for};

use crate::WAIT;

/// A running program of the manual. It is killed on drop.
struct Program {
    process: Process,
    output: Capture,
}

impl Program {
    /// Starts the program `name` in `folder`, with the arguments that `prepare` adds.
    fn start(name: &str, folder: &Path, prepare: impl FnOnce(&mut Command)) -> Self {
        let examples = test_support::programs_dir().join("examples");
        let path = examples.join(format!("manual-{name}"));
        assert!(path.exists(), "run these tests with make released-tests");

        let output = Capture::in_memory().unwrap();
        let mut command = processes::command(path);
        command.current_dir(folder).stdout(output.stdio().unwrap());
        prepare(&mut command);

        let process = Process::start(name, command, Capture::in_memory().ok()).unwrap();
        Self { process, output }
    }

    #[track_caller]
    fn wait_for<T>(&self, what: &str, poll: impl FnMut() -> Option<T>) -> T {
        let Some(found) = wait_for(WAIT, poll) else {
            let error = self.process.error_with_log(&format!("lacks {what}"));
            panic!("{error}\n{}", self.output.text());
        };
        found
    }

    /// Waits until `count` lines of the output contain `text`, and returns them.
    #[track_caller]
    fn lines_with(&self, text: &str, count: usize) -> Vec<String> {
        self.wait_for(text, || {
            let output = self.output.text();
            let found = output.lines().filter(|line| line.contains(text));
            let found: Vec<_> = found.take(count).map(str::to_owned).collect();
            (found.len() == count).then_some(found)
        })
    }

    /// Sends what ctrl-c sends, and expects a clean exit.
    fn interrupt(&self) {
        self.process.signal(Signal::INT);
        let status = self.process.wait(WAIT).unwrap();
        assert!(status.success(), "{}", self.process.read_log());
    }
}

/// Starts a program three times, with the arguments 1, 2 and 3.
fn start_three(name: &str) -> (TempDir, [Program; 3]) {
    let folder = tempfile::tempdir().unwrap();
    let base_port = free_ports(3).unwrap()[0] - 1;
    let nodes = ["1", "2", "3"].map(|id| {
        Program::start(name, folder.path(), |command| {
            command.arg(id).env("BASE_PORT", base_port.to_string());
        })
    });
    (folder, nodes)
}

/// A `Service` that is a cluster of one node.
struct Service {
    program: Program,
    http_port: u16,
}

impl Service {
    /// Starts the service, and waits until it is ready.
    fn start(name: &str, folder: &Path, flags: &[&str]) -> Self {
        let http_port = free_ports(1).unwrap()[0];
        let program = Program::start(name, folder, |command| {
            command.arg(format!("--http=127.0.0.1:{http_port}"));
            command.arg(format!("--at={}", free_address()));
            command.args(["--data=data", "--cluster-start=lead"]);
            command.arg("--propose-timeout=60s").args(flags);
        });

        program.wait_for("readiness", || http::get(http_port, "/readyz").ok());
        Self { program, http_port }
    }

    fn command(&self, command: &Value) -> Value {
        let answer = http::call(self.http_port, "POST /v1/commands", &command.to_string());
        answer.unwrap()["response"].take()
    }

    fn query(&self, query: &Value) -> Value {
        let answer = http::call(self.http_port, "POST /v1/queries", &query.to_string());
        answer.unwrap()["value"].take()
    }
}

#[test]
fn the_readme_delivers_three_greetings_in_one_order() {
    let (_folder, nodes) = start_three("readme");
    let delivered = nodes.each_ref().map(|it| it.lines_with("hello from", 3));

    assert_eq!(delivered[0], delivered[1]);
    assert_eq!(delivered[0], delivered[2]);
    for id in 1..=3 {
        assert!(delivered[0].concat().contains(&format!("hello from {id}")));
    }
}

#[test]
fn the_guide_applies_the_commands_of_all_nodes() {
    let (_folder, nodes) = start_three("guide");
    for node in &nodes {
        node.lines_with(" keys", 1);
        for id in 1..=3 {
            node.lines_with(&format!("(\"node {id}\", 42)"), 1);
        }
    }
}

#[test]
fn the_first_program_with_sqlite_counts_the_visits_of_all_nodes() {
    let (_folder, nodes) = start_three("sqlite");

    // A node prints one line for each visit of its own, so a higher count includes the visits of another node.
    for node in &nodes {
        node.wait_for("the visits of other nodes", || {
            let output = node.output.text();
            let (_, count) = output.rsplit_once("Ok([")?;
            let count: usize = count.split_once(']')?.0.parse().ok()?;
            (count > output.lines().count()).then_some(())
        });
    }
}

#[test]
fn the_service_for_notes_keeps_them_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start("notes", folder.path(), &[]);
    let put = |value| json!({"Put": {"key": "sky", "value": value}});
    assert_eq!(service.command(&put("grey")), Value::Null);
    assert_eq!(service.command(&put("blue")), "grey");
    service.program.interrupt();

    let service = Service::start("notes", folder.path(), &[]);
    assert_eq!(service.query(&json!("sky")), "blue");
}

#[test]
fn the_service_for_visits_serves_its_own_route() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start("visits", folder.path(), &["--keep-seconds=60"]);

    let (status, body) = http::exchange(service.http_port, "POST /visits", &[], "").unwrap();
    assert_eq!(status, 201, "{body}");
    service.program.interrupt();
}

#[test]
fn the_actors_archive_every_post() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start("actors", folder.path(), &["--archive=archive"]);
    assert_eq!(service.command(&json!({"text": "lunch at noon"})), 2);

    service.program.wait_for("the archived posts", || {
        let files = fs::read_dir(folder.path().join("archive")).ok()?;
        let mut posts: Vec<_> = files
            .flat_map(|file| fs::read_to_string(file?.path()))
            .collect();
        posts.sort();
        (posts == ["a node has started\n", "lunch at noon\n"]).then_some(())
    });
    service.program.interrupt();
}

#[test]
fn the_tutorial_holds_confirms_and_releases_seats() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start("tutorial", folder.path(), &[]);
    let hold =
        |seat, guest, seconds| json!({"Hold": {"seat": seat, "guest": guest, "seconds": seconds}});

    service.command(&hold("A1", "ann", 3600));
    let confirm = json!({"Confirm": {"seat": "A1", "guest": "ann"}});
    assert_eq!(service.command(&confirm), "confirmed");
    let check_in = json!({"CheckIn": {"seat": "A1"}});
    assert_eq!(service.command(&check_in), "checked in");

    let taken = hold("A1", "bob", 3600).to_string();
    let (status, body) =
        http::exchange(service.http_port, "POST /v1/commands", &[], taken).unwrap();
    assert!(
        status == 422 && body.contains("this seat is taken"),
        "{body}"
    );
    let expected = json!({"guest": "ann", "confirmed": true});
    assert_eq!(service.query(&json!("A1")), expected);

    service.command(&hold("A2", "bob", 1));
    service.program.wait_for("the end of the hold", || {
        service.query(&json!("A2")).is_null().then_some(())
    });
}
