//! Selects the statements of a migration that the nodes run.

use super::{Migration, folder};
use crate::tokens::{check_line_ends, is_one_of, parts, unquoted};

/// The PRAGMAs that only maintain or tune one node's file or connection, so that the rows are the same without them.
const LOCAL_PRAGMAS: [&str; 17] = [
    "analysis_limit",
    "auto_vacuum",
    "busy_timeout",
    "cache_size",
    "cache_spill",
    "incremental_vacuum",
    "integrity_check",
    "journal_size_limit",
    "locking_mode",
    "mmap_size",
    "optimize",
    "page_size",
    "secure_delete",
    "shrink_memory",
    "temp_store",
    "wal_autocheckpoint",
    "wal_checkpoint",
];

/// Returns the text to run, or why the migration cannot run.
pub(super) fn script(migration: &Migration) -> Result<String, &'static str> {
    if is_code(migration) {
        return Err("it is a program, and the nodes can only run SQL. Replace it with a SQL file");
    }
    check_line_ends(&migration.sql)?;

    let mut sql = without_down_sections(migration.sql.trim_start_matches('\u{feff}'))?;
    let local: Vec<_> = parts(&sql)
        .into_iter()
        .filter(|(_, tokens)| is_local(tokens))
        .map(|(range, _)| range)
        .collect();
    for range in local.into_iter().rev() {
        sql.replace_range(range, "");
    }
    Ok(sql)
}

pub(super) fn is_code(migration: &Migration) -> bool {
    migration.sql.is_empty() && folder::is_code(&migration.name)
}

/// goose, dbmate and sql-migrate keep both directions in one file, and divide it with comments.
fn without_down_sections(sql: &str) -> Result<String, &'static str> {
    let mut up = String::new();
    let mut is_up = true;
    for line in sql.split_inclusive('\n') {
        let comment = line
            .trim_start()
            .strip_prefix("--")
            .unwrap_or_default()
            .to_ascii_lowercase();
        let words: Vec<_> = comment.split_whitespace().collect();

        match words[..] {
            ["+goose" | "+migrate", "up", ..] | ["migrate:up", ..] => is_up = true,
            ["+goose" | "+migrate", "down", ..] | ["migrate:down", ..] => {
                // The last statement of a section needs no semicolon.
                up.push_str(";\n");
                is_up = false;
            }
            ["+goose", "envsub", "on"] if is_up => {
                return Err(
                    "it substitutes environment variables (ENVSUB). Write their values into the file",
                );
            }
            _ if is_up => up.push_str(line),
            _ => {}
        }
    }

    Ok(up)
}

fn is_local(statement: &[&str]) -> bool {
    match statement {
        [first, _, ".", name, ..] | [first, name, ..] if is_one_of(first, &["PRAGMA"]) => {
            let is_utf8 = |token: &&str| is_one_of(unquoted(token), &["UTF-8", "UTF8"]);
            is_one_of(name, &LOCAL_PRAGMAS)
                || (is_one_of(name, &["encoding"]) && statement.iter().any(is_utf8))
        }
        // `ANALYZE sqlite_schema` measures nothing. It creates `sqlite_stat1`, which a dump then fills.
        [.., table] if is_one_of(unquoted(table), &["sqlite_schema", "sqlite_master"]) => false,
        [first, ..] => {
            is_one_of(first, &["ANALYZE", "VACUUM"])
                && !statement.iter().any(|it| is_one_of(it, &["INTO"]))
        }
        [] => false,
    }
}
