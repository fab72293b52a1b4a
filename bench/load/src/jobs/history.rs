//! Times reading a whole history through each interface: the commands of a log, the rows of a table, and the chat.
//!
//! The plain tools read the same values from a SQLite file. The nodes are the only voters of their clusters.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use actix::prelude::*;
use anyhow::{Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _};
use processes::{Process, Signal, command};
use raft_actor::{Config, Delivered, Position, Propose, Raft, Subscribe, Update};
use raft_http::{Api, Client, LogEvent};
use raft_sqlite::{Connection, Db};
use test_support::free_address;
use tokio::sync::oneshot;

use super::plain::PlainTool;
use super::table::Round;
use super::{Run, python, random_value, time};

const QUERY: &str = "SELECT value FROM items";
const COMMANDS_PER_BATCH: usize = 1000;
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The same values in the form that each interface reads.
struct History<'a> {
    folder: &'a Path,
    count: usize,
    system: SystemRunner,
    log: Raft,
    url: String,
    db: Db,
    chat_address: String,
}

pub(super) fn measure(run: &mut Run, rows: u64) -> Result<()> {
    let folder = run.create_folder()?;
    let values: Vec<_> = (0..rows).map(|_| random_value()).collect();
    let file = folder.path().join("plain.db");
    write_table(&file, &values)?;
    let lines = folder.path().join("lines");
    fs::write(&lines, values.join("\n") + "\n")?;

    let system = System::new();
    let log = system.block_on(start_log(&folder.path().join("log"), values))?;
    let server = system.block_on(raft_http::serve("127.0.0.1:0", &log, Api::new()))?;
    let config = Config::at(free_address()).data_dir(folder.path().join("db"));
    let history = History {
        folder: folder.path(),
        count: rows as usize,
        log,
        url: server.url().to_owned(),
        db: system.block_on(Db::start(config.lead().first_state(&file)))?,
        system,
        chat_address: free_address(),
    };
    let chat = run.programs.join("demo-chat");
    history.time_chat(&chat, File::open(lines)?.into())?;

    let csv = PlainTool::SqliteCsv(QUERY);
    for _ in 0..run.rounds {
        let mut add = |job: &str, tool: PlainTool, seconds: f64| {
            let round = Round::without_baseline(seconds, tool.time(&file)?);
            run.table
                .add(format!("{rows} rows: {job}"), tool.name(), round);
            anyhow::Ok(())
        };

        add("the log, to an actor", csv, history.time_actor()?)?;
        add(
            "the log, with `Raft::updates`",
            csv,
            history.time_updates()?,
        )?;
        add(
            "the log, with `Client::events`",
            csv,
            history.time_events()?,
        )?;
        let seconds = python::time_follow(&history.url, rows)?;
        add("the log, with Python's `follow`", csv, seconds)?;
        let seconds = history.time_chat(&chat, Stdio::null())?;
        add("the start of the chat, with its history", csv, seconds)?;
        add("`Db::query`", csv, history.time_query()?)?;
        let seconds = history.time_backup()?;
        add("`Db::backup`", PlainTool::SqliteBackup, seconds)?;
    }

    history.system.block_on(history.log.shutdown())?;
    Ok(history.system.block_on(history.db.raft().shutdown())?)
}

fn write_table(file: &Path, values: &[String]) -> Result<()> {
    let db = Connection::open(file)?;
    db.execute_batch("CREATE TABLE items (id INTEGER PRIMARY KEY, value); BEGIN")?;
    for value in values {
        db.prepare_cached("INSERT INTO items (value) VALUES (?1)")?
            .execute([value])?;
    }
    Ok(db.execute_batch("COMMIT")?)
}

async fn start_log(folder: &Path, values: Vec<String>) -> Result<Raft> {
    let raft = Raft::start(Config::at(free_address()).lead().data_dir(folder)).await?;
    for batch in values.chunks(COMMANDS_PER_BATCH) {
        let commands = batch.iter().map(|value| Propose::new(value.clone()));
        for outcome in raft.propose_batch(commands).await {
            outcome?;
        }
    }
    Ok(raft)
}

impl History<'_> {
    fn time(&self, job: impl Future<Output = Result<()>>) -> Result<f64> {
        time(|| self.system.block_on(job))
    }

    fn time_actor(&self) -> Result<f64> {
        self.time(async {
            let (done, has_all) = oneshot::channel();
            let counter = Counter {
                missing: self.count,
                done: Some(done),
            };
            let to = counter.start().recipient::<Delivered>();
            self.log.addr().send(Subscribe::from_start(to)).await??;
            Ok(has_all.await?)
        })
    }

    fn time_updates(&self) -> Result<f64> {
        self.time(async {
            let mut updates = self.log.updates(Position::Start).await?;
            let mut missing = self.count;
            while missing > 0 {
                missing -= usize::from(matches!(updates.recv().await?, Update::Command { .. }));
            }
            Ok(())
        })
    }

    fn time_events(&self) -> Result<f64> {
        self.time(async {
            let events = Client::new([&self.url])?.events("start");
            let commands = events
                .try_filter(|event| std::future::ready(matches!(event, LogEvent::Command(_))));
            Ok(commands
                .take(self.count)
                .try_for_each(async |_| Ok(()))
                .await?)
        })
    }

    fn time_query(&self) -> Result<f64> {
        self.time(async {
            let values = self.db.query(QUERY, [], |row| row.get::<_, String>(0));
            ensure!(values.await?.len() == self.count, "rows are missing");
            Ok(())
        })
    }

    fn time_backup(&self) -> Result<f64> {
        let file = self.folder.join("backup");
        let seconds = self.time(async { Ok(self.db.backup(&file).await?) })?;
        fs::remove_file(file)?;
        Ok(seconds)
    }

    /// Starts the chat with the lines of `input`, and returns the seconds until it has printed all messages.
    fn time_chat(&self, program: &Path, input: Stdio) -> Result<f64> {
        let mut chat = command(program);
        chat.args(["lead", "--plain", "--at", &self.chat_address, "--data"]);
        chat.arg(self.folder.join("chat"));
        chat.stdin(input).stdout(Stdio::piped());

        let chat = Process::logging_to(&self.folder.join("chat.log"), "the chat", chat)?;
        let mut lines = BufReader::new(chat.stdout()?).lines();
        let seconds = time(|| {
            let printed = lines.by_ref().take(self.count).count();
            ensure!(printed == self.count, chat.error_with_log("has ended"));
            Ok(())
        })?;

        chat.signal(Signal::TERM);
        chat.wait(STOP_TIMEOUT)?;
        Ok(seconds)
    }
}

/// Reports when it has received a number of commands.
struct Counter {
    missing: usize,
    done: Option<oneshot::Sender<()>>,
}

impl Actor for Counter {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Counter {
    type Result = ();

    fn handle(&mut self, _: Delivered, _: &mut Context<Self>) {
        self.missing -= 1;
        if self.missing == 0
            && let Some(done) = self.done.take()
        {
            let _ = done.send(());
        }
    }
}
