mod seats;
#[cfg(test)]
mod tests;

use raft_actor::OnDisk;
use raft_http::{Api, Service};
use raft_sqlite::rusqlite::OptionalExtension;
use raft_sqlite::{Connection, Db, Error, Options, Sqlite};
use seats::{Seats, migrations};

#[derive(serde::Serialize)]
struct Reservation {
    guest: String,
    confirmed: bool,
}

fn find(db: &Connection, seat: &str) -> Result<Option<Reservation>, Error> {
    let sql = "SELECT guest, deadline IS NULL FROM reservations WHERE seat = ?1";
    let found = db.query_row(sql, [seat], |row| Ok(Reservation { guest: row.get(0)?, confirmed: row.get(1)? }));
    Ok(found.optional()?)
}

fn main() -> std::process::ExitCode {
    Service::from_args()
        .migrate(async |raft| {
            Db::<Seats>::new(raft).migrate(&migrations()).await?;
            Ok(())
        })
        .run(Db::<Seats>::with(Options::new()), |_raft| {
            Api::of::<OnDisk<Sqlite<Seats>>>().blocking_queries(
                |sqlite: &Sqlite<Seats>| Ok(sqlite.reader()),
                |reader, seat: String, _log_time_ms| Ok(reader.read(|db| find(db, &seat))?),
            )
        })
}
