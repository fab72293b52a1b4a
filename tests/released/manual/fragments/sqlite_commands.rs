use raft_actor::Config;
use raft_sqlite::{Application, Connection, Context, Db, Error, Migration, Options};

const SCHEMA: &str = "CREATE TABLE seats (name TEXT PRIMARY KEY, guest TEXT NOT NULL)";

struct Seats;

impl Application for Seats {
    type Command = (String, String);
    type Response = i64;

    fn apply(db: &Connection, _: Context, (seat, guest): &(String, String)) -> Result<i64, Error> {
        let mut count = db.prepare_cached("SELECT count(*) FROM seats WHERE guest = ?1")?;
        let taken: i64 = count.query_row([guest], |row| row.get(0))?;
        if taken >= 4 {
            return Err(Error::refuse("a guest can have at most four seats"));
        }
        db.prepare_cached("INSERT INTO seats (name, guest) VALUES (?1, ?2)")?.execute((seat, guest))?;
        Ok(taken + 1)
    }
}

async fn run(config: Config) -> Result<(), Error> {
    let db = Db::<Seats>::start_with(config, Options::new()).await?;
    db.migrate(&[Migration::new("seats", SCHEMA)]).await?;
    println!("ann has {} seats", db.apply(&("A1".into(), "ann".into())).await?);
    Ok(())
}
