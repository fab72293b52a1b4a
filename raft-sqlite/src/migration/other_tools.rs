//! Reads which migrations other tools have applied to an adopted database.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;
use sha2::{Digest as _, Sha384};

use super::Migration;
use super::folder::version;
use crate::schema;

/// For each tool: its table, a column that identifies the tool, and a query for the versions and whether each has failed.
const TOOLS: [(&str, &str, &str); 7] = [
    (
        "_sqlx_migrations",
        "success",
        "SELECT version, NOT success FROM _sqlx_migrations",
    ),
    (
        "__diesel_schema_migrations",
        "version",
        "SELECT version, 0 FROM __diesel_schema_migrations",
    ),
    (
        "refinery_schema_history",
        "version",
        "SELECT version, 0 FROM refinery_schema_history",
    ),
    // goose begins with a row for version 0. Its older releases record a rollback as a further row.
    (
        "goose_db_version",
        "version_id",
        "SELECT version_id, 0 FROM goose_db_version WHERE version_id > 0 AND is_applied
            AND id IN (SELECT max(id) FROM goose_db_version GROUP BY version_id)",
    ),
    // sql-migrate
    ("gorp_migrations", "id", "SELECT id, 0 FROM gorp_migrations"),
    // golang-migrate
    (
        "schema_migrations",
        HAS_ONLY_LAST,
        "SELECT version, dirty FROM schema_migrations",
    ),
    // dbmate
    (
        "schema_migrations",
        "version",
        "SELECT version, 0 FROM schema_migrations",
    ),
];
/// The column of the tool that records only the last version.
const HAS_ONLY_LAST: &str = "dirty";

/// What other tools have recorded.
#[derive(Default, PartialEq)]
pub(super) struct OtherRecords {
    pub(super) tables: Vec<&'static str>,
    pub(super) versions: BTreeSet<u128>,
    /// All versions up to this one are applied.
    through: Option<u128>,
    /// sqlx's checksums, by version.
    checksums: BTreeMap<u128, Vec<u8>>,
    /// A version that has failed, and may be applied in part.
    pub(super) failed: Option<u128>,
}

impl OtherRecords {
    pub(super) fn read(db: &Connection) -> rusqlite::Result<Self> {
        let mut all = Self::default();
        for (table, column, sql) in TOOLS {
            let columns = schema::names(
                db,
                &format!("SELECT name FROM pragma_table_info('{table}', 'main')"),
            )?;
            if all.tables.contains(&table) || !columns.iter().any(|name| name == column) {
                continue;
            }
            all.tables.push(table);

            let mut select = db.prepare(&format!(
                "WITH r(v, failed) AS ({sql}) SELECT ifnull(v, '') || '', failed IS TRUE FROM r"
            ))?;
            let rows = select.query_map([], |row| {
                Ok((version(&row.get::<_, String>(0)?), row.get::<_, bool>(1)?))
            })?;
            for row in rows {
                let (version, has_failed) = row?;
                if has_failed {
                    all.failed = version;
                } else if let Some(version) = version {
                    all.versions.insert(version);
                    if column == HAS_ONLY_LAST
                        && all.through.is_none_or(|through| through < version)
                    {
                        all.through = Some(version);
                    }
                }
            }
        }

        if let Ok(mut select) = db.prepare("SELECT version, checksum FROM _sqlx_migrations") {
            let rows = select.query_map([], |row| {
                Ok((row.get::<_, i64>(0)?.cast_unsigned().into(), row.get(1)?))
            })?;
            all.checksums = rows.flatten().collect();
        }

        Ok(all)
    }

    /// Whether sqlx has applied another text under the number of `migration`.
    pub(super) fn has_other_text(&self, migration: &Migration) -> bool {
        let Some(recorded) =
            version(&migration.name).and_then(|version| self.checksums.get(&version))
        else {
            return false;
        };

        let unix = migration.sql.replace('\r', "");
        let texts = [unix.replace('\n', "\r\n"), unix, migration.sql.clone()];
        texts
            .iter()
            .all(|text| Sha384::digest(text)[..] != recorded[..])
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        let Some(version) = version(name) else {
            return false;
        };
        self.versions.contains(&version) || self.through.is_some_and(|through| version <= through)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_file_differs_from_the_checksum_of_sqlx_but_other_line_ends_do_not() {
        let db = Connection::open_in_memory().unwrap();
        db.execute_batch("CREATE TABLE _sqlx_migrations (version, success, checksum)")
            .unwrap();
        db.execute(
            "INSERT INTO _sqlx_migrations VALUES (1, 1, ?1)",
            [Sha384::digest("a\r\nb").to_vec()],
        )
        .unwrap();

        let records = OtherRecords::read(&db).unwrap();
        let differs = ["a\r\nb", "a\nb", "a\nc"]
            .map(|sql| records.has_other_text(&Migration::new("1_a.sql", sql)));
        assert_eq!(differs, [false, false, true]);
    }
}
