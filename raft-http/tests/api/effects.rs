//! The effect that is reported for a request that has changed something, or may have.

use raft_actor::{EntryContext, MembershipError, SimpleStateMachine};
use raft_http::wire::{Effect, Problem};
use raft_http::{Api, Client};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use test_cluster::Cluster;
use test_support::TIMEOUT;

use crate::support::{Connect as _, Counters, Http};

/// Opens a session, and returns its first proposal id.
async fn new_proposal_id(http: &Http) -> String {
    let opened = http.send("POST", "/v1/sessions", "").await.ok();
    format!("{}.1", opened["session"].as_str().unwrap())
}

#[tokio::test]
async fn a_rejected_request_for_an_applied_proposal_has_an_unknown_effect() {
    let nodes = Cluster::in_folders(1).run_with(Counters::default).await;
    let cluster = nodes.serve(Api::of::<Counters>).await;
    let http = cluster.http(1);
    let id = new_proposal_id(&http).await;
    http.with("raft-proposal", &id)
        .post("/v1/commands", json!({"key": "a", "by": 1}))
        .await
        .ok();

    let retry = json!({"commands": [{"proposal": id, "command": "nonsense"}]});
    let batch = http.post("/v1/batches", retry).await.ok();
    let error = &batch["results"][0]["error"];
    assert_eq!(error["code"], "invalid");
    assert_eq!(error["effect"], "unknown");
    assert_eq!(error["proposal"], id);

    let foreign = http.with("origin", "http://example.test");
    for method in ["GET", "DELETE"] {
        let answer = foreign
            .send(method, &format!("/v1/proposals/{id}"), "")
            .await;
        let error = answer.problem(403, "foreign_origin", "unknown");
        assert_eq!(error["proposal"], id);
    }
}

/// Adds up its commands, and returns responses that cannot be encoded.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(u64);

#[derive(Deserialize)]
struct UnencodableResponse;

impl Serialize for UnencodableResponse {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("this type has no encoding"))
    }
}

impl SimpleStateMachine for Sum {
    type Command = u64;
    type Response = UnencodableResponse;

    fn apply(&mut self, _: EntryContext, amount: u64) -> Self::Response {
        self.0 += amount;
        UnencodableResponse
    }
}

#[tokio::test]
async fn a_command_whose_response_cannot_be_encoded_is_reported_as_applied() {
    let nodes = Cluster::in_folders(1).run_with(Sum::default).await;
    let cluster = nodes.serve(Api::of::<Sum>).await;
    let http = cluster.http(1);
    let id = new_proposal_id(&http).await;

    let answer = http
        .with("raft-proposal", &id)
        .post("/v1/commands", json!(1))
        .await;
    answer.problem(410, "response_forgotten", "applied");

    // The state `refused` would say that the command has changed nothing.
    for method in ["GET", "DELETE"] {
        let answer = http.send(method, &format!("/v1/proposals/{id}"), "").await;
        answer.problem(410, "response_forgotten", "applied");
    }
}

#[tokio::test]
async fn a_resumed_session_settles_a_command_whose_response_cannot_be_encoded() {
    let nodes = Cluster::in_folders(1).run_with(Sum::default).await;
    let cluster = nodes.serve(Api::of::<Sum>).await;
    let client = Client::new([cluster.http(1).address])
        .unwrap()
        .with_timeout(TIMEOUT);

    let session = client.open_session().await.unwrap();
    let sequence = session.reserve();
    let saved = session.state();
    session.propose_as(sequence, json!(1)).await.unwrap_err();

    let resumed = client.resume_session(saved);
    assert_eq!(
        resumed.resolve(sequence).await.unwrap_err().effect(),
        Effect::Applied
    );
    assert!(resumed.state().outstanding.is_empty());
    assert_eq!(
        resumed.cancel(sequence).await.unwrap_err().effect(),
        Effect::Applied
    );
}

#[test]
fn a_change_of_members_has_an_unknown_effect_if_the_leaders_answer_is_unreadable() {
    let problem = Problem::from(MembershipError::Malformed);
    assert_eq!(problem.effect, Effect::Unknown);
}
