//! The log, as pages and as server-sent events.
//!
//! | event | data | id |
//! |---|---|---|
//! | `command` | [`LogEntry`] | the position of the entry |
//! | `progress` | [`Progress`], at once and then every 10 s | its position |
//! | `end` | [`Problem`](super::Problem), as the last event | none |

use super::{Base64, Json};

wire_types! {
    /// A committed command. It has either `command` or `command_base64`.
    pub struct LogEntry {
        /// The index of the log entry. Indexes increase, but are not consecutive: the log also has internal entries.
        pub index: u64,
        /// The term of the log entry.
        pub term: u64,
        /// The position of the log entry. Read after it to continue with the next command, on any node.
        pub position: String,
        /// The log time that the state machine received with the command: how long the cluster has had a leader. Timers
        /// are not reported, so a client that keeps a copy of the state compares its deadlines with this time.
        pub log_time_ms: u64,
        /// The time of day that the state machine received with the command, in milliseconds since 1970. It is absent
        /// for commands from before library version 3.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub unix_time_ms: Option<u64>,
        /// The command as JSON.
        #[serde(default, deserialize_with = "Json::present", skip_serializing_if = "Option::is_none")]
        pub command: Option<Json>,
        /// The command as bytes, if JSON cannot represent it or the request has `bytes=true`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub command_base64: Option<Base64>,
        /// With raft-actor-sqlite, the statements or migrations in `command_base64`, as text for people.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub sql: Option<String>,
        /// Whether the state machine refused the command, which then had no effect. Only a request with
        /// `refused=true` gets such commands. The field is `null` if the node no longer knows, which can happen only to
        /// commands from before library version 2.
        #[cfg_attr(feature = "server", schema(required))]
        pub refused: Option<bool>,
    }

    /// Consecutive commands of the log.
    pub struct LogPage {
        /// The commands, in log order.
        pub entries: Vec<LogEntry>,
        /// The value of `after` for the next page. It can advance even if this page is empty.
        pub next: String,
        /// Whether the pages up to this one contain every command that was acknowledged before the request.
        pub up_to_date: bool,
    }

    /// How far a stream has come. The stream has sent every command from its start up to this entry.
    pub struct Progress {
        /// The index of the log entry.
        pub index: u64,
        /// The same entry as a position.
        pub position: String,
    }
}
