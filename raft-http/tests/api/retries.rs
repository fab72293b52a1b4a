//! What the Rust client concludes from failed attempts. A scripted server stands in for a node behind a proxy.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use http::StatusCode;
use raft_http::axum::response::{IntoResponse as _, Response};
use raft_http::axum::routing::{delete, post};
use raft_http::axum::{self, Router, body::Body};
use raft_http::wire::{Code, Effect, Problem};
use raft_http::{Client, ClientConfig, ClientError};
use serde_json::{Value, json};
use test_support::TIMEOUT;
use tokio::net::TcpListener;
use tokio::sync::Barrier;

use crate::support::in_time;

/// Starts a server that opens and closes sessions, with the ids `7c1e94b0-1` and so on. For any other request, it calls
/// `respond` with the request's number, from 1, and its body. Returns settings for a patient client.
async fn serve<F>(
    respond: impl FnOnce(usize, String) -> F + Clone + Send + Sync + 'static,
) -> ClientConfig
where
    F: Future<Output = Response> + Send + 'static,
{
    let next_session = Arc::new(AtomicUsize::new(1));
    let open_session = async move || {
        let number = next_session.fetch_add(1, Relaxed);
        json!({"session": format!("7c1e94b0-{number}")}).to_string()
    };

    let next_request = Arc::new(AtomicUsize::new(1));
    let router = Router::new()
        .route("/v1/sessions", post(open_session))
        .route("/v1/sessions/{id}", delete(async || StatusCode::NO_CONTENT))
        .fallback(move |body| respond(next_request.fetch_add(1, Relaxed), body));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());

    ClientConfig::new([address])
        .timeout(TIMEOUT)
        .attempt_timeout(TIMEOUT)
}

fn batch_response(results: &[Value]) -> Response {
    json!({"results": results}).to_string().into_response()
}

fn command_applied() -> Response {
    batch_response(&[json!({"result": {"index": 7, "term": 1, "response": null}})])
}

fn command_failed(code: Code) -> Response {
    batch_response(&[json!({"error": Problem::new(code, "the command has failed")})])
}

/// An error that ends a call, and says nothing about the call's earlier attempts.
fn token_revoked() -> Response {
    Problem::new(Code::Unauthenticated, "the token was revoked").into_response()
}

/// A response that sends its headers and one byte, and breaks its connection when `delay` has completed.
fn incomplete_response(delay: impl Future<Output = ()> + Send + 'static) -> Response {
    let failure = stream::once(async {
        delay.await;
        Err(std::io::Error::other("broken"))
    });

    Body::from_stream(stream::iter([Ok("{")]).chain(failure)).into_response()
}

#[track_caller]
fn assert_effect_unknown(error: &ClientError, code: Option<Code>) {
    assert_eq!(error.code(), code, "{error}");
    assert_eq!(error.effect(), Effect::Unknown, "{error}");

    if let Some(problem) = error.problem() {
        assert_eq!(problem.effect, Effect::Unknown, "{error}");
    }
}

/// Checks that the effect of a command remains unknown if its first attempt gets `first_response`, and its retry is
/// rejected.
async fn assert_effect_unknown_after<F>(
    first_response: impl FnOnce() -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = Response> + Send + 'static,
{
    let config = serve(async move |number, _| match number {
        1 => first_response().await,
        _ => token_revoked(),
    })
    .await;

    // On a slow machine, further attempts time out, which does not change the result.
    let config = config.attempt_timeout(Duration::from_secs(1));
    let client = Client::with_config(config).unwrap();

    let error = client.propose(json!(1)).await.unwrap_err();
    assert_effect_unknown(&error, Some(Code::Unauthenticated));
}

#[tokio::test]
async fn the_effect_is_unknown_if_no_headers_arrive() {
    assert_effect_unknown_after(pending).await;
}

#[tokio::test]
async fn the_effect_is_unknown_if_the_body_stalls_after_the_headers() {
    assert_effect_unknown_after(async || incomplete_response(pending())).await;
}

#[tokio::test]
async fn the_effect_is_unknown_if_the_body_breaks_after_the_headers() {
    // The server flushes the headers when the body yields.
    assert_effect_unknown_after(async || incomplete_response(tokio::task::yield_now())).await;
}

#[tokio::test]
async fn the_effect_is_unknown_after_a_temporary_error() {
    // A proxy may have sent another copy of the request to a node that was not busy.
    assert_effect_unknown_after(async || Problem::new(Code::Busy, "busy").into_response()).await;
}

#[tokio::test]
async fn the_effect_is_unknown_after_an_invalid_response() {
    for body in ["<html>", r#"{"results": [{}]}"#, r#"{"results": []}"#] {
        let config = serve(async move |number, _| match number {
            1 => body.into_response(),
            _ => token_revoked(),
        })
        .await;
        let client = Client::with_config(config).unwrap();

        let error = client.propose(json!(1)).await.unwrap_err();
        assert_effect_unknown(&error, None);
    }
}

#[tokio::test]
async fn the_effect_is_unknown_after_an_internal_error_or_a_code_of_a_later_release() {
    for (status, name, code) in [
        (500, "internal", Code::Internal),
        (409, "new_code", Code::Other),
    ] {
        let problem =
            json!({"status": status, "code": name, "title": "", "detail": "", "effect": "unknown"});
        let config = serve(async move |_, _| batch_response(&[json!({"error": problem})])).await;
        let client = Client::with_config(config).unwrap();

        let error = client.propose(json!(1)).await.unwrap_err();
        assert_effect_unknown(&error, Some(code));
    }
}

#[tokio::test]
async fn a_number_stays_outstanding_while_its_outcome_is_unknown() {
    let config = serve(async |number, _| match number {
        1 => StatusCode::BAD_GATEWAY.into_response(),
        _ => token_revoked(),
    })
    .await;
    let client = Client::with_config(config).unwrap();
    let session = client.open_session().await.unwrap();
    let sequence = session.reserve();

    let errors = [
        session.propose_as(sequence, json!(1)).await.unwrap_err(),
        session.resolve(sequence).await.unwrap_err(),
        session.cancel(sequence).await.unwrap_err(),
    ];

    for error in errors {
        assert_effect_unknown(&error, Some(Code::Unauthenticated));
    }
    assert_eq!(session.state().outstanding, [sequence].into());
}

#[tokio::test]
async fn a_command_whose_response_was_lost_is_not_repeated_in_a_new_session() {
    let config = serve(async |number, _| match number {
        1 => StatusCode::BAD_GATEWAY.into_response(),
        2 => command_failed(Code::SessionExpired),
        _ => command_applied(),
    })
    .await;
    let client = Client::with_config(config).unwrap();

    let error = client.propose(json!(1)).await.unwrap_err();
    assert_effect_unknown(&error, Some(Code::SessionExpired));
}

#[tokio::test]
async fn a_command_is_not_repeated_if_its_session_can_have_expired_during_the_attempt() {
    const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(10);

    let config = serve(async |number, _| {
        if number > 1 {
            return command_applied();
        }

        // In this time, one copy of the request can be applied, and the session can expire before a second copy.
        tokio::time::sleep(MIN_SESSION_TIMEOUT).await;
        command_failed(Code::SessionExpired)
    })
    .await;
    let client = Client::with_config(config).unwrap();

    let error = client.propose(json!(1)).await.unwrap_err();
    assert_effect_unknown(&error, Some(Code::SessionExpired));
}

#[tokio::test]
async fn a_command_is_not_repeated_if_its_session_was_closed_during_the_attempt() {
    let barrier = Arc::new(Barrier::new(2));
    let server_barrier = Arc::clone(&barrier);
    let config = serve(async move |number, _| {
        if number > 1 {
            return command_applied();
        }

        // The client closes its session between these two waits.
        server_barrier.wait().await;
        server_barrier.wait().await;
        command_failed(Code::SessionExpired)
    })
    .await;
    let client = Client::with_config(config).unwrap();

    let caller = client.clone();
    let call = tokio::spawn(async move { caller.propose(json!(1)).await });

    in_time(barrier.wait()).await;
    client.close().await.unwrap();
    in_time(barrier.wait()).await;

    let error = call.await.unwrap().unwrap_err();
    assert_effect_unknown(&error, Some(Code::SessionExpired));
}

#[tokio::test]
async fn a_session_from_before_a_recovery_is_replaced_for_the_next_call() {
    let config = serve(async |_, body: String| {
        if body.contains("7c1e94b0-1.") {
            command_failed(Code::OtherCluster)
        } else {
            command_applied()
        }
    })
    .await;
    let client = Client::with_config(config).unwrap();

    let error = client.propose(json!(1)).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::OtherCluster));

    assert_eq!(client.propose(json!(2)).await.unwrap().index, 7);
}

#[tokio::test]
async fn a_first_attempt_does_not_report_the_refusal_of_another_senders_command() {
    let mut refusal = Problem::new(Code::Refused, "another command was refused");
    refusal.repeated = true;
    let config = serve(async move |_, _| batch_response(&[json!({"error": refusal})])).await;
    let client = Client::with_config(config).unwrap();

    let error = client.propose(json!(1)).await.unwrap_err();
    assert_effect_unknown(&error, None);
    assert!(error.to_string().contains("already used"), "{error}");
}
