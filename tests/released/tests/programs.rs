//! Runs the released examples as their README described, and checks their output.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use harness::releases::Release;
use test_support::http::exchange;

use crate::{WAIT, program, run};

/// Returns a hard link to the binary that contains all released examples. The link's name selects the example.
pub(crate) fn example(name: &str, release: Release) -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let all = tests.ancestors().nth(2).unwrap().join("examples/released");
    assert!(all.exists(), "run these tests with make released-tests");
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("released");
    fs::create_dir_all(&folder).unwrap();
    let program = folder.join(format!("{name}-{}", release.name));
    // Remove the link to an earlier build, if there is one.
    let _ = fs::remove_file(&program);
    fs::hard_link(all, &program).unwrap();
    program
}

/// Runs an example, asserts that it succeeds, and returns the lines of its output.
fn lines(name: &str, release: Release) -> Vec<String> {
    let (code, printed, error) = run(&mut Command::new(example(name, release)));
    assert_eq!(code, Some(0), "{name} of {release:?}:\n{printed}{error}");
    printed.lines().map(str::to_owned).collect()
}

fn first_release() -> Release {
    Release::all().next().unwrap()
}

/// The release with this name, and all later ones.
fn releases_from(name: &str) -> impl Iterator<Item = Release> {
    let oldest = Release::named(name).unwrap();
    Release::all().filter(move |release| *release >= oldest)
}

/// The text after `mark` in each line that contains it.
fn text_after<'a>(lines: &'a [String], mark: &str) -> Vec<&'a str> {
    let found = lines.iter().filter_map(|line| line.split_once(mark));
    found.map(|(_, rest)| rest).collect()
}

fn number(text: &str) -> u64 {
    text.parse().unwrap()
}

#[test]
fn dinner() {
    let lines = lines("dinner", first_release());
    let [agreed] = text_after(&lines, "agreed: ")[..] else {
        panic!("{lines:#?}");
    };
    assert_eq!(text_after(&lines, "and hears: "), [agreed; 4], "{lines:#?}");
    assert_eq!(text_after(&lines, "reads: "), [agreed; 3], "{lines:#?}");
}

#[test]
fn counter() {
    let lines = lines("counter", first_release());
    assert_eq!(
        text_after(&lines, " led, and is killed").len(),
        6,
        "{lines:#?}"
    );
    let added: u64 = text_after(&lines, " has added ")
        .into_iter()
        .map(number)
        .sum();
    let counter = text_after(&lines, " were added, and the counter says ");
    assert_eq!(counter, [added.to_string()], "{lines:#?}");
}

#[test]
fn tail() {
    let lines = lines("tail", first_release());
    assert_eq!(lines.last().unwrap(), "20 orders, 20 mails");
    let again = text_after(&lines, "handed over again, and done already: ");
    assert_eq!(again, ["order 8"], "{lines:#?}");
}

/// Each of these programs checks its own result, and fails if it is wrong.
#[test]
fn programs_that_check_their_own_result() {
    for (name, oldest, last) in [
        ("dinner", "fcc1f02", "all nodes agree on "),
        ("counter", "fcc1f02", " increments, and the counter is "),
        ("tail", "fcc1f02", "20 orders, 20 mails"),
        ("store", "bd4b8758", "committed entry "),
    ] {
        for release in releases_from(oldest) {
            let lines = lines(name, release);
            assert!(lines.last().unwrap().contains(last), "{lines:#?}");
        }
    }
}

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

#[test]
fn first() {
    Release::all().for_each(run_first);
}

#[test]
fn locks() {
    releases_from("bd4b8758").for_each(run_locks);
}

fn run_locks(release: Release) {
    let folder = tempfile::tempdir().unwrap();
    let at = format!("--at=127.0.0.1:{}", test_support::free_ports(1).unwrap()[0]);
    let mut command = Command::new(example("locks", release));
    command.args([&at, "--data=data", "--cluster-start=lead"]);
    let locks = Running::start(command.current_dir(&folder).stdin(Stdio::piped()));
    let mut input = locks.process.stdin.as_ref().unwrap();
    writeln!(input, "acquire a 600\nacquire a 600").unwrap();
    let [_usage, first, second] = [(); 3].map(|()| locks.line());
    assert!(first.starts_with("acquired a with token "), "{first}");
    assert!(second.contains("the lock is held"), "{second}");
}

fn run_first(release: Release) {
    let base_port = test_support::free_ports(3).unwrap()[0] - 1;
    let (program, folder) = (example("first", release), tempfile::tempdir().unwrap());
    let start = |id: u64| {
        let mut command = Command::new(&program);
        Running::start(
            command
                .args([id.to_string(), base_port.to_string()])
                .current_dir(&folder),
        )
    };
    let nodes = [1, 2, 3].map(start);
    let delivered = nodes.each_ref().map(|node| {
        let lines = std::iter::repeat_with(|| node.line());
        let delivered = lines.filter(|line| !line.starts_with("committed at "));
        delivered.take(3).collect::<Vec<_>>()
    });
    assert_eq!(delivered[0], delivered[1]);
    assert_eq!(delivered[0], delivered[2]);
    for id in 1..=3 {
        let hello = format!(" hello from {id}");
        assert!(delivered[0].iter().any(|line| line.ends_with(&hello)));
    }
}

/// Builds the arguments of `kv` from its HTTP address, node address and folder, and the members to join.
type KvArguments = fn([&str; 3], &[&str]) -> Vec<String>;

const KV_6500476: KvArguments = |own, members| {
    let words = own.iter().chain(members);
    words.map(|&word| word.to_owned()).collect()
};

const KV_FCC1F02: KvArguments = |[http, at, data], members| {
    let mut words = ["--http", http, "--at", at, "--data", data]
        .map(str::to_owned)
        .to_vec();
    if !members.is_empty() {
        words.extend(["--join".to_owned(), members.join(",")]);
    }
    words
};

#[test]
fn kv() {
    run_kv(&example("kv", first_release()), KV_6500476);
    for release in releases_from("fcc1f02") {
        run_kv(&example("kv", release), KV_FCC1F02);
    }
}

#[test]
fn current_kv_supports_released_arguments_and_routes() {
    run_kv(&program("kv"), KV_6500476);
    run_kv(&program("kv"), KV_FCC1F02);
}

/// Starts two `kv` nodes, of which the second joins and later leaves, and uses every HTTP route.
fn run_kv(program: &Path, arguments: KvArguments) {
    let folder = tempfile::tempdir().unwrap();
    let ports = test_support::free_ports(3).unwrap();
    let [one, two, unused] = [0, 1, 2].map(|n| format!("127.0.0.1:{}", ports[n]));
    let start = |address: &str, members: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments(["127.0.0.1:0", address, address], members));
        let node = Running::start(command.current_dir(&folder).env("RUST_LOG", "error"));
        let line = node.line();
        let (_, http) = line.split_once(" serves http://").unwrap();
        (node, http.strip_suffix("/kv/").unwrap().to_owned())
    };
    let (_first, first_http) = start(&one, &[]);
    let (mut second, second_http) = start(&two, &[&unused, &one]);
    assert_eq!(http_request(&first_http, "PUT", "/kv/a", "1").0, 200);
    assert_eq!(
        http_request(&second_http, "GET", "/kv/a", ""),
        (200, "1".into())
    );
    assert_eq!(
        http_request(&second_http, "GET", "/kv/a?stale", ""),
        (200, "1".into())
    );
    assert_eq!(http_request(&second_http, "GET", "/kv/b", "").0, 404);
    let (_, members) = http_request(&second_http, "GET", "/members", "");
    assert!(members.contains(&format!("node 2 at {two}: ")), "{members}");
    if !program.ends_with("kv-6500476") {
        let (_, metrics) = http_request(&first_http, "GET", "/metrics", "");
        assert!(metrics.contains("\nraft_is_leader{"), "{metrics}");
    }
    assert_eq!(http_request(&second_http, "POST", "/leave", "").0, 200);
    assert!(second.process.wait().unwrap().success());
    assert_eq!(
        http_request(&first_http, "DELETE", "/kv/a", ""),
        (200, "1".into())
    );
}

/// Sends an HTTP request, and returns the status and body of the response.
pub(crate) fn http_request(http: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let port = http.rsplit_once(':').unwrap().1.parse().unwrap();
    let host = if path.starts_with("/v1/") {
        "host: localhost"
    } else {
        "host: kv"
    };
    let (status, body) = exchange(port, &format!("{method} {path}"), &[host], body).unwrap();
    (status, body.trim_end().to_owned())
}
