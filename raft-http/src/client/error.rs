//! The error of the client.

use std::fmt::Display;

use http::StatusCode;

use crate::wire::{Code, Effect, MAX_BODY_BYTES, Problem};

/// Why a call of a [`Client`](super::Client) failed, and whether it had an [effect](Self::effect).
///
/// Needs the feature `client`.
///
/// The text names the server and the cause. It can contain text from other users, but never the token.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ClientError {
    message: String,
    effect: Effect,
    is_temporary: bool,
    problem: Option<Box<Problem>>,
}

impl ClientError {
    /// Returns whether the call has changed anything, counting all its attempts.
    #[must_use]
    pub fn effect(&self) -> Effect {
        self.effect
    }

    /// Returns whether the same call can succeed later. If it changes something, check its [effect](Self::effect)
    /// before you repeat it.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Returns the error that a node has sent, if any. For a body above 6 MiB, the client creates the error itself.
    #[must_use]
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_deref()
    }

    /// Returns the code of the error that a node has sent, if one has.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        self.problem().map(|problem| problem.code)
    }

    /// Creates an error without effect that another attempt would have too.
    pub(super) fn permanent(message: impl Display) -> Self {
        Self {
            message: message.to_string(),
            effect: Effect::None,
            is_temporary: false,
            problem: None,
        }
    }

    pub(super) fn temporary(message: impl Display, effect: Effect) -> Self {
        Self {
            is_temporary: true,
            effect,
            ..Self::permanent(message)
        }
    }

    /// Fails if every server would reject a body of this size. A server closes the connection soon after its error
    /// response, so a client that is still sending could miss that response and try again.
    pub(super) fn check_body_size(bytes: usize) -> Result<(), Self> {
        if bytes <= MAX_BODY_BYTES {
            return Ok(());
        }

        let detail = format!("the body would have more than {MAX_BODY_BYTES} bytes");
        let problem = Problem::new(Code::TooLarge, detail);
        Err(Self::from_problem("the request was not sent", problem))
    }

    pub(super) fn from_problem(url: &str, problem: Problem) -> Self {
        Self {
            message: format!("{url}: {problem}"),
            effect: problem.effect,
            is_temporary: match problem.code {
                // The window advances when earlier proposals finish.
                Code::BeyondWindow => true,
                Code::Internal => false,
                _ => is_temporary(problem.status),
            },
            problem: Some(Box::new(problem)),
        }
    }

    /// Converts a response with an error status. If it is not a [`Problem`], a proxy or another program has sent it.
    pub(super) fn from_response(url: &str, status: StatusCode, body: &[u8]) -> Self {
        match serde_json::from_slice(body) {
            Ok(problem) => Self::from_problem(url, problem),
            Err(_) => Self {
                message: format!(
                    "{url}: the response is {status}, and does not come from raft-http"
                ),
                effect: if status.is_server_error() {
                    Effect::Unknown
                } else {
                    Effect::None
                },
                is_temporary: is_temporary(status.as_u16()),
                problem: None,
            },
        }
    }

    pub(super) fn with_effect(mut self, effect: Effect) -> Self {
        self.effect = effect;
        if let Some(problem) = &mut self.problem {
            problem.effect = effect;
        }
        self
    }

    /// Returns the error that says more: the answer of one node explains an outage better than the silence of another.
    pub(super) fn or_earlier(self, earlier: Option<Self>) -> Self {
        let is_silence = self.problem.is_none() && self.is_temporary;
        match earlier {
            Some(earlier) if is_silence && earlier.problem.is_some() => earlier,
            _ => self,
        }
    }
}

fn is_temporary(status: u16) -> bool {
    matches!(status, 408 | 429 | 500..)
}
