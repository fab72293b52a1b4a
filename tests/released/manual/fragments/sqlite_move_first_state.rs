use raft_actor::Config;
use raft_sqlite::{Db, Error, Migration};

async fn open(migrations: &[Migration]) -> Result<Db, Error> {
    let config = Config::at("127.0.0.1:7001").data_dir("data").lead();
    // The node copies `app.db` only at its first start. Leave this out for a new installation.
    let db = Db::start(config.first_state("app.db")).await?;
    db.migrate(migrations).await?;
    Ok(db)
}
