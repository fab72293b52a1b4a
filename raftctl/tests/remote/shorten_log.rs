//! `snapshot --shorten-log`.

use raft_actor::{LogIndex, Position, Propose};

use super::*;

const SHORTEN: [&str; 3] = ["snapshot", "--shorten-log", "--yes"];

/// Commits a command, and returns its index.
fn commit(cluster: &Cluster) -> LogIndex {
    let command = Propose::of(&()).unwrap();
    block_on(cluster.raft(1).propose(command)).unwrap().index
}

/// Returns the last removed entry of each running node.
fn log_starts(cluster: &Cluster) -> Vec<LogIndex> {
    cluster
        .ids()
        .filter_map(|id| block_on(cluster.raft(id).status()).ok())
        .map(|status| status.log_start)
        .collect()
}

#[track_caller]
fn assert_refused(cluster: &Cluster, urls: &str, cause: &str) {
    let error = until(urls, &SHORTEN, 1, cause);
    assert!(
        error.contains("This command has shortened no log."),
        "{error}"
    );
    assert!(log_starts(cluster).iter().all(|start| start.0 == 0));
}

#[test]
fn all_members_shorten_their_logs_but_only_with_yes() {
    let cluster = cluster_of([Some(1); 3]);
    let command = commit(&cluster);
    cluster.until(&["snapshot"], 0, "");

    cluster.until(&SHORTEN[..2], 2, "from their logs: 1, 2, 3.");
    assert_eq!(log_starts(&cluster), [LogIndex::ZERO; 3]);

    let output = cluster.until(&SHORTEN, 0, "Make a new backup");
    for (id, start) in (1..).zip(log_starts(&cluster)) {
        assert!(start >= command);
        let line = format!("The log of node {id} begins at entry {}.", start.next());
        assert!(output.contains(&line), "{output}");
    }
}

#[test]
fn every_member_must_be_listed_and_healthy() {
    let cluster = cluster_of([Some(1); 3]);
    let two = [cluster.url(1), cluster.url(2)].join(",");
    assert_refused(&cluster, &two, "node 3 answers at none of these URLs");

    cluster.stop(3);
    assert_refused(&cluster, &cluster.urls(), "node 3 is not healthy");
}

#[test]
fn the_replicas_must_be_equal() {
    let cluster = cluster_of([Some(1), Some(2), Some(1)]);
    assert_refused(
        &cluster,
        &cluster.urls(),
        "`raftctl compare` says what to do",
    );
}

#[test]
fn without_a_fingerprint_the_responses_must_be_equal_even_if_the_nodes_ignore_them() {
    let machines = [1, 2, 1].map(|response| Byte {
        value: None,
        response,
    });
    let cluster = cluster_with(machines, |config| config.compare_responses(false));
    commit(&cluster);
    assert_refused(&cluster, &cluster.urls(), "responses have differed");

    cluster.until(&["compare", "--trust", "1", "--yes"], 0, "is trusted");
    cluster.until(&SHORTEN, 0, "Make a new backup");
}

#[test]
fn a_log_without_a_state_machine_stays() {
    let cluster = start_cluster();
    assert_refused(&cluster, &cluster.urls(), "set `retention_entries`");
}

#[test]
fn a_cursor_on_the_last_member_keeps_all_logs_until_it_has_caught_up() {
    let cluster = cluster_of([Some(1); 3]);
    let last = cluster.raft(3);
    let subscribed = last.updates(Position::Cursor("archive".into()));
    let mut updates = block_on(subscribed).unwrap();
    let command = commit(&cluster);

    assert_refused(&cluster, &cluster.urls(), "node 3: ");
    let body = json!({ "through": command.0 });
    let client = raft_http::Client::new([cluster.url(3)]).unwrap();
    let body = raft_http::wire::Json::new(&body).unwrap();
    let direct = client.call::<Value>(raft_http::Method::POST, "/v1/node/shorten-log", Some(&body));
    let error = block_on(direct).unwrap_err();
    assert_eq!(error.code(), Some(Code::Conflict));
    assert!(
        error.to_string().contains("the cursor \"archive\""),
        "{error}"
    );

    thread::spawn(|| block_on(async move { while updates.recv().await.is_ok() {} }));
    cluster.until(&SHORTEN, 0, "Make a new backup");
    assert!(log_starts(&cluster).iter().all(|start| *start >= command));
}

#[test]
fn a_member_whose_snapshot_fails_makes_the_command_fail() {
    let cluster = cluster_of([Some(1); 3]);
    let command = commit(&cluster);
    let snapshots = cluster.data_dir(3).join("snapshots");
    fs::write(&snapshots, "not a folder").unwrap();

    let output = cluster.until(&SHORTEN, 1, "Some members may still have their old entries");
    assert!(output.contains("node 3: "), "{output}");
    assert!(!output.contains("Make a new backup now"), "{output}");
    assert_eq!(log_starts(&cluster), [command, command, LogIndex::ZERO]);
}

#[test]
fn a_cursor_that_catches_up_during_the_command_is_awaited() {
    let cluster = cluster_of([Some(1); 3]);
    let last = cluster.raft(3);
    let subscribed = last.updates(Position::Cursor("archive".into()));
    let mut updates = block_on(subscribed).unwrap();
    commit(&cluster);

    // The cursor catches up only after the node has refused a dry run.
    let refusals = r#"route="/v1/node/shorten-log",status="409""#;
    let urls = cluster.urls();
    let command = thread::spawn(move || told(&[&["--node", &urls][..], &SHORTEN].concat()));
    let refused = wait_for(PATIENCE, || last.metrics().contains(refusals).then_some(()));
    assert!(refused.is_some());
    thread::spawn(|| block_on(async move { while updates.recv().await.is_ok() {} }));

    let (code, _, error) = command.join().unwrap();
    assert_eq!(code, 0, "{error}");
}

#[test]
fn the_flag_needs_a_running_cluster() {
    let (code, _, error) = told(&["snapshot", "--shorten-log", "export", "data", "--to=file"]);
    assert_eq!(code, 2);
    assert!(error.contains("works on a running cluster"), "{error}");
}
