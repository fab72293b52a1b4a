use crate::seats::{Command, Seats, migrations};
use raft_sqlite::rusqlite::types::Value;
use raft_sqlite::{Connection, Db, Error, Options};

fn all_rows(db: &Connection) -> Result<Vec<Vec<Value>>, Error> {
    let mut select = db.prepare("SELECT * FROM reservations ORDER BY seat")?;
    let columns = select.column_count();
    let rows = select.query_map([], |row| (0..columns).map(|column| row.get(column)).collect())?;
    Ok(rows.collect::<Result<_, _>>()?)
}

#[test]
fn all_nodes_agree() {
    let schema: String = migrations().into_iter().map(|migration| format!("{}\n;", migration.sql)).collect();
    raft_actor::testing::check(
        // Creates an empty database.
        || Db::<Seats>::with(Options::new().initial_schema(&schema)),
        // Creates a command. With few seats and guests, the commands affect each other.
        |rng| {
            let seat = format!("A{}", rng.u8(..9));
            let guest = format!("guest {}", rng.u8(..2));
            match rng.u8(..4) {
                0 => Command::Confirm { seat, guest },
                1 => Command::CheckIn { seat },
                _ => Command::Hold { seat, guest, seconds: rng.u32(1..60) },
            }
        },
        // Returns the data that must be equal in all replicas.
        |sqlite| sqlite.reader().read(all_rows).unwrap(),
    )
    .strict()
    .run();
}
