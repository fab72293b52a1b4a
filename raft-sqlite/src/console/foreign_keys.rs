//! Refuses a script that relies on foreign keys being off, because they are always on in a command.
//!
//! The sender prepares each statement on an empty copy of the schema, once with foreign keys and once without. SQLite
//! asks the authorizer about every write that a statement can cause, also through triggers and `REPLACE`. So the writes
//! that appear only with foreign keys come from their actions.
//!
//! Invariant: the result depends only on the schema and the script. No query of the script runs here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, OptionalExtension as _};

use super::script::{Script, first_words};
use crate::authorizer::authorize_read;
use crate::copy::Setup;
use crate::tokens::is_one_of;
use crate::{Error, schema};

pub(super) const ADVICE: &str =
    "Foreign keys are always on here. Run the script as a migration, in which they are off";

/// Virtual tables come first, because they create further tables.
const SCHEMA: &str = "SELECT sql FROM main.sqlite_schema WHERE sql NOT NULL
    ORDER BY type != 'table' OR rootpage > 0, rowid";
/// Creates `sqlite_sequence` and `sqlite_stat1`, to which a dump writes.
const INTERNAL_TABLES: &str =
    "PRAGMA foreign_keys = ON; PRAGMA temp_store = MEMORY; ANALYZE sqlite_schema;
    CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE t";

/// Whether [`check`] can refuse the script.
pub(super) fn needs_check(script: &Script) -> bool {
    let has = |verb: &str| {
        script
            .statements
            .iter()
            .any(|sql| first_words(sql)[0] == verb)
    };
    script.turns_keys_off || (has("DROP") && (has("CREATE") || has("ALTER")))
}

/// If the script turns foreign keys off, refuses any statement that can run their actions. Otherwise, refuses only the
/// rebuild of a table, because such a script is written for `sqlite3`, which has foreign keys off by default.
pub(super) fn check(live: &Connection, setup: Setup, script: &Script) -> Result<(), Error> {
    let mut copy = SchemaCopy::new(live, setup)?;
    let mut drops = Vec::new();
    for (number, sql) in (1..).zip(&script.statements) {
        let found = copy
            .follow(sql, script.turns_keys_off)
            .map_err(|error| error.at(&format!("statement {number}")))?;
        let Some(Action {
            child,
            dropped_names,
        }) = found
        else {
            continue;
        };

        let effect = format!(
            "statement {number} can delete or change rows of {child} through a foreign key. {ADVICE}"
        );
        if script.turns_keys_off {
            return Err(Error::refuse(format!(
                "the script turns foreign keys off, but {effect}"
            )));
        }
        drops.push((dropped_names, effect));
    }

    for (names, effect) in drops {
        for name in names {
            if copy.table_id(&name)?.is_some() {
                return Err(Error::refuse(format!(
                    "the script rebuilds the table {name}, and {effect}"
                )));
            }
        }
    }

    Ok(())
}

/// The action of a foreign key that a statement can run.
struct Action {
    /// A table that the action writes to.
    child: String,
    /// If the statement drops a table, all names that this table has had during the script.
    dropped_names: Vec<String>,
}

/// What the authorizer has seen of one statement.
#[derive(Default)]
struct Requests {
    /// The table of each insertion, deletion and update.
    writes: Vec<String>,
    altered: Option<String>,
    dropped: Option<String>,
    /// Set for `CREATE TABLE … AS`, whose query could run for ever.
    skips_queries: bool,
}

fn lock(requests: &Mutex<Requests>) -> MutexGuard<'_, Requests> {
    requests.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A database in memory with the same schema, and without rows.
struct SchemaCopy {
    db: Connection,
    requests: Arc<Mutex<Requests>>,
    /// The earlier names of altered tables, by their [ids](Self::table_id).
    former_names: BTreeMap<Option<i64>, Vec<String>>,
}

impl SchemaCopy {
    fn new(live: &Connection, setup: Setup) -> rusqlite::Result<Self> {
        let mut db = Connection::open_in_memory()?;
        setup(&db)?;
        db.execute_batch(INTERNAL_TABLES)?;

        for sql in schema::names(live, SCHEMA)? {
            // Internal tables exist already. If anything else is missing, a statement that uses it is refused. Only a
            // missing foreign key would go unnoticed.
            if let Err(error) = db.execute_batch(&sql)
                && crate::tokens::tokens(&sql).any(|(_, token)| is_one_of(token, &["REFERENCES"]))
            {
                return Err(error);
            }
        }

        let requests = Arc::<Mutex<Requests>>::default();
        let shared = Arc::clone(&requests);
        db.authorizer(Some(move |request: AuthContext<'_>| {
            let mut seen = lock(&shared);
            match request.action {
                AuthAction::Insert { table_name }
                | AuthAction::Delete { table_name }
                | AuthAction::Update { table_name, .. } => seen.writes.push(table_name.to_owned()),
                AuthAction::AlterTable { table_name, .. } => {
                    seen.altered = Some(table_name.to_owned())
                }
                AuthAction::DropTable { table_name } | AuthAction::DropTempTable { table_name } => {
                    seen.dropped = Some(table_name.to_owned())
                }
                AuthAction::Select if seen.skips_queries => return Authorization::Ignore,
                _ => {}
            }
            authorize_read(request)
        }))?;

        Ok(Self {
            db,
            requests,
            former_names: BTreeMap::new(),
        })
    }

    /// Returns the rowid of a table or a view in `sqlite_schema`, which a rename does not change.
    fn table_id(&self, name: &str) -> rusqlite::Result<Option<i64>> {
        let sql = "SELECT rowid FROM main.sqlite_schema WHERE type IN ('table', 'view') AND name = ?1 COLLATE NOCASE";
        self.db.query_row(sql, [name], |row| row.get(0)).optional()
    }

    /// Returns an action that the statement can run, and applies its changes of the schema.
    fn follow(&mut self, sql: &str, checks_rows: bool) -> Result<Option<Action>, Error> {
        let words = first_words(sql);
        let changes_schema = match words[0].as_str() {
            "CREATE" | "ALTER" | "DROP" | "SAVEPOINT" | "RELEASE" | "ROLLBACK" => true,
            "INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "WITH" if checks_rows => false,
            _ => return Ok(None),
        };

        let prepare = || {
            *lock(&self.requests) = Requests::default();
            self.db
                .prepare(sql)
                .map(|_| std::mem::take(&mut *lock(&self.requests)))
        };
        let plain = schema::without_foreign_keys(&self.db, prepare)??;
        // For example, a dump fills a table before it creates the table that its rows refer to.
        let with_keys = prepare().map_err(|error| Error::refuse(format!("{error}. {ADVICE}")))?;

        let count =
            |all: &Requests, table: &String| all.writes.iter().filter(|it| *it == table).count();
        let child = with_keys.writes.iter().find(|table| {
            let is_dropped = plain.dropped.as_ref() == Some(*table);
            !is_dropped && count(&with_keys, table) > count(&plain, table)
        });

        let mut dropped_names = Vec::new();
        if let Some(name) = plain.dropped {
            let id = self.table_id(&name)?;
            dropped_names = self.former_names.get(&id).cloned().unwrap_or_default();
            dropped_names.push(name);
        } else if let Some(name) = plain.altered {
            let id = self.table_id(&name)?;
            self.former_names.entry(id).or_default().push(name);
        }

        if changes_schema {
            let kind = words[1..].iter().find(|word| !word.starts_with("TEMP"));
            let creates_table = words[0] == "CREATE" && kind.is_some_and(|kind| kind == "TABLE");
            lock(&self.requests).skips_queries = creates_table;
            self.db.execute_batch(sql)?;
            lock(&self.requests).skips_queries = false;
        }

        Ok(child.cloned().map(|child| Action {
            child,
            dropped_names,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_refused_if_a_foreign_key_cannot_be_copied() {
        let live = Connection::open_in_memory().unwrap();
        let flags = rusqlite::functions::FunctionFlags::SQLITE_DETERMINISTIC;
        live.create_scalar_function("own", 1, flags, |_| Ok(1))
            .unwrap();
        let schema = "CREATE TABLE p (id PRIMARY KEY); CREATE TABLE c (v REFERENCES p ON DELETE CASCADE CHECK (own(v)))";
        live.execute_batch(schema).unwrap();

        let script = Script::parse("PRAGMA foreign_keys = OFF; DELETE FROM p");
        let error = check(&live, |_| Ok(()), &script).unwrap_err();
        assert!(error.to_string().contains("no such function"), "{error}");
    }
}
