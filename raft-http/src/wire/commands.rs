//! Commands, sessions and queries.

use super::{Base64, Json, Problem};

/// The request header with the id of a proposal, `SESSION.SEQUENCE`. A command is applied once for each id.
pub const PROPOSAL_HEADER: &str = "raft-proposal";
/// The request header with the lowest sequence number of the session whose outcome the client still needs.
pub const DONE_BELOW_HEADER: &str = "raft-done-below";
/// The limit of a request's body. It allows the largest possible command, 4 MiB, in base64.
pub const MAX_BODY_BYTES: usize = 6 << 20;

wire_types! {
    /// A command that was committed and applied.
    pub struct Applied {
        /// The index of the command's log entry.
        pub index: u64,
        /// The term of the command's log entry.
        pub term: u64,
        /// The response of the state machine, or `null` if there is none or it is not JSON.
        pub response: Json,
        /// The response, if JSON cannot represent it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub response_base64: Option<Base64>,
        /// Whether this is the outcome of an earlier request with the same proposal id. After a first attempt, `true`
        /// means that the id was used before, and this command was dropped. The field is absent without a proposal id.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub repeated: Option<bool>,
    }

    /// Commands that are applied in the given order. Each has its own outcome: a batch is not atomic.
    #[serde(deny_unknown_fields)]
    pub struct Batch {
        /// The lowest sequence number whose outcome the client still needs. All proposals must then be of one session.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub done_below: Option<u64>,
        /// Lets a client send this batch before the previous one is answered, without changing their order. Give the last
        /// sequence number of the previous batch, or 0 if there is none. All commands must then have proposal ids of one
        /// session. If the node has not accepted that proposal and the cluster has not committed it within 500 ms, the node
        /// refuses this batch as `busy`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub after: Option<u64>,
        /// At most 1,024 commands.
        pub commands: Vec<BatchCommand>,
    }

    /// One command of a batch. It has either `command` or `command_base64`.
    #[serde(deny_unknown_fields)]
    pub struct BatchCommand {
        /// The id of the proposal, `SESSION.SEQUENCE`. A command is applied once for each id.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub proposal: Option<String>,
        /// The command as JSON.
        #[serde(default, deserialize_with = "Json::present", skip_serializing_if = "Option::is_none")]
        pub command: Option<Json>,
        /// The command as bytes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub command_base64: Option<Base64>,
    }

    /// The outcomes of a batch.
    pub struct BatchResults {
        /// One outcome for each command, in the same order.
        pub results: Vec<BatchResult>,
    }

    /// The outcome of one command of a batch. It has either `result` or `error`.
    pub struct BatchResult {
        /// The result, if the command was applied.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub result: Option<Applied>,
        /// The error that the command would have had as a request of its own.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub error: Option<Problem>,
    }

    /// A session that was opened.
    pub struct NewSession {
        /// The id of the session. It is valid on every node.
        pub session: String,
    }

    /// What the cluster knows about a proposal.
    pub struct ProposalStatus {
        /// Whether the command was applied.
        pub state: ProposalState,
        /// The index of the command's log entry, if it was applied or refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub index: Option<u64>,
        /// The term of the command's log entry, if it was applied or refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub term: Option<u64>,
        /// The response, if the command was applied.
        #[serde(default, deserialize_with = "Json::present", skip_serializing_if = "Option::is_none")]
        pub response: Option<Json>,
        /// The response, if JSON cannot represent it.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub response_base64: Option<Base64>,
        /// The reason, if the state machine refused the command.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
    }

    /// The answer to a query.
    pub struct Answer {
        /// The index of the last log entry that the value reflects.
        pub index: u64,
        /// The same entry as a position. Read the log after it to receive all later commands.
        pub position: String,
        /// The value that the program's query function returned.
        pub value: Json,
    }
}

/// Whether a proposal was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ProposalState {
    /// The command was applied.
    Applied,
    /// The state machine refused the command. This is final.
    Refused,
    /// The command was cancelled, and will never be applied.
    Cancelled,
    /// The command has not been applied, but an attempt can still arrive.
    #[default]
    NotYet,
}
