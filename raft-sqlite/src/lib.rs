//! Replicated SQLite. Every node applies a command, or every node refuses it. The [rules for SQL](#rules-for-sql) have the
//! exceptions, such as nodes with different versions of SQLite. `docs/sqlite.md` in the repository is the manual.
//!
//! ```
//! use raft_sqlite::{Db, Migration};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> anyhow::Result<()> {
//! # let cluster = raft_actor::testing::TestCluster::new(1)?;
//! # let config = cluster.config(raft_actor::NodeId(1));
//! let db = Db::start(config).await?;
//! let users = "CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT UNIQUE, since DEFAULT CURRENT_TIMESTAMP)";
//! db.migrate(&[Migration::new("users", users)]).await?;
//!
//! db.execute("INSERT INTO users (name) VALUES (?1)", ["ann"]).await?;
//! let names: Vec<String> = db.query("SELECT name FROM users", [], |row| row.get(0)).await?;
//! assert_eq!(names, ["ann"]);
//! # Ok(db.raft().shutdown().await?)
//! # }
//! ```
//!
//! Start with [`Db`]. For commands that are Rust code, implement [`Application`].
//!
//! # How it works
//!
//! The log contains statements, and each node runs them in its own database. The nodes never parse or rewrite SQL.
//! Instead, the crate controls what SQLite can see while a command runs: the clock, the random numbers and the state of the
//! connection are the same on every node, and whatever could differ is denied. Each command runs in a savepoint, so a
//! refusal changes nothing. Only a fault of one node's own disk or memory stops that node.
//!
#![doc = include_str!("rules.md")]

mod application;
mod authorizer;
mod checksum;
mod clock;
mod command;
mod compact;
mod console;
mod copy;
mod damage;
mod db;
mod error;
mod expressions;
mod ffi;
mod fingerprint;
mod full_disk;
mod functions;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzz;
mod guard;
mod limits;
mod machine;
mod math;
mod memory;
mod migration;
mod params;
mod pool;
mod read_space;
mod reader;
mod risks;
mod rules;
mod schema;
mod schema_check;
mod stack;
mod statement;
#[cfg(test)]
mod tests;
mod tokens;
mod wal;
mod writer;

pub use application::{Application, Context, SqlOnly};
pub use copy::write_first_state;
pub use db::Db;
pub use error::Error;
#[doc(hidden)]
pub use include_dir;
pub use machine::{Options, Sqlite};
pub use migration::Migration;
pub use params::{NamedParams, Params};
pub use reader::Reader;
/// The version of `rusqlite` that this crate uses.
pub use rusqlite;
pub use rusqlite::Connection;
pub use statement::{Executed, Statement};
