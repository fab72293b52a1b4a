//! Key-value state machines in memory and on disk. Each command sets a key, and each query reads a key.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::Addr;
use anyhow::Result;
use bench_common::{SQL_GET, SQL_PUT, SQL_SCHEMA};
use raft_actor::rocks::{self, Rocks};
use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, Fatal, OnDisk, RaftActor,
    SimpleStateMachine,
};
use raft_http::Api;
use raft_sqlite::rusqlite::OptionalExtension as _;
use raft_sqlite::{Connection, Context, Db, Error, Options, Reader, Sqlite};
use serde::{Deserialize, Serialize};

use crate::tpcb;

/// The state machine of the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum State {
    /// A plain log.
    #[default]
    None,
    /// A `BTreeMap`, which is encoded between two commands for each snapshot.
    Map,
    /// An `imbl::OrdMap`, whose clones share their memory.
    PersistentMap,
    /// A table in SQLite.
    Sqlite,
    /// A RocksDB database.
    Rocksdb,
    /// A RocksDB database, in which one command sets several keys. It needs `--http-client`, whose calls are then merged
    /// into commands of up to 128 puts.
    RocksdbTransactions,
    /// The tables of TPC-B in SQLite. Each key is an account, and each command is the transaction of TPC-B.
    Tpcb,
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
            Self::RocksdbTransactions => "rocksdb-transactions",
            Self::Tpcb => "tpcb",
        }
    }

    /// Starts a node with this state machine. If `members` is not empty, the node joins their cluster.
    pub(crate) async fn start(self, config: Config, members: &[String]) -> Result<Addr<RaftActor>> {
        match self {
            Self::None if members.is_empty() => Ok(RaftActor::spawn(config)?),
            Self::None => Ok(RaftActor::start(config.join(members)).await?),
            Self::Map => start_with(config, members, Map::default()).await,
            Self::PersistentMap => start_with(config, members, PersistentMap::default()).await,
            Self::Sqlite => {
                let options = Options::new().initial_schema(SQL_SCHEMA);
                start_with(config, members, Db::<Table>::with(options)).await
            }
            Self::Rocksdb => start_with(config, members, OnDisk::<Rocks<Table>>::new()).await,
            Self::RocksdbTransactions => {
                start_with(config, members, OnDisk::<Rocks<Transactions>>::new()).await
            }
            Self::Tpcb => {
                let options = Options::new().initial_schema(tpcb::SCHEMA);
                start_with(config, members, Db::<tpcb::Bank>::with(options)).await
            }
        }
    }

    /// Returns the HTTP API. The maps respond with the previous value, and the databases with nothing.
    pub(crate) fn api(self) -> Api {
        let api = match self {
            Self::Sqlite | Self::Rocksdb => Api::of::<OnDisk<Rocks<Table>>>(),
            _ => Api::of::<Map>(),
        };
        match self {
            Self::None => Api::new(),
            Self::RocksdbTransactions => Api::of::<OnDisk<Rocks<Transactions>>>(),
            Self::Tpcb => tpcb::api(),
            Self::Map => api.queries(|map: &Map, key: String| map.0.get(&key).cloned()),
            Self::PersistentMap => {
                api.queries(|map: &PersistentMap, key: String| map.0.get(&*key).cloned())
            }
            Self::Sqlite => api.blocking_queries(|db: &Sqlite<Table>| Ok(db.reader()), select),
            // The clients count a missing value as an error.
            Self::Rocksdb => api.queries(|db: &Rocks<Table>, key: String| {
                String::from_utf8(db.view().get(key).ok()??).ok()
            }),
        }
    }
}

fn select(reader: Reader, key: String, _now_ms: u64) -> Result<Option<String>, Fatal> {
    Ok(reader.read(|db| {
        let mut select = db.prepare_cached(SQL_GET)?;
        Ok(select.query_row([key], |row| row.get(0)).optional()?)
    })?)
}

async fn start_with(
    config: Config,
    members: &[String],
    machine: impl BytesStateMachine,
) -> Result<Addr<RaftActor>> {
    Ok(match members {
        [] => RaftActor::spawn_with(config, machine)?,
        _ => RaftActor::start_with(config.join(members), machine).await?,
    })
}

#[derive(Default, Serialize, Deserialize)]
struct Map(BTreeMap<String, String>);

impl SimpleStateMachine for Map {
    type Command = (String, String);
    type Response = Option<String>;

    fn apply(&mut self, _: EntryContext, (key, value): Self::Command) -> Self::Response {
        self.0.insert(key, value)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct PersistentMap(imbl::OrdMap<Arc<str>, Arc<str>>);

impl SimpleStateMachine for PersistentMap {
    type Command = (Arc<str>, Arc<str>);
    type Response = Option<Arc<str>>;

    fn apply(&mut self, _: EntryContext, (key, value): Self::Command) -> Self::Response {
        self.0.insert(key, value)
    }

    fn cheap_clone(&self) -> Option<Self> {
        Some(self.clone())
    }
}

/// In SQLite, a command for this key keeps a processor busy for a second.
pub(crate) const SLOW_KEY: &str = "slow";

/// The application of both databases.
pub(crate) struct Table;

impl raft_sqlite::Application for Table {
    type Command = (String, String);
    type Response = ();

    fn apply(
        db: &Connection,
        _: Context,
        (key, value): &Self::Command,
    ) -> Result<Self::Response, Error> {
        if key == SLOW_KEY {
            let began = std::time::Instant::now();
            while began.elapsed().as_secs() == 0 {}
        }
        db.prepare_cached(SQL_PUT)?.execute([key, value])?;
        Ok(())
    }
}

impl rocks::Application for Table {
    type Command = (String, String);
    type Response = ();

    fn apply(
        tx: &rocks::Transaction<'_>,
        _: EntryContext,
        (key, value): Self::Command,
    ) -> Result<Self::Response, ApplyError> {
        tx.put(key, value);
        Ok(())
    }
}

/// The application whose commands set several keys, as a transaction of etcd does.
struct Transactions;

impl rocks::Application for Transactions {
    type Command = Vec<(String, String)>;
    type Response = ();

    fn apply(
        tx: &rocks::Transaction<'_>,
        _: EntryContext,
        puts: Self::Command,
    ) -> Result<Self::Response, ApplyError> {
        for (key, value) in puts {
            tx.put(key, value);
        }
        Ok(())
    }
}
