//! A configured rate limits all background work, also without clients.

use std::io;
use std::time::{Duration, Instant};

use raft_actor::{Config, Consistency, EntryContext, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};

use crate::support::{Host, LIMIT};

const RATE: usize = 256 << 10;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Texts(Vec<String>);

impl SimpleStateMachine for Texts {
    type Command = usize;
    type Response = ();

    fn apply(&mut self, _: EntryContext, bytes: usize) {
        self.0.extend(vec!["x".repeat(1024); bytes / 1024]);
    }

    fn cheap_clone(&self) -> Option<Self> {
        Some(self.clone())
    }
}

#[tokio::test]
async fn a_comparison_and_a_backup_keep_to_the_configured_rate() {
    // The state takes two seconds, apart from its last step.
    const MIN_TIME: Duration = Duration::from_millis(1500);

    let folder = tempfile::tempdir().unwrap();
    let config = Config::at(Host::without_socket().address)
        .lead()
        .data_dir(folder.path())
        .propose_timeout(LIMIT)
        .max_snapshot_bytes_per_second(RATE as u64);
    let raft = Raft::start_with(config, Texts::default()).await.unwrap();
    raft.apply::<Texts>(&(2 * RATE)).await.unwrap();

    let began = Instant::now();
    raft.compare().await.unwrap();
    assert!(began.elapsed() >= MIN_TIME, "{:?}", began.elapsed());

    let backup = raft.open_backup(Consistency::Linearizable).await.unwrap();
    let began = Instant::now();
    backup.write_to(io::sink()).unwrap();
    assert!(began.elapsed() >= MIN_TIME, "{:?}", began.elapsed());
    raft.shutdown().await.unwrap();
}
