use raft_sqlite::{Db, Error, Migration};

async fn migrate(db: &Db) -> Result<usize, Error> {
    db.migrate(&[
        Migration::new("users", "CREATE TABLE users (name TEXT PRIMARY KEY)"),
        Migration::new("emails", "ALTER TABLE users ADD COLUMN email TEXT"), // new in this release
    ])
    .await
}
