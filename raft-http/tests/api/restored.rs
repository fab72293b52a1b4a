//! A node that is restored from a backup, although its old cluster still exists.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::join_all;
use raft_actor::monitoring::{NotReady, UnhealthyReason};
use raft_actor::{Config, OpenSession, ProposeError, Raft, ReadError};
use raft_http::{Client, Server};
use raft_storage::offline;
use serde_json::json;
use tempfile::TempDir;
use test_support::asynchronous::wait_until;

use crate::support::{Add, Counters, Http, PATIENCE, counters_api, in_time, patient};

/// The addresses and the folders of three listed nodes.
struct Hosts {
    addresses: [String; 3],
    folder: TempDir,
}

impl Hosts {
    /// Creates the folders `old` of a cluster whose counter is 2, and node 0's folder `restored`, in which it is 1.
    /// Nodes 1 and 2 keep running.
    async fn with_restored_folder() -> (Self, Vec<Raft>) {
        let hosts = Self {
            addresses: [(); 3].map(|()| test_support::free_address()),
            folder: tempfile::tempdir().unwrap(),
        };
        let mut old = hosts.start(&[0, 1, 2], "old").await;
        let lost = old.remove(0);
        increment(&lost).await.unwrap();
        lost.read_index().await.unwrap();
        lost.shutdown().await.unwrap();

        offline::restore(&hosts.path(0, "old"), &hosts.path(0, "restored")).unwrap();
        increment(&old[0]).await.unwrap();
        (hosts, old)
    }

    fn path(&self, node: usize, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}-{node}"))
    }

    async fn start(&self, nodes: &[usize], folder: &str) -> Vec<Raft> {
        join_all(nodes.iter().map(async |&node| {
            let config = Config::at(&self.addresses[node])
                .cluster(&self.addresses)
                .data_dir(self.path(node, folder))
                .propose_timeout(PATIENCE);
            // On a busy machine, the other nodes need time to answer before the restored node leads.
            let config = if folder == "restored" {
                patient(config)
            } else {
                config
            };
            let started = Raft::start_with(config, Counters::default());
            in_time(started).await.unwrap()
        }))
        .await
    }

    async fn start_restored(&self) -> Raft {
        self.start(&[0], "restored").await.remove(0)
    }
}

fn one() -> Add {
    Add {
        key: "a".to_owned(),
        by: 1,
    }
}

async fn increment(raft: &Raft) -> Result<u64, ProposeError> {
    raft.apply::<Counters>(&one()).await
}

async fn serve(raft: &Raft) -> Server {
    let server = raft_http::serve("127.0.0.1:0", raft, counters_api());
    server.await.unwrap()
}

async fn stop(nodes: &[Raft]) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn it_refuses_writes_and_linearizable_reads_until_the_others_join_it() {
    let (hosts, old) = Hosts::with_restored_folder().await;
    let restored = hosts.start_restored().await;

    // These requests arrive before the node leads.
    let (written, read) = tokio::join!(restored.propose("early"), restored.read_index());
    assert_eq!(written, Err(ProposeError::Outnumbered));
    assert_eq!(read, Err(ReadError::Outnumbered));
    let is_outnumbered =
        async || restored.health().await.unwrap().why == Some(NotReady::Outnumbered);
    test_support::asynchronous::wait_until("the reason", is_outnumbered).await;
    let report = restored.local_report().await.unwrap();
    assert_eq!(report.members[0].condition.label, "refuses requests");
    assert_eq!(
        report.members[0].unhealthy,
        Some(UnhealthyReason::Outnumbered)
    );

    let server = serve(&restored).await;
    let http = Http::new(server.addresses()[0]);
    http.get("/v1/node/backup").await.ok();
    for (path, body) in [
        ("/v1/commands", json!(one())),
        ("/v1/sessions", json!({})),
        ("/v1/queries", json!("a")),
    ] {
        let problem = http
            .post(path, body)
            .await
            .problem(503, "no_leader", "none");
        assert!(problem["detail"].to_string().contains("another cluster"));
    }
    let stale = http.post("/v1/queries?stale=true", json!("a")).await;
    assert_eq!(stale.ok()["value"], 1);

    // `raftctl status` takes its text and its exit code from these fields.
    let report = http.get("/v1/cluster").await.ok();
    let verdict = report["verdict"].as_str().unwrap();
    assert!(verdict.ends_with("refuses requests."), "{report}");
    assert_eq!(report["tolerance"]["healthy"], 0);
    assert_eq!(report["members"][0]["outnumbered"], true);
    assert_ne!(report["members"][0]["state"], "healthy");

    // A client that repeats a command gets its outcome from the next node.
    let old_server = serve(&old[0]).await;
    let client = |urls: &[&str]| Client::new(urls).unwrap().with_timeout(PATIENCE);
    let session = client(&[old_server.url()]).open_session().await.unwrap();
    let sequence = session.reserve();
    let resumed = client(&[server.url(), old_server.url()]).resume_session(session.state());
    let first = session.propose_as(sequence, json!(one())).await.unwrap();
    let again = resumed.propose_as(sequence, json!(one())).await.unwrap();
    assert_eq!(again.index, first.index);

    stop(&old).await;
    let emptied = hosts.start(&[1, 2], "empty").await;
    assert_eq!(increment(&restored).await.unwrap(), 2);
    assert_eq!(increment(&emptied[1]).await.unwrap(), 3);
    stop(&emptied).await;
    stop(&[restored]).await;
}

/// Counts how often a leader task has started, and whether it runs.
struct Task(Arc<AtomicUsize>);

impl Task {
    fn spawn(raft: &Raft, returns: bool) -> Self {
        let starts = Arc::new(AtomicUsize::new(0));
        let weak = Arc::downgrade(&starts);
        let task = move |_| {
            let starts = weak.upgrade().unwrap();
            async move {
                starts.fetch_add(1, SeqCst);
                if !returns {
                    pending::<()>().await;
                }
            }
        };

        let raft = raft.clone();
        tokio::spawn(async move { raft.while_leader(task).await });
        Self(starts)
    }

    fn starts(&self) -> usize {
        self.0.load(SeqCst)
    }

    fn is_running(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

#[tokio::test]
async fn it_serves_and_runs_leader_tasks_only_while_the_old_cluster_is_stopped() {
    let (hosts, old) = Hosts::with_restored_folder().await;
    stop(&old).await;
    let restored = hosts.start_restored().await;
    let short = Task::spawn(&restored, true);
    let endless = Task::spawn(&restored, false);
    assert_eq!(increment(&restored).await.unwrap(), 2);
    let session = restored.open_session(OpenSession::new()).await.unwrap();
    wait_until("the tasks", async || short.starts() + endless.starts() == 2).await;

    let old = hosts.start(&[1, 2], "old").await;
    wait_until("the end of the task", async || !endless.is_running()).await;
    let refusal = increment(&restored).await.unwrap_err();
    assert!(refusal.is_certainly_not_applied(), "{refusal}");

    // The commands of a session wait, and keep their order.
    let command = one();
    let waiting = join_all((0..8).map(|_| session.apply::<Counters>(&command)));
    let (sums, ()) = tokio::join!(waiting, stop(&old));
    assert!(sums.into_iter().map(Result::unwrap).eq(3..11));

    wait_until("the task", async || endless.is_running()).await;
    stop(&[restored]).await;
    assert_eq!([short.starts(), endless.starts()], [1, 2]);
}

#[tokio::test]
async fn a_partly_emptied_cluster_takes_writes_again() {
    let (hosts, old) = Hosts::with_restored_folder().await;
    let restored = hosts.start_restored().await;
    increment(&restored).await.unwrap_err();

    stop(&old[..1]).await;
    let emptied = hosts.start(&[1], "empty").await;
    assert_eq!(increment(&emptied[0]).await.unwrap(), 2);

    stop(&old[1..]).await;
    stop(&emptied).await;
    stop(&[restored]).await;
}
