//! Finds the parts of a schema that SQLite accepts, but that make later commands fail or lose rows.

use std::path::Path;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use crate::functions::FORBIDDEN;
use crate::migration::orphans::Orphans;
use crate::schema::{self, names, quote};
use crate::tokens::{is_one_of, tokens};
use crate::{ffi, math, stack};

const DATE_FUNCTIONS: [&str; 6] = [
    "date",
    "time",
    "datetime",
    "julianday",
    "unixepoch",
    "strftime",
];

/// Logs the findings of a check. The check only advises, so its own failure is no error.
pub(crate) fn warn<E: std::fmt::Display>(findings: Result<Vec<String>, E>) {
    let findings =
        findings.unwrap_or_else(|error| vec![format!("cannot check the schema: {error}")]);
    for finding in findings {
        tracing::warn!("{finding}");
    }
}

/// Describes what will not work in the database at `file`. `setup` registers the functions that commands have.
pub(crate) fn check(
    file: &Path,
    setup: fn(&Connection) -> rusqlite::Result<()>,
    is_adopted: bool,
) -> rusqlite::Result<Vec<String>> {
    let db = ffi::open(file, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    stack::run(|| {
        setup(&db)?;
        let mut findings = refused_writes(&db)?;
        if is_adopted {
            findings.extend(effects_of_foreign_keys(&db)?);
        }
        Ok(findings)
    })
}

/// Describes the writes that will be refused.
fn refused_writes(db: &Connection) -> rusqlite::Result<Vec<String>> {
    let mut findings = Vec::new();
    let mut select = db.prepare(
        "SELECT type, name, sql FROM main.sqlite_schema WHERE type != 'view' AND sql NOT NULL",
    )?;
    for object in select.query_map([], |row| row.try_into())? {
        let (kind, name, sql): (String, String, String) = object?;
        if let Some(why) = forbidden_call(&sql) {
            findings.push(format!(
                "writes that use the {kind} {name} will be refused, because {why}"
            ));
        }
    }

    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
    let sql =
        "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'";
    for table in names(db, sql)? {
        if let Err(error) = prepare_writes(db, &table) {
            findings.push(format!(
                "writes to the table {table} will be refused: {}",
                explain(error)
            ));
        }
    }

    Ok(findings)
}

fn forbidden_call(sql: &str) -> Option<String> {
    // The token before each open parenthesis.
    let mut callers = Vec::<&str>::new();
    let mut previous = "";

    for (_, token) in tokens(sql) {
        let is_in_date = callers
            .last()
            .is_some_and(|name| is_one_of(name, &DATE_FUNCTIONS));
        let is_time_zone = token.starts_with(['\'', '"'])
            && is_one_of(token.trim_matches(['\'', '"']), &["localtime", "utc"]);

        match token {
            "(" if is_one_of(previous, &FORBIDDEN) => {
                return Some(format!(
                    "{previous}() can differ between nodes. Pass its result as a parameter instead"
                ));
            }
            "(" => callers.push(previous),
            ")" => {
                callers.pop();
            }
            _ if is_in_date && is_time_zone => {
                return Some(format!(
                    "{token} depends on the time zone of each node. Remove it in a migration, store UTC, and use \
                     'localtime' in reads"
                ));
            }
            _ => {}
        }
        previous = token;
    }

    None
}

/// SQLite looks up foreign keys, triggers and functions only when it prepares a write.
fn prepare_writes(db: &Connection, table: &str) -> rusqlite::Result<()> {
    let mut select = db.prepare("SELECT name FROM pragma_table_info(?1, 'main')")?;
    let assignments = select
        .query_map([table], |row| row.get::<_, String>(0))?
        .map(|name| Ok(format!("{0} = {0}", quote(&name?))))
        .collect::<rusqlite::Result<Vec<_>>>()?
        .join(", ");

    let is_virtual = db
        .prepare("SELECT 1 FROM main.sqlite_schema WHERE name = ?1 AND rootpage = 0")?
        .exists([table])?;
    if !is_virtual {
        let table = quote(table);
        db.prepare(&format!("INSERT INTO main.{table} DEFAULT VALUES"))?;
        db.prepare(&format!("UPDATE main.{table} SET {assignments}"))?;
        db.prepare(&format!("DELETE FROM main.{table}"))?;
    }
    Ok(())
}

fn explain(error: rusqlite::Error) -> String {
    let text = match error {
        rusqlite::Error::SqlInputError { msg, .. } => msg,
        error => error.to_string(),
    };
    let function = text
        .rsplit(' ')
        .next()
        .unwrap_or_default()
        .trim_end_matches("()");

    let advice = if text.contains("function")
        && let Some(advice) = math::advice(function)
    {
        advice
    } else if text.contains("foreign key mismatch") {
        "a foreign key must name the PRIMARY KEY or UNIQUE columns of its parent, and not `rowid`. Correct it in a migration"
    } else if text.contains("function")
        || text.contains("collation")
        || text.contains("no such module")
    {
        "register it in `Application::setup`"
    } else {
        "correct or remove the foreign key or the trigger in a migration"
    };
    format!("{text}: {advice}")
}

/// Describes what changes for a program that has run without foreign keys.
fn effects_of_foreign_keys(db: &Connection) -> rusqlite::Result<Vec<String>> {
    let sql = r#"SELECT DISTINCT k."table" FROM main.sqlite_schema s, pragma_foreign_key_list(s.name, 'main') k
        WHERE s.type = 'table' AND s.rootpage > 0 AND k.on_delete IN ('CASCADE', 'SET NULL', 'SET DEFAULT') ORDER BY 1"#;
    let parents = names(db, sql)?;
    let orphans = Orphans::of(db, schema::tables(db)?)?;

    let mut findings = Vec::new();
    if !parents.is_empty() {
        findings.push(format!(
            "foreign keys are always on, so `INSERT OR REPLACE` and `DELETE` in these tables also delete or change their \
             child rows: {}. If your program ran without foreign keys, write `INSERT … ON CONFLICT DO UPDATE` instead of \
             `INSERT OR REPLACE`",
            parents.join(", ")
        ));
    }

    if let Some(table) = orphans.last_table {
        findings.push(format!(
            "{} rows violate a foreign key, for example in the table {table}. Foreign keys are always on, so writes \
             that add such rows will be refused. `PRAGMA foreign_key_check` lists the rows",
            orphans.count
        ));
    }

    Ok(findings)
}
