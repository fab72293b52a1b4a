//! The startup code and the tasks of a `Service`. The example `kv` and `make recipes` test its signals.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::ExitCode;

use raft_actor::testing::TestCluster;
use raft_actor::{ApplyError, EntryContext, NodeId, Raft, SimpleStateMachine};
use raft_http::{Api, Service};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Seat {
    number: u32,
}

impl SimpleStateMachine for Seat {
    type Command = Self;
    type Response = ();

    fn apply(&mut self, _: EntryContext, seat: Self) -> Result<(), ApplyError> {
        *self = seat;
        Ok(())
    }
}

fn run(extend: impl FnOnce(Service) -> Service) -> ExitCode {
    let cluster = TestCluster::new(1).unwrap();
    let service = extend(Service::new(cluster.config(NodeId(1)), "127.0.0.1:0"));
    service.run(Seat::default(), |_| {
        Api::of::<Seat>().queries(|own: &Seat, asked: Seat| own.number == asked.number)
    })
}

/// Returns the statuses of a probe, a report, a command and a query.
async fn statuses(raft: &Raft, json: &str) -> [u16; 4] {
    let report = raft.report().await.unwrap();
    let address = report.members[0].labels["url"].trim_start_matches("http://");
    [
        ("GET /readyz", ""),
        ("GET /v1/node", ""),
        ("POST /v1/commands", json),
        ("POST /v1/queries", json),
    ]
    .map(|(route, body)| {
        let headers = format!(
            "host: localhost\r\ncontent-type: application/json\r\ncontent-length: {}",
            body.len()
        );
        let (mut stream, mut start) = (TcpStream::connect(address).unwrap(), [0; 12]);
        stream
            .write_all(format!("{route} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())
            .unwrap();
        stream.read_exact(&mut start).unwrap();
        String::from_utf8_lossy(&start[9..]).parse().unwrap()
    })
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
