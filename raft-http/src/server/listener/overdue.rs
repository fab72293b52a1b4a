//! The answer to a request that is still running a second after the server has begun to stop.
//!
//! Invariant: the answer claims that the request had no effect only if the request can only read.

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::HeaderValue;
use http::header::ORIGIN;
use raft_actor::errors::NodeEnded;
use tower_service::Service as _;

use crate::server::access::Access;
use crate::server::protocol::{events, proposal_id, wants_events};
use crate::wire::{Code, Problem};

/// The routes that only read, although their method is `POST`.
const QUERY_PATHS: [&str; 2] = ["/v1/queries", "/v1/sql/query"];

/// What the answer must know about a request, whose handler has taken the request itself.
pub(super) struct RequestSummary {
    only_reads: bool,
    wants_events: bool,
    proposal: Option<String>,
    origin: Option<HeaderValue>,
}

impl RequestSummary {
    pub(super) fn of(request: &Request) -> Self {
        Self {
            only_reads: request.method().is_safe() || QUERY_PATHS.contains(&request.uri().path()),
            wants_events: wants_events(request.headers()),
            proposal: proposal_id(request),
            origin: request.headers().get(ORIGIN).cloned(),
        }
    }

    /// Returns the response that replaces that of the handler.
    pub(super) async fn answer(self, access: &Access) -> Response {
        let mut problem = if self.only_reads {
            NodeEnded::default().into()
        } else {
            let detail = "the server stopped before the outcome was known: use another node";
            Problem::new(Code::OutcomeUnknown, detail)
        };
        if let Some(id) = self.proposal {
            problem = problem.of_proposal(id);
        }

        let mut router = Router::new().fallback(async move || {
            if self.wants_events {
                events::refuse(problem)
            } else {
                problem.into_response()
            }
        });

        // Without the headers of this layer, a browser would hide the answer from a page of another origin.
        if let Some(cors) = access.cors() {
            router = router.layer(cors);
        }
        let mut request: Request = Request::default();
        request
            .headers_mut()
            .extend(self.origin.map(|origin| (ORIGIN, origin)));

        let Ok(response) = router.call(request).await;
        response
    }
}
