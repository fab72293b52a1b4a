//! Key-value state machines in memory and on disk. Each command sets a key, and its response is the previous value.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::Addr;
use anyhow::Result;
use examples::rocks::{self, Rocks};
use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, Fatal, OnDisk, RaftActor,
    SimpleStateMachine,
};
use raft_http::Api;
use raft_sqlite::rusqlite::OptionalExtension as _;
use raft_sqlite::{Connection, Context, Db, Error, Options};
use serde::{Deserialize, Serialize};

/// The state machine of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// A plain log.
    #[default]
    None,
    /// A `BTreeMap`, which is cloned for each snapshot.
    Map,
    /// An `imbl::OrdMap`, whose clones share their memory.
    PersistentMap,
    /// A table in SQLite.
    Sqlite,
    /// A RocksDB database.
    Rocksdb,
}

impl State {
    /// Returns the value of `--state`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Map => "map",
            Self::PersistentMap => "persistent-map",
            Self::Sqlite => "sqlite",
            Self::Rocksdb => "rocksdb",
        }
    }

    /// Starts a node with this state machine. If `members` is not empty, the node joins their cluster.
    pub(crate) async fn start(self, config: Config, members: &[String]) -> Result<Addr<RaftActor>> {
        match self {
            Self::None if members.is_empty() => Ok(RaftActor::spawn(config)?),
            Self::None => Ok(RaftActor::join(config, members).await?),
            Self::Map => start_with(config, members, Map::default()).await,
            Self::PersistentMap => start_with(config, members, PersistentMap::default()).await,
            Self::Sqlite => {
                let options = Options::new().initial_schema(SCHEMA);
                start_with(config, members, Db::<Table>::with(options)).await
            }
            Self::Rocksdb => start_with(config, members, OnDisk::<Rocks<Table>>::new()).await,
        }
    }

    /// Returns the HTTP API. The commands and responses of all these state machines have the same encoding.
    pub(crate) fn api(self) -> Api {
        match self {
            Self::None => Api::new(),
            _ => Api::of::<Map>(),
        }
    }
}

async fn start_with(
    config: Config,
    members: &[String],
    machine: impl BytesStateMachine,
) -> Result<Addr<RaftActor>> {
    Ok(match members {
        [] => RaftActor::spawn_with(config, machine)?,
        _ => RaftActor::join_with(config, members, machine).await?,
    })
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Map(BTreeMap<String, String>);

impl SimpleStateMachine for Map {
    type Command = (String, String);
    type Response = Option<String>;

    fn apply(
        &mut self,
        _: EntryContext,
        (key, value): Self::Command,
    ) -> Result<Self::Response, ApplyError> {
        Ok(self.0.insert(key, value))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct PersistentMap(imbl::OrdMap<Arc<str>, Arc<str>>);

impl SimpleStateMachine for PersistentMap {
    type Command = (Arc<str>, Arc<str>);
    type Response = Option<Arc<str>>;

    fn apply(
        &mut self,
        _: EntryContext,
        (key, value): Self::Command,
    ) -> Result<Self::Response, ApplyError> {
        Ok(self.0.insert(key, value))
    }
}

const SCHEMA: &str = "CREATE TABLE items (key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID";

struct Table;

impl raft_sqlite::Application for Table {
    type Command = (String, String);
    type Response = Option<String>;

    fn apply(
        db: &Connection,
        _: Context,
        (key, value): &Self::Command,
    ) -> Result<Self::Response, Error> {
        let mut select = db.prepare_cached("SELECT value FROM items WHERE key = ?1")?;
        let previous = select.query_row([key], |row| row.get(0)).optional()?;
        let upsert = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2";
        db.prepare_cached(upsert)?.execute([key, value])?;
        Ok(previous)
    }
}

impl rocks::Application for Table {
    type Command = (String, String);
    type Response = Option<String>;

    fn apply(
        tx: &rocks::Transaction<'_>,
        _: EntryContext,
        (key, value): Self::Command,
    ) -> Result<Result<Self::Response, ApplyError>, Fatal> {
        let previous = tx.get(&key)?.map(String::from_utf8).transpose()?;
        tx.put(key, value)?;
        Ok(Ok(previous))
    }
}
