//! The metrics and the log line of each request.
//!
//! Invariant: an unknown client cannot put text into a label or a log line.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::HeaderValue;
use http::header::CONNECTION;

use crate::server::access::ClientName;
use crate::server::node::Shared;
use crate::wire::closes_connection;

const METHODS: [&str; 7] = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];

/// Marks the response to a request that needs the permission `admin`.
#[derive(Clone)]
pub(super) struct Administrative;

/// Marks the response to a request whose handler records its metrics.
#[derive(Clone)]
pub(super) struct HasOwnMetrics;

pub(super) async fn observe(
    State(shared): State<Arc<Shared>>,
    request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let uri = request.uri().clone();
    let method = METHODS
        .into_iter()
        .find(|it| request.method() == it)
        .unwrap_or("other");
    let route = request.extensions().get::<MatchedPath>().cloned();

    let mut response = next.run(request).await;

    let is_administrative = response.extensions().get::<Administrative>().is_some();
    // The SQL routes are in the fallback, and so have no matched path.
    let unmatched = if is_administrative {
        uri.path()
    } else {
        "other"
    };
    let route = route.as_ref().map_or(unmatched, MatchedPath::as_str);

    let status = response.status().as_u16();
    let took = started.elapsed();
    if let Some(metrics) = shared.metrics()
        && response.extensions().get::<HasOwnMetrics>().is_none()
    {
        metrics.record_request(method, route, status, took);
    }

    let client = response
        .extensions()
        .get::<ClientName>()
        .map(|name| &*name.0);
    if is_administrative {
        // Only the path says which member was concerned.
        let path = if client.is_none() && status >= 400 {
            route
        } else {
            uri.path()
        };
        let dry_run = uri
            .query()
            .is_some_and(|it| it.contains("dry_run=true"))
            .then_some(true);
        tracing::info!(client, %method, %path, dry_run, status, ?took, "HTTP request");
    } else {
        tracing::debug!(client, %method, %route, status, ?took, "HTTP request");
    }

    if closes_connection(status) {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
