use raft_sqlite::{Application, Connection, Context, Error, Migration};
use serde::{Deserialize, Serialize};

pub fn migrations() -> Vec<Migration> {
    vec![
        Migration::new("reservations", include_str!("../migrations/1_reservations.sql")),
        Migration::new("check in", include_str!("../migrations/2_check_in.sql")),
    ]
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Hold { seat: String, guest: String, seconds: u32 },
    Confirm { seat: String, guest: String },
    CheckIn { seat: String },
}

pub struct Seats;

impl Application for Seats {
    type Command = Command;
    type Response = String;

    fn apply(db: &Connection, at: Context, command: &Command) -> Result<String, Error> {
        match command {
            Command::CheckIn { seat } => {
                let sql = "UPDATE reservations SET checked_in_at = datetime('now')
                           WHERE seat = ?1 AND deadline IS NULL";
                match db.prepare_cached(sql)?.execute([seat])? {
                    0 => Err(Error::refuse("this seat is not confirmed")),
                    _ => Ok("checked in".into()),
                }
            }
            Command::Hold { seat, guest, seconds } => {
                let deadline = at.log_time_ms as i64 + i64::from(*seconds) * 1000;
                let sql = "INSERT OR IGNORE INTO reservations (seat, guest, deadline) VALUES (?1, ?2, ?3)";
                if db.prepare_cached(sql)?.execute((seat, guest, deadline))? == 0 {
                    return Err(Error::refuse("this seat is taken"));
                }
                let sql = "SELECT datetime('now', ?1 || ' seconds')";
                let until: String = db.prepare_cached(sql)?.query_row([seconds], |row| row.get(0))?;
                Ok(format!("held until {until} UTC"))
            }
            Command::Confirm { seat, guest } => {
                let sql = "UPDATE reservations SET deadline = NULL WHERE seat = ?1 AND guest = ?2";
                match db.prepare_cached(sql)?.execute((seat, guest))? {
                    0 => Err(Error::refuse("this guest does not hold this seat")),
                    _ => Ok("confirmed".into()),
                }
            }
        }
    }

    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let mut earliest = db.prepare_cached("SELECT min(deadline) FROM reservations")?;
        let next: Option<i64> = earliest.query_row([], |row| row.get(0))?;
        Ok(next.map(|deadline| deadline as u64))
    }

    fn on_deadline(db: &Connection, at: Context) -> Result<(), Error> {
        let due = "SELECT seat FROM reservations WHERE deadline <= ?1 ORDER BY deadline LIMIT 500";
        db.execute(&format!("DELETE FROM reservations WHERE seat IN ({due})"), [at.log_time_ms as i64])?;
        Ok(())
    }
}
