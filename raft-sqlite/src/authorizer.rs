//! Decides what a command and a read may do. SQLite calls the authorizer while it prepares a statement.
//!
//! A command must not end the transaction, change the connection, or see anything that differs between nodes: the
//! layout of the file, and the crate's own tables.

use std::collections::BTreeSet;

use rusqlite::ffi::{SQLITE_ATTACH, SQLITE_DETACH};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};

use crate::Error;
use crate::tokens::is_one_of;

/// The name of the savepoint in which each command runs, and the names of the crate's tables.
const RESERVED_NAMES: [&str; 4] = [
    "raft_command",
    "raft_records",
    "raft_meta",
    "raft_migrations",
];
/// The PRAGMAs that only describe the schema or check the rows. SQLite itself uses `quick_check` in `ALTER TABLE`.
const DESCRIBING_PRAGMAS: [&str; 8] = [
    "table_info",
    "table_xinfo",
    "index_list",
    "index_info",
    "index_xinfo",
    "foreign_key_list",
    "foreign_key_check",
    "quick_check",
];
/// The PRAGMAs whose values are stored in the database.
const STORED_PRAGMAS: [&str; 2] = ["user_version", "application_id"];
/// The PRAGMAs that migration scripts often contain, and that the crate sets itself.
const IGNORED_IN_MIGRATIONS: [&str; 4] = [
    "foreign_keys",
    "defer_foreign_keys",
    "journal_mode",
    "synchronous",
];

/// The kind of code that is running.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Access {
    #[default]
    Command,
    Migration,
}

/// The tables that the statements of a migration change, in lower case.
#[derive(Default)]
pub(crate) struct ChangedTables {
    /// The tables that are created or dropped, or whose rows or indexes change.
    written: BTreeSet<String>,
    altered: BTreeSet<String>,
    renames_table: bool,
}

impl ChangedTables {
    fn record(&mut self, action: AuthAction<'_>) {
        use AuthAction::*;

        match action {
            Insert { table_name }
            | Update { table_name, .. }
            | Delete { table_name }
            | CreateTable { table_name }
            | DropTable { table_name }
            | CreateIndex { table_name, .. }
            | DropIndex { table_name, .. } => {
                self.written.insert(table_name.to_ascii_lowercase());
            }
            AlterTable { table_name, .. } => {
                self.altered.insert(table_name.to_ascii_lowercase());
            }
            // Only this internal function tells `RENAME TO` from the other forms of `ALTER TABLE`.
            Function {
                function_name: "sqlite_rename_table",
            } => self.renames_table = true,
            _ => {}
        }
    }

    pub(crate) fn can_affect(&self, table: &str) -> bool {
        self.written.contains(table) || self.altered.contains(table)
    }

    /// Whether rows can lose their parent rows in `table`.
    pub(crate) fn can_affect_children_of(&self, table: &str) -> bool {
        self.written.contains(table) || (self.renames_table && self.altered.contains(table))
    }
}

/// The authorizer of one command.
#[derive(Default)]
pub(crate) struct Authorizer {
    /// Whether a statement was prepared that changes the schema, or something else that a connection caches.
    pub(crate) may_have_changed_schema: bool,
    /// The tables that an `ALTER TABLE` has named, in lower case.
    pub(crate) altered_tables: BTreeSet<String>,
    last_altered_table: String,
    /// The tables that were dropped, or have lost an index or a column, in lower case.
    pub(crate) reduced_tables: BTreeSet<String>,
    pub(crate) changed_tables: ChangedTables,
    /// Whether the previous request was SQLite's own update of a root page, as in `DROP TABLE`.
    is_moving_root_page: bool,
    last_denial: Option<String>,
}

impl Authorizer {
    pub(crate) fn authorize(&mut self, access: Access, request: &AuthContext<'_>) -> Authorization {
        if access == Access::Migration {
            self.changed_tables.record(request.action);
        }

        self.decide(access, request).unwrap_or_else(|denial| {
            self.last_denial = Some(denial);
            Authorization::Deny
        })
    }

    /// Replaces SQLite's "not authorized" with what was denied, and what to write instead.
    pub(crate) fn explain(self, error: Error) -> Error {
        match (self.last_denial, error) {
            (
                Some(denial),
                Error::Refused {
                    reason,
                    detail: Some(detail),
                },
            ) if detail.contains("authoriz") || detail.contains("is prohibited") => {
                let detail = Some(format!("{detail}: {denial}"));
                Error::Refused { reason, detail }
            }
            (_, error) => error,
        }
    }

    fn record_schema_change(&mut self, action: AuthAction<'_>) {
        match action {
            AuthAction::AlterTable { table_name, .. } => {
                self.last_altered_table = table_name.to_ascii_lowercase();
                self.altered_tables.insert(self.last_altered_table.clone());
            }
            // Only this internal function tells `DROP COLUMN` from the other forms of `ALTER TABLE`.
            AuthAction::Function {
                function_name: "sqlite_drop_column",
            } => {
                self.reduced_tables.insert(self.last_altered_table.clone());
            }
            AuthAction::DropTable { table_name } | AuthAction::DropIndex { table_name, .. } => {
                self.reduced_tables.insert(table_name.to_ascii_lowercase());
            }
            _ => {}
        }
    }

    fn decide(
        &mut self,
        access: Access,
        request: &AuthContext<'_>,
    ) -> Result<Authorization, String> {
        use AuthAction::*;

        let is_temporary = request.database_name == Some("temp");
        let is_moving_root_page = std::mem::take(&mut self.is_moving_root_page);
        self.record_schema_change(request.action);

        let (names, changes_schema) = match request.action {
            Select | Recursive | Function { .. } | Reindex { .. } => {
                return Ok(Authorization::Allow);
            }
            Pragma {
                pragma_name,
                pragma_value,
            } if !is_temporary || !is_one_of(pragma_name, &STORED_PRAGMAS) => {
                return self.decide_pragma(access, pragma_name, pragma_value);
            }
            Transaction { operation } => {
                if access == Access::Migration && operation != TransactionOperation::Rollback {
                    return Ok(Authorization::Ignore);
                }
                return Err(
                    "each command is already a transaction. Use `transaction` for several statements, or \
                     SAVEPOINT to undo a part"
                        .into(),
                );
            }
            Attach { .. } | Detach { .. } => {
                return Err("only the main database is replicated".into());
            }
            Analyze { .. } => return Err("ANALYZE would give each node its own query plans".into()),
            // The place of a table in the file differs between nodes, so a command reads it as NULL.
            Read {
                table_name: "sqlite_master" | "sqlite_temp_master",
                column_name: "rootpage",
            } if !is_moving_root_page => {
                return Ok(Authorization::Ignore);
            }
            Update {
                table_name: "sqlite_master" | "sqlite_temp_master",
                column_name,
            } => {
                self.is_moving_root_page = column_name == "rootpage";
                return Ok(Authorization::Allow);
            }
            // A temporary `sqlite_sequence` cannot be dropped, and would hide the table of that name in the main
            // database.
            CreateTable {
                table_name: "sqlite_sequence",
            }
            | CreateTempTable {
                table_name: "sqlite_sequence",
            } if is_temporary => {
                return Err("a temporary table cannot use AUTOINCREMENT".into());
            }
            Read { table_name, .. }
            | Savepoint {
                savepoint_name: table_name,
                ..
            } => ([table_name; 2], false),
            // A connection reads the statistics together with the schema.
            Insert { table_name } | Update { table_name, .. } | Delete { table_name } => {
                ([table_name; 2], table_name.starts_with("sqlite_stat"))
            }
            CreateTable { table_name: name }
            | CreateTempTable { table_name: name }
            | DropTable { table_name: name }
            | DropTempTable { table_name: name }
            | AlterTable {
                table_name: name, ..
            }
            | CreateVtable {
                table_name: name, ..
            }
            | DropVtable {
                table_name: name, ..
            }
            | CreateView { view_name: name }
            | CreateTempView { view_name: name }
            | DropView { view_name: name }
            | DropTempView { view_name: name } => ([name; 2], true),
            CreateIndex {
                index_name: name,
                table_name,
            }
            | CreateTempIndex {
                index_name: name,
                table_name,
            }
            | DropIndex {
                index_name: name,
                table_name,
            }
            | DropTempIndex {
                index_name: name,
                table_name,
            }
            | CreateTrigger {
                trigger_name: name,
                table_name,
            }
            | CreateTempTrigger {
                trigger_name: name,
                table_name,
            }
            | DropTrigger {
                trigger_name: name,
                table_name,
            }
            | DropTempTrigger {
                trigger_name: name,
                table_name,
            } => ([name, table_name], true),
            _ => {
                return Err(
                    "this kind of statement is not known to give the same result on every node"
                        .into(),
                );
            }
        };
        self.may_have_changed_schema |= changes_schema;

        let reserved = names
            .into_iter()
            .find(|name| is_one_of(name, &RESERVED_NAMES));
        match reserved {
            Some(name) => Err(format!(
                "{name} belongs to raft-actor-sqlite. Leave it out, or choose another name"
            )),
            None => Ok(Authorization::Allow),
        }
    }

    fn decide_pragma(
        &mut self,
        access: Access,
        name: &str,
        value: Option<&str>,
    ) -> Result<Authorization, String> {
        let is_migration = access == Access::Migration;
        let is_settable = is_one_of(name, &STORED_PRAGMAS)
            || (is_migration && is_one_of(name, &["legacy_alter_table"]));
        let only_describes = is_one_of(name, &DESCRIBING_PRAGMAS)
            || (is_one_of(name, &["page_size"]) && value.is_none());
        let is_ignored = is_one_of(name, &["data_version"])
            || (is_migration && is_one_of(name, &IGNORED_IN_MIGRATIONS));

        if is_settable {
            self.may_have_changed_schema |= value.is_some();
            Ok(Authorization::Allow)
        } else if only_describes {
            Ok(Authorization::Allow)
        } else if is_ignored {
            // FTS5 asks for `data_version` to notice other writers, and there are none.
            Ok(Authorization::Ignore)
        } else if is_one_of(
            name,
            &["foreign_keys", "defer_foreign_keys", "legacy_alter_table"],
        ) {
            Err(format!(
                "PRAGMA {name} works only in a migration. Elsewhere, foreign keys and their actions are always on"
            ))
        } else {
            Err(format!(
                "PRAGMA {name} concerns one node's connection or file. Leave it out only if no statement depends on it, or \
                 run it in a read if it only reports"
            ))
        }
    }
}

/// The authorizer of the read-only connections. A read must leave nothing behind for the next read.
pub(crate) fn authorize_read(request: AuthContext<'_>) -> Authorization {
    match request.action {
        // rusqlite reports `Unknown` if the name is an expression.
        AuthAction::Attach { .. }
        | AuthAction::Detach { .. }
        | AuthAction::Unknown {
            code: SQLITE_ATTACH | SQLITE_DETACH,
            ..
        } => Authorization::Deny,
        AuthAction::Pragma {
            pragma_name,
            pragma_value: Some(_),
        } if !is_one_of(pragma_name, &DESCRIBING_PRAGMAS)
            && !is_one_of(pragma_name, &["table_list", "integrity_check"]) =>
        {
            Authorization::Deny
        }
        _ => Authorization::Allow,
    }
}
