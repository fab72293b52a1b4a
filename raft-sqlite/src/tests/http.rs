//! Queries over HTTP.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use raft_actor::{LogIndex, Update};
use raft_http::{Api, Server};
use serde_json::{Value, json};
use test_cluster::Cluster;
use test_support::asynchronous::wait_until;
use test_support::http::{connect, receive_head, write_request};
use tokio::task::spawn_blocking;

use super::cluster::select;
use super::rows;
use crate::{Application, Connection, Context, Db, Error, Options, Sqlite};

const QUERY: &str = "POST /v1/queries";
const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n";

/// Stores the index of the last command.
struct LastIndex;

impl Application for LastIndex {
    type Command = ();
    type Response = ();

    fn apply(db: &Connection, at: Context, (): &()) -> Result<(), Error> {
        Ok(db.execute_batch(&format!("UPDATE last SET entry = {}", at.index))?)
    }
}

/// Returns a node, its server, and the number of running queries. A query is SQL, which runs in two separate reads.
async fn serve(cluster: &Cluster) -> (Db<LastIndex>, Server, Arc<AtomicUsize>) {
    let config = cluster.config(1);
    let options = Options::new().initial_schema("CREATE TABLE last AS SELECT 0 AS entry");
    let db = Db::<LastIndex>::start_with(config, options).await.unwrap();
    db.apply(&()).await.unwrap();
    let running = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&running);
    let api = Api::new().blocking_queries(
        |sqlite: &Sqlite<LastIndex>| Ok(sqlite.reader()),
        move |reader, sql: String, _| {
            count.fetch_add(1, SeqCst);
            let [first, second] = [(); 2].map(|()| reader.read(|db| rows(db, &sql)));
            count.fetch_sub(1, SeqCst);
            Ok([first?, second?])
        },
    );
    let server = raft_http::serve("127.0.0.1:0", db.raft(), api)
        .await
        .unwrap();
    (db, server, running)
}

struct Client(TcpStream);

impl Client {
    fn new(server: &Server) -> Self {
        Self(connect(server.addresses()[0].port()).unwrap())
    }

    fn send(&mut self, sql: &str) {
        write_request(&self.0, QUERY, &[], json!(sql).to_string()).unwrap();
    }

    fn receive(&mut self) -> Value {
        let response = receive_head(self.0.try_clone().unwrap(), QUERY);
        response.unwrap().json().unwrap()
    }

    /// Returns the index of an answer, and the index of the last command that the answer contains.
    fn query_last_index(&mut self) -> (u64, u64) {
        self.send("SELECT entry FROM last");
        let answer = self.receive();
        assert_eq!(answer["value"][0], answer["value"][1], "{answer}");
        let command = answer["value"][0].as_str().unwrap().parse().unwrap();
        (answer["index"].as_u64().unwrap(), command)
    }

    /// Returns at least `count` answers of [`Self::query_last_index`], with a write between the first and the last.
    fn query_during_writes(&mut self, count: usize) -> Vec<(u64, u64)> {
        let mut answers: Vec<_> = (1..count).map(|_| self.query_last_index()).collect();
        test_support::wait_until("a concurrent write", || {
            answers.push(self.query_last_index());
            answers.first() != answers.last()
        });
        answers
    }
}

/// Each of ten clients sends `count` queries, while commands are applied.
async fn check_positions(count: usize) {
    let cluster = Cluster::in_folders(1);
    let (db, server, _) = serve(&cluster).await;

    let is_done = AtomicBool::new(false);
    let queries = async {
        let clients = (0..10).map(|_| {
            let mut client = Client::new(&server);
            spawn_blocking(move || client.query_during_writes(count))
        });
        let seen = futures_util::future::join_all(clients).await;
        is_done.store(true, SeqCst);
        seen
    };
    let writes = async {
        for _ in (0..1_000_000).take_while(|_| !is_done.load(SeqCst)) {
            db.apply(&()).await.unwrap();
        }
    };
    let (seen, ()) = tokio::join!(queries, writes);

    // An answer can also be at an internal entry.
    let log = db.raft().applied_log().await.unwrap();
    let mut commands = BTreeSet::new();
    let mut position = LogIndex::ZERO;
    while position < log.last_index() {
        let (updates, last) = log.read_after(position, 1 << 20).await.unwrap();
        commands.extend(
            updates
                .filter(|it| matches!(it, Update::Command { .. }))
                .map(|it| it.index().0),
        );
        position = last;
    }

    for indexes in seen.into_iter().map(Result::unwrap) {
        for (index, command) in &indexes {
            assert_eq!(
                commands.range(..=index).next_back(),
                Some(command),
                "at {index}"
            );
        }
        assert!(indexes.is_sorted(), "{indexes:?}");
    }

    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn every_answer_matches_its_position_under_concurrent_writes() {
    check_positions(100).await;
}

#[tokio::test]
async fn abandoned_queries_end_and_block_no_other_read() {
    let cluster = Cluster::in_folders(1);
    let (db, server, running) = serve(&cluster).await;
    let mut clients: Vec<_> = (0..9).map(|_| Client::new(&server)).collect();
    clients.iter_mut().for_each(|client| client.send(ENDLESS));
    wait_until("the queries", async || running.load(SeqCst) == 9).await;
    assert_eq!(select(&db, "SELECT 1").await, "1");
    let mut half_closed = clients.remove(0);
    half_closed.0.shutdown(Shutdown::Write).unwrap();
    drop(clients);
    wait_until("their end", async || running.load(SeqCst) == 0).await;
    assert!(
        half_closed.receive()["detail"]
            .as_str()
            .unwrap()
            .contains("cancelled")
    );
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn abandoned_merged_queries_end() {
    let cluster = Cluster::in_folders(1);
    let (db, server, running) = serve(&cluster).await;

    let mut client = Client::new(&server);
    let body = format!("{}\n", json!(ENDLESS)).repeat(2);
    let headers = format!(
        "Content-Type: application/x-ndjson\r\nContent-Length: {}",
        body.len()
    );
    write!(client.0, "{QUERY} HTTP/1.1\r\n{headers}\r\n\r\n{body}").unwrap();
    wait_until("the queries", async || running.load(SeqCst) == 2).await;

    client.0.shutdown(Shutdown::Write).unwrap();
    wait_until("their end", async || running.load(SeqCst) == 0).await;
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn a_query_waits_for_the_wal_while_commands_continue() {
    let cluster = Cluster::in_folders(1);
    let (db, server, _) = serve(&cluster).await;
    let pool = db
        .raft()
        .read(|it: &Sqlite<LastIndex>| Arc::clone(&it.pool))
        .await
        .unwrap()
        .value;
    assert!(pool.pause_reads(Duration::ZERO, Duration::from_secs(600)));
    let mut client = Client::new(&server);
    let answer = spawn_blocking(move || client.query_last_index());
    for _ in 0..20 {
        db.apply(&()).await.unwrap();
    }
    assert!(!answer.is_finished());
    pool.resume_reads();
    let pinned = db.raft().read(Sqlite::<LastIndex>::reader).await.unwrap();
    assert_eq!(answer.await.unwrap(), (pinned.index.0, pinned.index.0));

    // Outside a server, only the first read is pinned, so that a handle that is kept does not stop the WAL.
    db.apply(&()).await.unwrap();
    let seen = [(); 2].map(|()| {
        pinned
            .value
            .read(|db| rows(db, "SELECT entry FROM last"))
            .unwrap()
    });
    assert_eq!(
        seen,
        [pinned.index, pinned.index.next()].map(|index| index.to_string())
    );
    db.raft().shutdown().await.unwrap();
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn every_answer_matches_its_position_under_concurrent_writes() {
        check_positions(900).await;
    }
}
