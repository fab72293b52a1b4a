//! An operator's SQL, for programs with raft-actor-sqlite.

use super::Json;

wire_types! {
    /// The body of `POST /v1/sql/query`.
    #[serde(deny_unknown_fields)]
    pub struct SqlQuery {
        /// The query. It must be a single statement that does not write.
        pub sql: String,
        /// Use this node's current state, which needs no leader but can lack recent writes.
        #[serde(default)]
        pub stale: bool,
        /// After how many milliseconds the query is interrupted. The default is 30 s, and the maximum 10 minutes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub timeout_ms: Option<u32>,
    }

    /// The result of a query. It has at most 16 MiB of values.
    pub struct SqlRows {
        /// The names of the columns.
        pub columns: Vec<String>,
        /// The values of each row: `null`, a number, a string, or `{"base64": "…"}` for a blob and for a text that is
        /// not UTF-8. Integers have up to 64 bits. An infinite number is the string `Inf` or `-Inf`.
        pub rows: Vec<Vec<Json>>,
    }

    /// The body of `POST /v1/sql/write`.
    #[serde(deny_unknown_fields)]
    pub struct SqlWrite {
        /// Any number of statements, which run as one transaction.
        pub sql: String,
        /// Refuse the transaction unless its statements insert, update or delete exactly this many rows in total.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub expect: Option<u64>,
    }

    /// The result of a write.
    pub struct SqlWritten {
        /// How many rows the statements have changed. Rows that triggers and foreign keys have changed do not count.
        pub changes: u64,
        /// How many rows `SELECT`, `RETURNING` and `PRAGMA` have returned. A write does not report their values.
        #[serde(default)]
        pub discarded_rows: u64,
    }
}
