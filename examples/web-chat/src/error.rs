//! Turns errors into responses. [`Problem`] provides the HTTP status and the JSON for the errors of a node.

use actix::MailboxError;
use actix_web::http::StatusCode;
use actix_web::{HttpResponse, ResponseError};
use raft_actor::errors::CodecError;
use raft_actor::{ProposeError, ReadError};
use raft_http::wire::{Code, Problem};

/// An error that a handler can return with `?`.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct Error(pub(crate) Problem);

impl Error {
    pub(crate) fn new(code: Code, detail: impl std::fmt::Display) -> Self {
        Self(Problem::new(code, detail))
    }
}

impl ResponseError for Error {
    fn status_code(&self) -> StatusCode {
        StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    fn error_response(&self) -> HttpResponse {
        HttpResponse::build(self.status_code())
            .content_type("application/problem+json")
            .json(&self.0)
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        Self(error.into())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        Self(error.into())
    }
}

impl From<CodecError> for Error {
    fn from(error: CodecError) -> Self {
        Self::new(Code::Internal, error)
    }
}

impl From<MailboxError> for Error {
    fn from(_: MailboxError) -> Self {
        Self::new(Code::OutcomeUnknown, "the node stopped without an answer")
    }
}
