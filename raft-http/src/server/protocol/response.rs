//! Responses, and the errors of raft-actor as [`Problem`]s.
//!
//! Invariant: the status 503 means that this request did nothing and can succeed later, or on another node.

use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use raft_actor::errors::{NodeEnded, ReadTimeoutReason};
use raft_actor::sessions::ProposalId;
use raft_actor::{NodeFailure, ProposeError, ReadError};
use serde::Serialize;

use crate::wire::{Code, Effect, Problem};

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// The headers of a stream. Without them, proxies hold its parts back to compress or to buffer them.
pub(crate) const UNBUFFERED: [(&str, &str); 2] = [
    ("cache-control", "no-store, no-transform"),
    ("x-accel-buffering", "no"),
];

/// A response with JSON, and a line break for terminals.
pub(crate) struct Reply<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Reply<T> {
    fn into_response(self) -> Response {
        // Wire types contain nothing that JSON cannot represent.
        json_response(serde_json::to_vec(&self.0).unwrap_or_default())
    }
}

/// Like [`Reply`], for JSON that is already encoded.
pub(crate) fn json_response(mut body: Vec<u8>) -> Response {
    body.push(b'\n');
    let mut response = Response::new(body.into());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
    response
}

/// Keeps the JSON from `start` onwards in one line for clients that split lines at every Unicode line break.
pub(crate) fn escape_unicode_line_breaks(bytes: &mut Vec<u8>, start: usize) {
    if !bytes[start..].is_ascii() {
        let json = String::from_utf8_lossy(&bytes[start..])
            .replace('\u{85}', r"\u0085")
            .replace('\u{2028}', r"\u2028")
            .replace('\u{2029}', r"\u2029");
        bytes.splice(start.., json.into_bytes());
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = Reply(&self).into_response();
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);

        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        match self.status {
            401 => headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            503 => headers.insert(RETRY_AFTER, HeaderValue::from_static("1")),
            _ => None,
        };

        response.extensions_mut().insert(self);
        response
    }
}

impl Problem {
    /// Adapts an error to a request with a proposal id. Unless the error is the final outcome of the proposal, another
    /// attempt with the same id may have been applied.
    pub(crate) fn of_proposal(mut self, id: String) -> Self {
        let parsed = id.split_once('-').map(|(_, id)| id.parse::<ProposalId>());
        if !matches!(parsed, Some(Ok(ProposalId { sequence: 1.., .. }))) {
            // No attempt with a malformed id was applied.
            return self;
        }

        if !self.code.is_final() {
            self.effect = Effect::Unknown;
        }
        self.proposal = Some(id);
        self
    }
}

impl From<ProposeError> for Problem {
    fn from(error: ProposeError) -> Self {
        #[warn(clippy::wildcard_enum_match_arm)]
        let code = match error {
            ProposeError::TooLarge { .. } => Code::TooLarge,
            ProposeError::Busy => Code::Busy,
            ProposeError::NoLeader { .. }
            | ProposeError::Outnumbered
            | ProposeError::Superseded => Code::NoLeader,
            ProposeError::ShuttingDown => Code::ShuttingDown,
            ProposeError::Failed(_) => Code::Failed,
            ProposeError::Refused { .. } => Code::Refused,
            ProposeError::Cancelled => Code::Cancelled,
            ProposeError::SessionExpired(_) => Code::SessionExpired,
            ProposeError::BeyondWindow(_) => Code::BeyondWindow,
            ProposeError::Done(_) => Code::Done,
            // To a client, these are the same: the outcome is final, and there is no response.
            ProposeError::ResponseForgotten { .. }
            | ProposeError::ResponseNotEncoded { .. }
            | ProposeError::ResponseNotDecoded { .. } => Code::ResponseForgotten,
            ProposeError::TooManySessions => Code::TooManySessions,
            ProposeError::SequenceZero | ProposeError::InvalidCommand(_) => Code::Invalid,
            ProposeError::Malformed => Code::Conflict,
            ProposeError::Unknown { .. } => Code::OutcomeUnknown,
            _ => Code::Internal,
        };

        let mut problem = Self::new(code, &error);
        problem.effect = if error.is_certainly_not_applied() {
            Effect::None
        } else {
            Effect::Unknown
        };

        match error {
            ProposeError::Refused { index, reason, .. } => {
                problem.index = Some(index.0);
                problem.reason = Some(reason.reason().into());
            }
            ProposeError::ResponseForgotten { index, .. }
            | ProposeError::ResponseNotEncoded { index, .. }
            | ProposeError::ResponseNotDecoded { index, .. } => {
                problem.index = Some(index.0);
                problem.effect = Effect::Applied;
            }
            _ => {}
        }
        problem
    }
}

impl From<ReadError> for Problem {
    fn from(error: ReadError) -> Self {
        #[warn(clippy::wildcard_enum_match_arm)]
        let code = match error {
            ReadError::TimedOut {
                why: ReadTimeoutReason::NoLeader,
                ..
            }
            | ReadError::Outnumbered => Code::NoLeader,
            ReadError::TimedOut { .. } | ReadError::Outvoted => Code::ReadTimeout,
            ReadError::Busy => Code::Busy,
            ReadError::NoSuchMachine => Code::NoQueries,
            ReadError::Panicked(_) => Code::Internal,
            ReadError::NodeEnded => Code::ShuttingDown,
            ReadError::Failed(_) => Code::Failed,
            _ => Code::Internal,
        };
        Self::new(code, error)
    }
}

impl From<NodeEnded> for Problem {
    fn from(_: NodeEnded) -> Self {
        Self::new(
            Code::ShuttingDown,
            "the node is shutting down: use another node",
        )
    }
}

impl From<NodeFailure> for Problem {
    fn from(failure: NodeFailure) -> Self {
        Self::new(Code::Failed, format_args!("the node has failed: {failure}"))
    }
}
