//! Writes with raft-actor-sqlite, and reads the same database with sqlx and diesel. `scripts/package` builds and runs it.

use diesel::sql_types::Text;
use diesel::{Connection as _, RunQueryDsl as _};
use raft_actor::NodeId;
use raft_actor::testing::TestCluster;
use raft_sqlite::{Db, Migration};
use sqlx::ConnectOptions as _;
use sqlx::sqlite::SqliteConnectOptions;

const USERS: &str = "CREATE TABLE users (name TEXT UNIQUE, since DEFAULT CURRENT_TIMESTAMP)";
const NEWEST: &str = "(SELECT name FROM users ORDER BY rowid DESC LIMIT 1)";

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();

    // Another library initialises SQLite before the crate configures it.
    let _earlier = diesel::SqliteConnection::establish(":memory:")?;
    let cluster = TestCluster::new(1)?;
    let db = Db::start(cluster.config(NodeId(1))).await?;
    db.migrate(&[Migration::new("users", USERS)]).await?;

    let file = db.file().await?;
    let options = SqliteConnectOptions::new().filename(&file).read_only(true);
    let mut with_sqlx = options.connect().await?;
    let url = format!("file:{}?mode=ro", file.display());
    let mut with_diesel = diesel::SqliteConnection::establish(&url)?;
    for name in ["ann", "bob"] {
        let insert = "INSERT INTO users (name) VALUES (?1)";
        db.execute(insert, [name]).await?;
        assert!(db.execute(insert, [name]).await.is_err());
        assert_eq!(db.file().await?, file);

        let query = sqlx::query_scalar("SELECT name FROM users ORDER BY rowid DESC LIMIT 1");
        let newest: String = query.fetch_one(&mut with_sqlx).await?;
        assert_eq!(newest, name);
        let query = diesel::select(diesel::dsl::sql::<Text>(NEWEST));
        assert_eq!(query.get_result::<String>(&mut with_diesel)?, name);
    }
    let version = raft_sqlite::rusqlite::version();
    println!("sqlx and diesel read the replicated rows, with SQLite {version}");
    Ok(db.raft().shutdown().await?)
}
