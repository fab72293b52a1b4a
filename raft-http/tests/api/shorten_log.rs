//! What a shortened log means for its readers.

use raft_actor::errors::ShortenLogError;
use raft_actor::messages::ShortenLog;
use raft_actor::{LogIndex, OpenSession, Position, Propose, Raft, Update};
use serde_json::json;
use test_cluster::Cluster;

use crate::support::{Add, Connect as _, Counters, counters_api, eventually, in_time};

async fn start_node() -> Cluster {
    let nodes = Cluster::in_folders(1).run_with(Counters::default).await;
    nodes.serve(counters_api).await
}

/// Proposes a command, which is refused if `by` is 0.
async fn add(raft: &Raft, by: u64) -> Option<LogIndex> {
    let key = "a".to_owned();
    let committed = raft.propose(Propose::of(&Add { key, by }).unwrap()).await;
    committed.ok().map(|committed| committed.index)
}

/// Appends a refused command and more internal entries than one step of the search reads. Returns the last of them.
async fn add_other_entries(raft: &Raft) -> LogIndex {
    assert_eq!(add(raft, 0).await, None);
    for _ in 0..30 {
        let session = raft.open_session(OpenSession::default()).await.unwrap();
        session.close().await.unwrap();
    }
    raft.compare().await.unwrap().index
}

async fn log_start(raft: &Raft) -> LogIndex {
    raft.status().await.unwrap().log_start
}

#[tokio::test]
async fn a_client_with_every_command_continues_and_any_other_client_gets_410() {
    let served = start_node().await;
    let raft = served.raft(1);
    let http = served.http(1);
    add(&raft, 1).await.unwrap();
    let last_command = add(&raft, 2).await.unwrap();
    let page = http.get("/v1/log").await.ok();
    let after = |entry: usize| {
        let position = page["entries"][entry]["position"].as_str().unwrap();
        format!("/v1/log?after={position}")
    };

    let through = add_other_entries(&raft).await;
    let later_command = add(&raft, 3).await.unwrap();
    let body = json!({ "through": through.0 });
    let shortened = http.post("/v1/node/shorten-log", body).await.ok();
    assert_eq!(shortened["first"], last_command.0 + 1);

    let continued = http.get(&after(1)).await.ok();
    assert_eq!(continued["entries"][0]["index"], later_command.0);
    http.get(&after(0)).await.problem(410, "compacted", "none");
}

#[tokio::test]
async fn a_subscriber_with_every_command_continues_across_restarts() {
    let mut nodes = Cluster::in_folders(1).run_with(Counters::default).await;
    let id = 1;
    let last_command = add(&nodes.raft(id), 1).await.unwrap();
    let through = add_other_entries(&nodes.raft(id)).await;

    // After this restart, the node applies none of these entries again.
    nodes.raft(id).take_snapshot().await.unwrap();
    nodes.restart(id).await;
    nodes.leader().await;
    let request = ShortenLog::through(through);
    nodes.raft(id).shorten_log(request).await.unwrap();

    nodes.restart(id).await;
    let raft = nodes.raft(id);
    assert_eq!(log_start(&raft).await, last_command);
    let from = Position::Index(last_command.next());
    let mut updates = raft.updates(from).await.unwrap();
    let refused = in_time(updates.recv()).await.unwrap();
    assert!(matches!(refused, Update::Command { .. }), "{refused:?}");

    // The search of a later request ends at the start of the log.
    let through = raft.compare().await.unwrap().index;
    raft.shorten_log(ShortenLog::through(through))
        .await
        .unwrap();
    assert_eq!(log_start(&raft).await, last_command);
    assert!(raft.status().await.unwrap().snapshot >= through);
}

#[tokio::test]
async fn the_cursor_of_a_finished_worker_blocks_only_if_it_lacks_a_command() {
    let served = start_node().await;
    let raft = served.raft(1);
    let last_command = add(&raft, 1).await.unwrap();
    let cursor = Position::Cursor("worker".into());
    let mut worker = raft.updates(cursor).await.unwrap();
    worker.catch_up(drop).await.unwrap();
    drop(worker);

    // The node saves the cursor only twice a second.
    let request = ShortenLog::through(add_other_entries(&raft).await);
    eventually(async || raft.shorten_log(request).await.ok()).await;
    assert_eq!(log_start(&raft).await, last_command);

    let missed_command = add(&raft, 2).await.unwrap();
    let blocked = raft.shorten_log(ShortenLog::through(missed_command)).await;
    assert!(matches!(blocked, Err(ShortenLogError::CursorBehind { .. })));
}

#[tokio::test]
async fn a_log_without_commands_loses_its_first_entry_so_that_new_nodes_get_a_snapshot() {
    let served = start_node().await;
    let raft = served.raft(1);
    let through = add_other_entries(&raft).await;

    raft.shorten_log(ShortenLog::through(through))
        .await
        .unwrap();
    assert_eq!(log_start(&raft).await, LogIndex(1));
}
