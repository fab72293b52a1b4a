use raft_actor::Config;
use raft_sqlite::{Db, Error, Migration};

async fn run(own_address: &str, all_addresses: [&str; 3]) -> Result<Vec<String>, Error> {
    let db = Db::start(Config::at(own_address).cluster(all_addresses).data_dir("data")).await?;
    db.migrate(&[Migration::new("users", "CREATE TABLE users (name TEXT)")]).await?;
    db.execute("INSERT INTO users VALUES (?1)", ["ann"]).await?;
    db.query("SELECT name FROM users", [], |row| row.get(0)).await
}
