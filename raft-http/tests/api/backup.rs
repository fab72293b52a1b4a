//! Backups that are downloaded, unpacked and recovered.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use http_body_util::BodyExt as _;
use raft_actor::settings::StoreKind;
use raft_actor::{Config, MemoryDisk, NodeId, Raft};
use raft_http::Api;
use raft_storage::offline::{self, OfflineError, Recovery};
use serde_json::json;
use test_cluster::Cluster;
use tokio::net::TcpSocket;

use crate::support::{
    Connect as _, Counters, Http, PATIENCE, SHORT_TIMEOUT, counters_api, eventually, in_time,
    serve_counters_with, serve_plain,
};

const PATH: &str = "/v1/node/backup";

#[tokio::test]
async fn a_node_that_is_cut_off_gives_only_a_stale_backup() {
    let mut served = serve_counters_with(2, |config| config.propose_timeout(SHORT_TIMEOUT)).await;
    served.disconnect(1);
    served.kill(2).await;

    // A request that waits for the leader does not count as a download.
    let http = served.http(1);
    let stale_path = format!("{PATH}?stale=true");
    let (first, second, stale) =
        tokio::join!(http.get(PATH), http.get(PATH), http.get(&stale_path));

    assert_eq!(stale.status, 200);
    for refused in [first, second] {
        let detail = refused.json["detail"].as_str().unwrap();
        assert!(detail.contains("stale=true"), "{refused:?}");
        assert_eq!(refused.status, 503);
    }
}

#[tokio::test]
async fn a_node_without_a_folder_has_no_backup() {
    let served = serve_counters_with(1, |config| config.memory(MemoryDisk::new())).await;
    served
        .http(1)
        .get(PATH)
        .await
        .problem(409, "conflict", "none");
}

#[tokio::test]
async fn truncated_and_damaged_files_are_refused() {
    let served = serve_plain(1).await;
    let hello = served.raft(1).propose("hello").await.unwrap();
    let whole = served.http(1).get(PATH).await.bytes;
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("file");
    let dir = temp.path().join("dir");

    let flipped =
        (0..whole.len()).map(|at| [&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
    let truncated = (0..whole.len()).map(|len| whole[..len].to_vec());
    for bytes in flipped
        .chain(truncated)
        .chain([[&whole[..], b"\n"].concat()])
    {
        fs::write(&file, &bytes).unwrap();
        let checked = offline::check_backup_file(&file);
        assert!(
            matches!(checked, Err(OfflineError::BackupDamaged { .. })),
            "{checked:?}"
        );
        offline::backup(&file, &dir).unwrap_err();
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }

    fs::write(&file, &whole).unwrap();
    let advice = Recovery::plan(&file, &[NodeId(1)].into())
        .unwrap_err()
        .to_string();
    assert!(advice.contains("raftctl backup FILE DIR"), "{advice}");

    let last = offline::backup(&file, &dir).unwrap().last;
    assert!(last.index >= hello.index);
}

#[tokio::test]
async fn an_interrupted_download_is_an_error_and_frees_the_node() {
    let nodes = Cluster::in_folders(1).configure(|config| config.store(StoreKind::Segments));
    let served = nodes.run().await.serve(Api::new).await;
    // This is more than the sockets and one block of the backup can hold.
    for _ in 0..48 {
        served.raft(1).propose(vec![7; 512 << 10]).await.unwrap();
    }
    let http = served.http(1);
    let begin = async || {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(64 << 10).unwrap();
        let stream = socket.connect(http.address.parse().unwrap()).await.unwrap();
        Some(http.open_on(stream, "GET", PATH, "").await)
            .filter(|response| response.status() == 200)
    };
    let stalled = begin().await.unwrap();
    http.get(PATH).await.problem(503, "busy", "none");
    served.raft(1).propose("the node continues").await.unwrap();
    drop(stalled);

    // The disk loses data in the middle of the next download.
    let failing = eventually(begin).await;
    for file in fs::read_dir(served.data_dir(1).join("db")).unwrap() {
        let _ = fs::File::options()
            .write(true)
            .open(file.unwrap().path())
            .and_then(|file| file.set_len(0));
    }
    in_time(failing.into_body().collect()).await.unwrap_err();
    let damaged = http.get(&format!("{PATH}?stale=true")).await;
    damaged.problem(500, "internal", "none");
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_backup_under_load_is_recovered_as_another_cluster() {
        for store in [StoreKind::Segments, StoreKind::default()] {
            let served = serve_counters_with(3, move |config| config.store(store)).await;
            let leader = served.leader().await;
            let id = leader % 3 + 1;
            let http = served.http(id);
            let writer = served.http(leader);
            let session = http.send("POST", "/v1/sessions", "").await.ok()["session"].clone();
            let position = http.post("/v1/queries", json!("a")).await.ok()["position"].clone();

            let acknowledged = AtomicU64::new(0);
            let load = async {
                for _ in 0..100_000 {
                    let answer = writer
                        .post("/v1/commands", json!({"key": "a", "by": 1}))
                        .await;
                    acknowledged.fetch_max(answer.json["response"].as_u64().unwrap_or(0), SeqCst);
                }
            };
            let download = async {
                let passes = async |count| {
                    eventually(async || Some(acknowledged.load(SeqCst)).filter(|n| *n > count))
                        .await
                };
                passes(5).await;
                http.send("POST", "/v1/node/snapshot", "").await.ok();
                (
                    passes(acknowledged.load(SeqCst) + 5).await,
                    http.get(PATH).await,
                )
            };
            let (expected, backup) = tokio::select! {
                () = load => panic!("the download takes too long"),
                downloaded = download => downloaded,
            };
            assert_eq!(backup.status, 200, "{backup:?}");
            assert_eq!(
                backup.headers["content-length"],
                backup.bytes.len().to_string()
            );

            let names = Cluster::in_folders(3);
            let file = names.data_dir(9);
            let dir = names.data_dir(id);
            fs::write(&file, &backup.bytes).unwrap();
            let summary = offline::check_backup_file(&file).unwrap();
            assert!(
                summary.node == Some(NodeId(id)) && summary.snapshot.is_some(),
                "{summary:?}"
            );
            assert_eq!(offline::backup(&file, &dir).unwrap(), summary);
            assert_eq!(offline::store_kind(&dir).unwrap(), store);
            Recovery::plan(&dir, &[NodeId(id)].into())
                .unwrap()
                .carry_out()
                .unwrap();

            let config = Config::new(NodeId(id)).peers([(NodeId(id), names.address(id))]);
            let raft = Raft::start_with(
                config.data_dir(dir).propose_timeout(PATIENCE),
                Counters::default(),
            )
            .await
            .unwrap();
            let server = raft_http::serve("127.0.0.1:0", &raft, counters_api())
                .await
                .unwrap();
            let http = Http::new(server.addresses()[0]);
            let value = http.post("/v1/queries", json!("a")).await.ok()["value"]
                .as_u64()
                .unwrap();
            assert!(value >= expected, "{value} < {expected}");
            let retry = http
                .with("raft-proposal", &format!("{}.1", session.as_str().unwrap()))
                .post("/v1/commands", json!({"key": "a", "by": 1}))
                .await;
            retry.problem(409, "other_cluster", "unknown");
            let resumed = http
                .get(&format!("/v1/log?after={}", position.as_str().unwrap()))
                .await;
            resumed.problem(409, "other_cluster", "none");
            raft.shutdown().await.unwrap();
        }
    }
}
