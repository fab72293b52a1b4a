//! Measures how the time of an extraction and of an operator's query grows with their size.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use raft_actor::Config;
use raft_actor::service::Extraction;
use raft_http::wire::{Json, SqlRows};
use raft_http::{Access, Api, Client, HttpConfig, Method};
use raft_sqlite::{Db, Options};

/// The trigger refuses 1% of the commands, and rolls back their transaction.
const SCHEMA: &str = "CREATE TABLE items (id INTEGER PRIMARY KEY, name DEFAULT (hex(randomblob(8))));
    CREATE TRIGGER refuse BEFORE INSERT ON items WHEN new.id % 100 = 0 BEGIN SELECT RAISE(ROLLBACK, 'refused'); END";
const ROUNDS: usize = 5;

/// Prints the medians for each size.
pub(crate) fn run() -> Result<()> {
    let system = actix::System::new();
    for commands in [400, 4_000, 40_000, 400_000] {
        let [extraction, query] = system.block_on(measure(commands))?.map(|mut times| {
            times.sort();
            times[ROUNDS / 2]
        });
        println!(
            "{commands} commands: {extraction:.1?} for the extraction, and {query:.1?} for a query of all rows"
        );
    }
    Ok(())
}

async fn measure(commands: u32) -> Result<[Vec<Duration>; 2]> {
    let folder = tempfile::tempdir()?;
    let options = Options::new().initial_schema(SCHEMA);
    let data = folder.path().join("data");
    let config = Config::at("memory/console:1").lead().data_dir(&data);
    let db: Db = Db::start_with(config, options.clone()).await?;
    for first in (0..commands).step_by(100) {
        join_all(
            (first..first + 100).map(|id| db.execute("INSERT INTO items (id) VALUES (?1)", [id])),
        )
        .await;
    }
    let http = HttpConfig::new("127.0.0.1:0").access(Access::new().allow_sql(true));
    let server = raft_http::serve(http, db.raft(), Api::new()).await?;
    let client = Client::new([server.url()])?;
    let query = Json::new(&serde_json::json!({ "sql": "SELECT * FROM items" }))?;
    let mut extractions = Vec::new();
    let mut queries = Vec::new();
    for round in 0..ROUNDS {
        let began = Instant::now();
        Extraction::new(&data).write(
            <Db>::with(options.clone()),
            folder.path().join(round.to_string()),
        )?;
        extractions.push(began.elapsed());
        let began = Instant::now();
        let result: SqlRows = client
            .call(Method::POST, "/v1/sql/query", Some(&query))
            .await?;
        queries.push(began.elapsed());
        ensure!(
            result.rows.len() as u32 == commands / 100 * 99,
            "rows are missing"
        );
    }
    db.raft().shutdown().await?;
    Ok([extractions, queries])
}
