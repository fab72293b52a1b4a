//! Errors, in the format of RFC 9457.

use std::fmt;

use serde::{Deserialize, Serialize};

wire_types! {
    /// An error. Its content type is `application/problem+json`.
    pub struct Problem {
        /// The HTTP status.
        pub status: u16,
        /// The kind of the error, for programs.
        pub code: Code,
        /// The kind of the error, for people.
        pub title: Box<str>,
        /// The cause, and what to do about it. It can contain text from other users.
        pub detail: String,
        /// Whether the request had an effect. With a proposal id, this covers all attempts with that id. An error for a
        /// whole batch covers only that request.
        pub effect: Effect,
        /// The id of the proposal, with which it can be repeated, looked up or cancelled.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub proposal: Option<String>,
        /// The index of the command's log entry, for `refused` and `response_forgotten`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub index: Option<u64>,
        /// The error of the state machine, for `refused`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<Box<str>>,
        /// The index of the first entry that the node still has, for `compacted`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub first: Option<u64>,
        /// `true` if `refused` or `response_forgotten` is the outcome of an earlier request with the same proposal id.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub repeated: bool,
    }
}

impl Problem {
    /// Creates an error for a request that had no effect, or an unknown one if `code` is [`Code::OutcomeUnknown`].
    #[must_use]
    pub fn new(code: Code, detail: impl fmt::Display) -> Self {
        Self {
            status: code.status(),
            code,
            title: code.title().into(),
            detail: detail.to_string(),
            effect: match code {
                Code::OutcomeUnknown => Effect::Unknown,
                _ => Effect::None,
            },
            ..Self::default()
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Problem {}

/// Whether a response with this status closes its connection. A client with a pool of connections to a load balancer
/// would otherwise stay on a node that cannot serve it.
#[cfg(any(feature = "server", feature = "client"))]
pub(crate) fn closes_connection(status: u16) -> bool {
    matches!(status, 503 | 504)
}

/// Whether a request that failed has changed anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Effect {
    /// The request had no effect, and will have none later.
    None,
    /// The request may have had an effect, or may have one later.
    #[default]
    Unknown,
    /// The state machine has handled the command, but its response is not available.
    Applied,
}

/// Declares [`Code`]. Each row has a variant, its HTTP status and its title.
macro_rules! codes {
    ($($name:ident $status:literal $title:literal)*) => {
        /// The kind of an error.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
        #[serde(rename_all = "snake_case")]
        #[non_exhaustive]
        pub enum Code {
            $(#[doc = $title] $name,)*
            /// A code that this version does not know
            #[default]
            #[serde(other)]
            Other,
        }

        impl Code {
            /// Returns the HTTP status of errors with this code.
            #[must_use]
            pub fn status(self) -> u16 {
                match self {
                    $(Self::$name => $status,)*
                    Self::Other => 500,
                }
            }

            fn title(self) -> &'static str {
                match self {
                    $(Self::$name => $title,)*
                    Self::Other => "The request failed",
                }
            }
        }
    };
}

#[cfg(any(feature = "server", feature = "client"))]
impl Code {
    /// Whether an error with this code is the final outcome of a proposal.
    pub(crate) fn is_final(self) -> bool {
        matches!(
            self,
            Self::Refused | Self::Cancelled | Self::ResponseForgotten
        )
    }
}

codes! {
    Invalid 400 "The request is invalid"
    Unauthenticated 401 "The request needs a valid token or client certificate"
    Forbidden 403 "The client does not have the permission to make this request"
    ForeignOrigin 403 "The request comes from a foreign web page"
    ForeignHost 403 "The request names a host that is not allowed"
    NotFound 404 "There is no such route"
    NotAMember 404 "The node is not a member of the cluster"
    NoQueries 404 "The program does not answer queries"
    MethodNotAllowed 405 "The route does not support this method"
    RequestTimeout 408 "The request did not arrive in time"
    OtherCluster 409 "The position or session belongs to another cluster"
    BeyondWindow 409 "The sequence number is too far ahead"
    Cancelled 409 "The proposal was cancelled"
    NoHealthyQuorum 409 "The change would leave too few healthy voters"
    LastVoter 409 "The change would leave no voter"
    NoCandidate 409 "No suitable voter can take over the leadership"
    Conflict 409 "The request is not possible in the current state"
    Compacted 410 "The entries were removed from the log"
    SessionExpired 410 "The session has expired or was closed"
    Done 410 "The outcome of the proposal is no longer stored"
    ResponseForgotten 410 "The response is no longer stored"
    TooLarge 413 "The request is too large"
    UnsupportedMediaType 415 "The content type is not supported"
    Refused 422 "The state machine refused the command"
    Internal 500 "The program could not produce a response"
    NoLeader 503 "No leader is known"
    NotLeader 503 "This node is not the leader"
    NotReady 503 "This node is not ready"
    Busy 503 "The node is overloaded"
    TooManySessions 503 "The cluster has too many sessions"
    Starting 503 "The node is starting"
    ShuttingDown 503 "The node is shutting down"
    Failed 503 "The node has failed"
    ReadTimeout 503 "The read was not answered in time"
    OutcomeUnknown 504 "The outcome is unknown"
}
