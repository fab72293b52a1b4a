//! The limits of memory, disk space and network traffic, and what happens to commands when a node ends.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::join_all;
use raft_actor::messages::ProposeBatch;
use raft_actor::{
    Config, Delivered, DeliveredBatch, LogIndex, Position, Propose, ProposeError, Raft, Subscribe,
};

use crate::support::{
    Adder, Cluster, Command, LIMIT, NEVER, Requests, StalledSubscriber, add_command, copy_folder,
    in_time, patient, quick_stops, remove_folder_in_use, wait_for,
};

const MIB: usize = 1 << 20;

/// Starts three nodes that are reached through proxies. Node 1 leads, and node 2 has opened the session for its own
/// proposals. Also returns the last index of the log.
async fn start_behind_proxies(cluster: Cluster) -> (Cluster, u64) {
    let cluster = cluster
        .configure(|config| config.automatic_upgrade(false))
        .behind_proxies()
        .start_stable(NEVER)
        .await;
    let last = cluster[2]
        .commit(add_command(0).timeout(LIMIT))
        .await
        .index
        .0;
    (cluster, last)
}

#[actix::test]
async fn proposals_are_forwarded_once_over_a_slow_link() {
    let (cluster, before) = start_behind_proxies(Cluster::adders(3)).await;
    for proxy in &cluster.proxies {
        proxy.is_slow.store(true, SeqCst);
    }
    let large = vec![Propose::new(vec![0; 1_000_000]); 4];
    for outcome in cluster[2].ask(ProposeBatch(large)).await {
        // The state machine refuses the payloads, because they are not valid commands. A refusal shows that they were
        // applied.
        let is_applied = matches!(outcome, Err(ProposeError::Refused { .. }));
        assert!(is_applied, "{outcome:?}");
    }
    // Any duplicates of the large proposals would reach the leader before this proposal does.
    assert_eq!(cluster[2].add(1).await.index.0, before + 5);
}

#[actix::test]
async fn a_proposal_slower_than_the_leaders_timeout_is_forwarded_once() {
    let mut cluster = Cluster::adders(3);
    cluster.reconfigure(1, |config| config.propose_timeout(Duration::from_secs(2)));
    let (cluster, before) = start_behind_proxies(cluster).await;
    // Use several slow commands, because the leader checks proposal deadlines only between two commands.
    let slow = Propose::of(&Command::Sleep(300)).unwrap();
    for outcome in cluster[2].ask(ProposeBatch(vec![slow; 10])).await {
        outcome.unwrap();
    }
    assert_eq!(cluster[1].status().await.last.index.0, before + 10);
}

#[actix::test]
async fn a_proposal_is_repeated_if_only_the_connection_of_its_answer_breaks() {
    let (cluster, before) = start_behind_proxies(Cluster::adders(3)).await;
    let proxy = cluster.proxy(2);
    proxy.is_paused.store(true, SeqCst);
    let outcome = cluster[2].spawn_send(add_command(1));
    cluster[1]
        .wait_for("the command", |it| it.applied.0 > before)
        .await;
    proxy.generation.fetch_add(1, SeqCst);
    proxy.is_paused.store(false, SeqCst);
    outcome.await.unwrap().unwrap();
}

#[actix::test]
async fn proposals_are_repeated_if_the_queue_of_their_answers_is_full() {
    let (cluster, before) = start_behind_proxies(Cluster::adders(3)).await;
    cluster.proxy(2).is_paused.store(true, SeqCst);
    let long = Propose::of(&Command::Long(1_000_000)).unwrap();
    let outcomes = cluster[2].spawn_send(ProposeBatch(vec![long; 60]));
    cluster[1]
        .wait_for("the commands", |it| it.applied.0 >= before + 60)
        .await;
    cluster.proxy(2).is_paused.store(false, SeqCst);
    let errors = outcomes.await.unwrap().into_iter().map(Result::err);
    let is_applied =
        |error: &_| matches!(error, None | Some(ProposeError::ResponseForgotten { .. }));
    assert_eq!(errors.filter(is_applied).count(), 60);
}

/// Starts three nodes without a state machine. Each node accepts at most `pending_max` proposals at a time.
async fn three_nodes(pending_max: usize) -> Vec<Raft> {
    let limit = |config: Config| config.max_pending_proposals(pending_max, 8 * MIB);
    let nodes = Cluster::plain(3).configure(limit).handles().await;
    for node in &nodes {
        wait_for("a leader", async || node.status().await.unwrap().leader).await;
    }
    nodes
}

async fn assert_delivers_commands(raft: &Raft, count: usize) {
    let (_, mut receiver) = raft.channels(Position::Start).await.unwrap();
    for _ in 0..count {
        in_time(receiver.recv()).await.unwrap();
    }
}

#[actix::test]
async fn commands_of_a_channel_are_committed_before_the_node_ends() {
    for end in ["shutdown", "message", "leave", "drop"] {
        let mut nodes = three_nodes(16).await;
        let raft = nodes.remove(0);
        let (sender, _) = raft.channels(Position::Start).await.unwrap();
        for n in 0..50 {
            sender.send(n.to_string()).await.unwrap();
        }
        match end {
            "shutdown" => raft.shutdown().await.unwrap(),
            "message" => raft.addr().stop().await,
            "leave" => raft.leave().await.unwrap(),
            _ => {
                drop((raft, sender));
                assert_delivers_commands(&nodes[0], 50).await;
                return;
            }
        }
        assert_eq!(sender.send("late").await, Err(ProposeError::ShuttingDown));
        assert_delivers_commands(&nodes[0], 50).await;
    }
}

#[actix::test]
async fn a_shutdown_reports_commands_of_a_channel_that_were_not_committed() {
    let config = Cluster::plain(3)
        .config(1)
        .propose_timeout(Duration::from_millis(200));
    let raft = Raft::start(config).await.unwrap();
    let (sender, _) = raft.channels(Position::Start).await.unwrap();
    sender.send("no majority").await.unwrap();
    let error = raft.shutdown().await.unwrap_err();
    assert!(error.to_string().contains("1 of the commands"), "{error}");
    assert_eq!(raft.ended().await, Err(error));
}

#[actix::test]
async fn channels_stay_open_if_a_cancelled_leave_fails() {
    let config = Cluster::plain(1).config(1);
    let raft = Raft::start(config).await.unwrap();
    let (sender, _) = raft.channels(Position::Start).await.unwrap();
    raft.read_index().await.unwrap();
    // The request to leave fails, because this node is the only voter.
    assert!(futures_util::FutureExt::now_or_never(raft.leave()).is_none_or(|left| left.is_err()));
    tokio::time::sleep(Duration::from_millis(500)).await;
    wait_for("an open channel", async || sender.send("x").await.ok()).await;
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn the_first_proposals_of_a_node_are_sent_before_a_shutdown() {
    let nodes = three_nodes(1000).await;
    // A successful read shows that the leader is connected, and does not open the session that proposals need.
    nodes[0].read_index().await.unwrap();
    for n in 0..300 {
        nodes[0].addr().do_send(Propose::new(n.to_string()));
    }
    nodes[0].shutdown().await.unwrap();
    assert_delivers_commands(&nodes[1], 300).await;
}

/// Proposes commands of 1 MiB, and returns the length of the log after a snapshot.
async fn log_length_after_snapshot(raft: &Raft, commands: usize) -> u64 {
    let command = bytes::Bytes::from(vec![0; MIB]);
    for _ in 0..commands {
        let outcome = raft.propose(Propose::new(command.clone()));
        assert!(matches!(outcome.await, Err(ProposeError::Refused { .. })));
    }
    raft.take_snapshot().await.unwrap();
    let status = raft.status().await.unwrap();
    status.last.index.0 - status.log_start.0
}

#[actix::test]
async fn the_log_kept_behind_a_snapshot_is_limited_in_bytes() {
    let config = Cluster::plain(1).config(1);
    for commands in [80, 30] {
        let raft = Raft::start_with(config.clone(), Adder::default())
            .await
            .unwrap();
        let length = log_length_after_snapshot(&raft, commands).await;
        // The length is a range, because the library appends a few entries of its own at each start.
        assert!((63..=68).contains(&length), "{length} entries");
        raft.shutdown().await.unwrap();
    }
}

fn config_in_dir(dir: &Path) -> Config {
    patient(Cluster::new(1).config(1)).data_dir(dir)
}

#[actix::test]
#[cfg_attr(windows, ignore = "Windows does not rename a folder with open files")]
async fn a_node_ends_when_its_folder_is_deleted_or_replaced() {
    let changes: [fn(&Path); 5] = [
        remove_folder_in_use,
        |dir| remove_folder_in_use(&dir.join("db")),
        |dir| remove_folder_in_use(&dir.join("snapshots")),
        |dir| fs::remove_file(dir.join("mark")).unwrap(),
        |dir| {
            let old = dir.with_extension("old");
            let new = dir.with_extension("new");
            copy_folder(dir, &new).unwrap();
            fs::rename(dir, old).unwrap();
            fs::rename(new, dir).unwrap();
        },
    ];
    let cases = changes.into_iter().flat_map(|c| [(c, false), (c, true)]);

    let check = async |(change, is_busy): (fn(&Path), bool)| {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("data");
        let raft = Raft::start(config_in_dir(&dir)).await.unwrap();
        raft.propose("first").await.unwrap();
        raft.take_snapshot().await.unwrap();

        change(&dir);
        let ended = async {
            while is_busy && raft.propose("more").await.is_ok() {}
            raft.ended().await
        };
        let ended = in_time(ended).await;

        let error = ended.unwrap_err().to_string();
        assert!(error.contains("was deleted or replaced"), "{error}");
        assert!(error.contains(dir.to_str().unwrap()), "{error}");
    };
    join_all(cases.map(check)).await;
}

fn resident_mib() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.unwrap().trim().trim_end_matches(" kB");
    kib.parse::<usize>().unwrap() >> 10
}

/// Measures the memory of 1,000 stalled subscribers at `positions` different log positions, which are `step`
/// entries apart.
async fn check_stalled_subscribers(
    kind: &str,
    len: usize,
    count: usize,
    positions: u64,
    step: u64,
) {
    let dir = tempfile::tempdir().unwrap();
    let raft = Raft::start(quick_stops(config_in_dir(dir.path())))
        .await
        .unwrap();
    let batch = vec![Propose::new(vec![7; len]); (MIB / len).min(2000)];
    for _ in 0..count / batch.len() {
        let outcomes = raft.propose_batch(batch.clone()).await;
        assert!(outcomes.iter().all(Result::is_ok));
    }

    let before = resident_mib();
    let mut kept = Vec::new();
    for n in 0..1000 {
        let index = LogIndex(1 + n % positions * step);
        let single = || StalledSubscriber.start().recipient::<Delivered>();
        let batched = || StalledSubscriber.start().recipient::<DeliveredBatch>();
        let subscribe = match (kind, n % 3) {
            ("actors", 0) => Some(Subscribe::from_index(index, single())),
            ("actors", 1) => Some(Subscribe::from_cursor(n.to_string(), batched())),
            ("actors", _) => Some(Subscribe::from_index(index, batched())),
            _ => None,
        };

        if let Some(subscribe) = subscribe {
            raft.addr().ask_ok(subscribe).await;
        } else {
            let mut events = raft.updates(Position::Index(index)).await.unwrap();
            // Some subscribers stall at once, some in their first batch, and some in a later batch.
            for _ in 0..[0, 1, (100_000 / (len + 50)).max(2)][n as usize % 3] {
                events.recv().await.unwrap();
            }
            kept.push(events);
        }

        if n % 50 == 49 {
            // The log read for this subscriber is queued behind the reads for all earlier subscribers.
            let mut reader = raft.updates(Position::Start).await.unwrap();
            reader.recv().await.unwrap();
            let grown = resident_mib().saturating_sub(before);
            assert!(grown <= 256, "{} subscribers need {grown} MiB", n + 1);
        }
    }

    let mut reader = raft.updates(Position::Start).await.unwrap();
    let mut last = LogIndex::ZERO;
    for _ in 0..count {
        let (at, command) = reader.recv_applied().await.unwrap();
        assert!(at.index > last && command == vec![7; len]);
        last = at.index;
    }

    let grown = resident_mib().saturating_sub(before);
    eprintln!("{kind}, commands of {len} bytes: {grown} MiB");
    assert!(grown <= 256);

    // RocksDB aborts a process that exits while a database is open.
    raft.shutdown().await.unwrap();
}

/// Runs the calling test again in a separate process for each case, to measure the memory of that case alone. A case
/// has the arguments of [`check_stalled_subscribers`].
async fn check_in_separate_processes(test_name: &str, cases: &[(&str, usize, usize, u64, u64)]) {
    const CASE_ENV_VAR: &str = "STALLED_SUBSCRIBERS_CASE";
    if let Ok(case) = std::env::var(CASE_ENV_VAR) {
        let (kind, len, count, positions, step) = cases[case.parse::<usize>().unwrap()];
        let stalled = check_stalled_subscribers(kind, len, count, positions, step);
        return tokio::time::timeout(10 * LIMIT, stalled).await.unwrap();
    }
    for (number, case) in cases.iter().enumerate() {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.args(["--nocapture", "--include-ignored", test_name]);
        let output = test.env(CASE_ENV_VAR, number.to_string()).output().unwrap();
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{case:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"));
    }
}

#[actix::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
async fn stalled_subscribers_need_little_memory_and_do_not_block_readers() {
    let cases = [("actors", MIB, 60, 50, 1)];
    check_in_separate_processes("bounds::stalled_subscribers", &cases).await;
}

#[cfg(target_os = "linux")]
mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "reads a long log for thousands of subscribers"]
    async fn stalled_subscribers_need_little_memory_and_do_not_block_readers() {
        let cases = [
            ("streams", 8, 40_000, 1000, 20),
            ("actors", 8, 40_000, 1000, 20),
            ("streams", 1000, 10_480, 1000, 5),
            ("actors", 1000, 10_480, 1000, 5),
            ("streams", MIB, 330, 320, 1),
        ];
        check_in_separate_processes("bounds::slow::stalled_subscribers", &cases).await;
    }
}
