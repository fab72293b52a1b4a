use raft_actor::Config;
use raft_sqlite::{Db, Migration};

const VISITS: &str = "CREATE TABLE visits (node INTEGER NOT NULL, at TEXT DEFAULT CURRENT_TIMESTAMP)";

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let id: u16 = std::env::args().nth(1).expect("pass 1, 2 or 3").parse()?;
    let base_port: u16 = std::env::var("BASE_PORT")?.parse()?;
    let address = |n: u16| format!("127.0.0.1:{}", base_port + n);
    let config = Config::at(address(id)).cluster([1, 2, 3].map(address)).data_dir(format!("data/{id}"));
    let config = config.propose_timeout(test_support::TIMEOUT);
    println!("waiting for the other nodes");
    let db = Db::start(config).await?;
    db.migrate(&[Migration::new("visits", VISITS)]).await?;
    loop {
        let written = db.execute("INSERT INTO visits (node) VALUES (?1)", [id]).await;
        let count = db.query("SELECT count(*) FROM visits", [], |row| row.get::<_, i64>(0)).await;
        println!("{:?} {count:?}", written.map(|done| done.last_insert_rowid));
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}
