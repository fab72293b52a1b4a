//! A whole service on SQLite: a typed command, migrations, and an HTTP server on which `raftctl sql` works.

use std::path::PathBuf;
use std::process::ExitCode;

use raft_actor::OnDisk;
use raft_http::{Api, Service};
use raft_sqlite::{Application, Connection, Context, Db, Error, Migration, Options, Sqlite};
use serde::{Deserialize, Serialize};

const SCHEMA: &str = "CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT NOT NULL, placed DEFAULT CURRENT_TIMESTAMP)";

#[derive(clap::Args)]
struct Flags {
    /// A further migration, as a later release of the program would have it.
    #[arg(long, value_name = "FILE")]
    migration: Vec<PathBuf>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Place { item: String },
}

struct Orders;

impl Application for Orders {
    type Command = Command;
    /// The id of the order.
    type Response = i64;

    fn apply(db: &Connection, _: Context, Command::Place { item }: &Command) -> Result<i64, Error> {
        db.execute("INSERT INTO orders (item) VALUES (?1)", [item])?;
        Ok(db.last_insert_rowid())
    }
}

fn main() -> ExitCode {
    let (service, flags) = Service::with_flags::<Flags>();
    service
        .migrate(async move |raft| {
            let mut migrations = vec![Migration::new("orders", SCHEMA)];
            for file in &flags.migration {
                let sql = std::fs::read_to_string(file)?;
                migrations.push(Migration::new(file.to_string_lossy(), sql));
            }

            Db::<Orders>::new(raft).migrate(&migrations).await?;
            Ok(())
        })
        .run(Db::<Orders>::with(Options::new()), |_| {
            Api::of::<OnDisk<Sqlite<Orders>>>()
        })
}
