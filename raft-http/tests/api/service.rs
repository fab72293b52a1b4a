//! The startup code and the tasks of a `Service`. The example `kv` and `make recipes` test more of its signals.

mod actors;

use std::net::TcpStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use raft_actor::{EntryContext, Raft, SimpleStateMachine};
use raft_http::{Api, Service};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;
use test_support::http::{exchange, port_in, send};

use crate::support::eventually;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Seat {
    number: u32,
}

impl SimpleStateMachine for Seat {
    type Command = Self;
    type Response = ();

    fn apply(&mut self, _: EntryContext, seat: Self) {
        *self = seat;
    }
}

fn run(extend: impl FnOnce(Service) -> Service) -> ExitCode {
    let cluster = Cluster::in_folders(1);
    let service = extend(Service::new(cluster.config(1), "127.0.0.1:0"));
    service.run(Seat::default(), |_| {
        Api::of::<Seat>().queries(|own: &Seat, asked: Seat| own.number == asked.number)
    })
}

/// Returns the statuses of a probe, a report, a command and a query.
async fn statuses(raft: &Raft, json: &str) -> [u16; 4] {
    let report = raft.report().await.unwrap();
    let port = port_in(&format!("{}/", report.members[0].labels["url"])).unwrap();
    [
        ("GET /readyz", ""),
        ("GET /v1/node", ""),
        ("POST /v1/commands", json),
        ("POST /v1/queries", json),
    ]
    .map(|(route, body)| send(port, route, &[], body).unwrap().status)
}

#[test]
fn clients_wait_for_the_startup_code_and_unknown_fields_are_refused() {
    let code = run(|service| {
        service
            .after_start(async |raft| {
                assert_eq!(
                    statuses(&raft, r#"{"number":1}"#).await,
                    [503, 200, 503, 503]
                );
                Ok(())
            })
            .task(async |raft| {
                assert_eq!(statuses(&raft, r#"{"number":1}"#).await, [200; 4]);
                assert_eq!(
                    statuses(&raft, r#"{"number":1,"row":2}"#).await[2..],
                    [400; 2]
                );
                Ok(raft.shutdown().await?)
            })
    });
    assert_eq!(code, ExitCode::SUCCESS);
}

/// The next release of the program.
#[derive(Clone, Default, Serialize, Deserialize)]
struct NewerSeat;

impl SimpleStateMachine for NewerSeat {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) {}

    fn supported_version(&self) -> u32 {
        1
    }
}

#[test]
fn a_program_that_is_too_old_to_run_its_startup_code_says_so() {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let newer = Raft::start_with(config.clone(), NewerSeat).await.unwrap();
        eventually(async || (newer.versions().await.unwrap().machine == 1).then_some(())).await;
        newer.shutdown().await.unwrap();
    });

    let (sender, started) = std::sync::mpsc::channel();
    let port = test_support::free_ports(1).unwrap()[0];
    let older = std::thread::spawn(move || {
        Service::new(config, format!("127.0.0.1:{port}"))
            .after_start(async |raft| Ok(raft.read_index().await.map(drop)?))
            .run(Seat::default(), |raft| {
                sender.send(raft.clone()).unwrap();
                Api::of::<Seat>()
            })
    });

    let raft = started.recv().unwrap();
    test_support::wait_until("the cause", || {
        let response = send(port, "POST /v1/commands", &[], r#"{"number":1}"#).unwrap();
        let problem = response.json().unwrap();
        problem["code"] == "not_ready" && problem["detail"].to_string().contains("too old")
    });

    runtime.block_on(raft.shutdown()).unwrap();
    let _exit_code = older.join().unwrap();
}

#[test]
fn the_exit_code_says_whether_a_restart_can_help() {
    assert_eq!(
        run(|it| it.after_start(async |_| Err("a wrong migration".into()))),
        2.into()
    );
    assert_eq!(
        run(|it| it.configure(|config| config.listen("nowhere"))),
        2.into()
    );
    assert_eq!(
        run(|it| it.task(async |_| Err("a failed task".into()))),
        1.into()
    );
    assert_eq!(
        run(|it| it.task(async |_| panic!("as the test wants it"))),
        1.into()
    );
}

#[test]
fn a_panic_in_the_api_closure_shuts_the_node_down() {
    let cluster = Cluster::in_folders(1);
    let mut node = None;
    let service = Service::new(cluster.config(1), "127.0.0.1:0");
    let api = |raft: &Raft| {
        node = Some(raft.clone());
        panic!("as the test wants it")
    };
    catch_unwind(AssertUnwindSafe(|| service.run(Seat::default(), api))).unwrap_err();
    // The folder and the address are free, although a handle still exists.
    let service = Service::new(cluster.config(1), "127.0.0.1:0")
        .task(async |raft| Ok(raft.shutdown().await?));
    assert_eq!(
        service.run(Seat::default(), |_| Api::new()),
        ExitCode::SUCCESS
    );
    assert!(node.is_some());
}

/// Returns whether the calling test has a process of its own, and otherwise runs it in one. A signal would also stop the
/// services of the other tests.
#[cfg(unix)]
fn is_own_process() -> bool {
    if std::env::var_os("IS_SERVICE_PROCESS").is_some() {
        return true;
    }

    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env("IS_SERVICE_PROCESS", "1")
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&output.stdout).contains(" 1 passed"),
        "{output:?}"
    );
    false
}

#[cfg(unix)]
fn send_sigterm() {
    let pid = rustix::process::getpid();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
}

#[cfg(unix)]
#[test]
fn a_request_with_two_writes_finishes_after_sigterm() {
    use raft_http::Right;
    use raft_http::axum::{Router, routing::post};

    if !is_own_process() {
        return;
    }

    let cluster = Cluster::in_folders(1);
    let (sender, responses) = std::sync::mpsc::channel();
    let address = std::sync::Arc::new(std::sync::OnceLock::new());
    let announced = std::sync::Arc::clone(&address);
    let service = Service::new(cluster.config(1), "127.0.0.1:0").on_serving(move |_, server| {
        let address = *announced.get_or_init(|| server.addresses()[0]);
        std::thread::spawn(move || {
            let (_, response) = exchange(address.port(), "POST /move", &[], "").unwrap();
            sender.send(response).unwrap();
        });
    });
    let code = service.run(Seat::default(), |raft| {
        let raft = raft.clone();
        let write_twice = async move || {
            raft.apply::<Seat>(&Seat { number: 1 }).await.unwrap();
            send_sigterm();
            // The server stops listening when its shutdown begins.
            for _ in (0..10_000).take_while(|_| TcpStream::connect(address.wait()).is_ok()) {
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
            format!("{:?}", raft.apply::<Seat>(&Seat { number: 2 }).await)
        };
        Api::new().routes(
            Right::Write,
            Router::new().route("/move", post(write_twice)),
        )
    });
    assert_eq!(code, ExitCode::SUCCESS);
    let response = responses.recv_timeout(test_support::TIMEOUT).unwrap();
    assert!(response.ends_with("Ok(())"), "{response}");
}

/// Sends SIGTERM to its own process during the start, and then blocks.
#[cfg(unix)]
#[derive(Clone, Default, Serialize, Deserialize)]
struct SlowStart;

#[cfg(unix)]
impl SimpleStateMachine for SlowStart {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) {}

    fn version_changed(&mut self, _: u32, _: u32) {
        send_sigterm();
        std::thread::sleep(test_support::TIMEOUT);
        panic!("the service has waited for its state machine");
    }
}

#[cfg(unix)]
#[test]
fn sigterm_ends_a_start_whose_state_machine_blocks() {
    if !is_own_process() {
        return;
    }

    let cluster = Cluster::in_folders(1);
    let service = Service::new(cluster.config(1), "127.0.0.1:0");
    assert_eq!(service.run(SlowStart, |_| Api::new()), ExitCode::SUCCESS);
}
