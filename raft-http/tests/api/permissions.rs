//! The permission that each route needs, and what happens when a token is replaced or loses a permission.

use std::convert::Infallible;
use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use http_body_util::BodyExt as _;
use raft_http::axum::{Router, body::Body, routing::get};
use raft_http::{Access, Api, Right};
use serde_json::json;
use test_cluster::Cluster;
use tokio::net::TcpStream;

use crate::support::{Connect as _, Http, in_time};

const TOKEN: &str = "the-old-secret-token";

fn with_token(http: &Http, token: &str) -> Http {
    http.with("authorization", &format!("Bearer {token}"))
}

async fn serve(access: Access, api: impl Fn() -> Api) -> Cluster {
    let nodes = Cluster::in_folders(1).run().await;
    nodes
        .serve_with(api, |config| config.access(access.clone()))
        .await
}

/// Starts a node whose token file gives [`TOKEN`] the permission `read`.
async fn serve_with_token_file(file: &Path, api: impl Fn() -> Api) -> Cluster {
    test_support::write_private(file, format!("read {TOKEN}"));

    serve(Access::new().token_file(file), api).await
}

/// Replaces a file in one step. Its modification time advances even on a file system with a coarse clock.
fn replace_file(file: &Path, text: &str) {
    let copy = file.with_extension("new");
    fs::write(&copy, text).unwrap();

    let modified = file.metadata().unwrap().modified().unwrap() + Duration::from_secs(2);
    File::options()
        .write(true)
        .open(&copy)
        .unwrap()
        .set_modified(modified)
        .unwrap();

    fs::rename(copy, file).unwrap();
}

/// The tests in `access` check that the server enforces the permissions of its description.
#[tokio::test]
async fn the_description_has_the_permissions_of_the_manual() {
    let cluster = serve(Access::new(), Api::new).await;
    let description = cluster.http(1).get("/v1/openapi.json").await.ok();

    for (path, operations) in description["paths"].as_object().unwrap() {
        let expected = match path.as_str() {
            "/livez" | "/readyz" | "/leader" => json!(null),
            "/v1/queries" | "/v1/log" | "/v1/node" | "/v1/cluster" | "/metrics" => json!(["read"]),
            "/v1/commands" | "/v1/batches" | "/v1/sessions" | "/v1/sessions/{id}"
            | "/v1/proposals/{id}" => json!(["write"]),
            "/v1/sql/write" => json!(["admin", "write"]),
            _ => json!(["admin"]),
        };

        for (method, operation) in operations.as_object().unwrap() {
            assert_eq!(
                operation["security"][0]["token"], expected,
                "{method} {path}"
            );
        }
    }
}

#[tokio::test]
async fn a_token_with_the_permission_admin_is_not_accepted_in_a_url() {
    let access = Access::new().token(TOKEN, [Right::Read, Right::Admin]);
    let cluster = serve(access, Api::new).await;
    let http = cluster.http(1);
    with_token(&http, TOKEN).get("/v1/log").await.ok();

    let answer = http.get(&format!("/v1/log?access_token={TOKEN}")).await;
    answer.problem(401, "unauthenticated", "none");
}

#[tokio::test]
async fn a_token_can_be_replaced_by_a_token_of_the_same_length() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let cluster = serve_with_token_file(&file, Api::new).await;
    let http = cluster.http(1);
    with_token(&http, TOKEN).get("/v1/node").await.ok();

    let new_token = TOKEN.replace("old", "new");
    replace_file(&file, &format!("read {new_token}"));

    let answer = with_token(&http, TOKEN).get("/v1/node").await;
    answer.problem(401, "unauthenticated", "none");
    with_token(&http, &new_token).get("/v1/node").await.ok();
}

#[tokio::test]
async fn a_download_breaks_when_its_token_is_revoked_or_loses_its_permission() {
    let download = async || {
        let start = stream::iter([Ok::<_, Infallible>("the first part")]);
        Body::from_stream(start.chain(stream::pending()))
    };
    let api = || Api::new().routes(Right::Read, Router::new().route("/download", get(download)));

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let cluster = serve_with_token_file(&file, api).await;
    let http = with_token(&cluster.http(1), TOKEN);

    for tokens in ["read another-long-secret-token", &format!("write {TOKEN}")] {
        replace_file(&file, &format!("read {TOKEN}"));
        let socket = TcpStream::connect(&http.address).await.unwrap();
        let response = http.open_on(socket, "GET", "/download", "").await;
        assert_eq!(response.status(), 200);

        replace_file(&file, tokens);

        let body = in_time(response.into_body().collect()).await;
        assert!(body.is_err(), "the download seems complete: {tokens}");
    }
}
