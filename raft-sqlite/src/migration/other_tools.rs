//! Reads which migrations other tools have applied to an adopted database.

use std::collections::BTreeSet;

use rusqlite::Connection;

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
            for row in select.query_map([], |row| {
                Ok((version(&row.get::<_, String>(0)?), row.get(1)?))
            })? {
                match row? {
                    (version, true) => all.failed = version,
                    (version, false) => {
                        all.versions.extend(version);
                        all.through = all.through.max(version.filter(|_| column == HAS_ONLY_LAST));
                    }
                }
            }
        }
        Ok(all)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        version(name).is_some_and(|it| self.versions.contains(&it) || Some(it) <= self.through)
    }
}
