//! Typed values that are nested deeply, or that contain `Some(None)`.

use std::io;
use std::time::Duration;

use raft_actor::errors::CodecError;
use raft_actor::{
    ApplyError, Config, EntryContext, Fatal, FingerprintWriter, LogIndex, OpenSession, Propose,
    ProposeError, Raft, SnapshotCheck, SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Deserializer, Serialize};

use crate::support::{Cluster, wait_until};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Expr {
    #[default]
    True,
    Not(Box<Expr>),
    And(Box<Expr>, Box<Expr>),
    Patch(Patch),
    Tagged(Tagged),
    Text(String),
}

fn deserialize_some<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(d).map(Some)
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Patch {
    #[serde(default, deserialize_with = "deserialize_some")]
    name: Option<Option<String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Patch(Patch),
}

/// A state machine whose state is the logical AND of all commands.
#[derive(Default)]
struct Conjunction(Expr);

impl StateMachine for Conjunction {
    type Command = Expr;
    /// The response echoes the command.
    type Response = Expr;

    fn apply(&mut self, _: EntryContext, command: Expr) -> Result<Expr, ApplyError> {
        self.0 = Expr::And(std::mem::take(&mut self.0).into(), command.clone().into());
        Ok(command)
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.0)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = read_snapshot(from)?;
        Ok(())
    }

    /// Disables the snapshot check, because the automatic check depends on what other tests in this process have
    /// restored.
    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::none()
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

/// Starts a node that uses the newest library version if `upgrade` is set, and version 0 otherwise.
async fn start_node(upgrade: bool) -> (Raft, Config) {
    let config = Cluster::new(1)
        .config(1)
        .as_first_release()
        .automatic_upgrade(upgrade)
        .propose_timeout(Duration::from_secs(300));
    let raft = Raft::start_with(config.clone(), Conjunction::default())
        .await
        .unwrap();

    let is_ready = async || !upgrade || raft.versions().await.unwrap().library >= 2;
    wait_until("library version 2", is_ready).await;
    (raft, config)
}

/// Restarts the node, and checks that its state has not changed.
async fn restart_and_check(raft: Raft, config: &Config) -> Raft {
    let state = async |raft: &Raft| {
        let read = raft.read(|all: &Conjunction| format!("{:?}", all.0));
        read.await.unwrap().value
    };
    let before = state(&raft).await;
    raft.shutdown().await.unwrap();

    let raft = Raft::start_with(config.clone(), Conjunction::default())
        .await
        .unwrap();
    assert!(state(&raft).await == before);
    raft
}

fn nested_nots(count: usize) -> Expr {
    (0..count).fold(Expr::True, |inner, _| Expr::Not(inner.into()))
}

fn encoded_nested_nots(count: usize) -> Propose {
    Propose::new([&b"\x81\xa3Not".repeat(count)[..], b"\xa4True"].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_beyond_the_nesting_limit_is_not_proposed() {
    let (raft, config) = start_node(true).await;
    assert!(raft.apply::<Conjunction>(&nested_nots(998)).await.unwrap() == nested_nots(998));
    raft.take_snapshot().await.unwrap();
    let raft = restart_and_check(raft, &config).await;
    let error = raft
        .apply::<Conjunction>(&nested_nots(1001))
        .await
        .unwrap_err();
    let ProposeError::InvalidCommand(CodecError::Encode(why)) = error else {
        panic!("{error}");
    };
    assert!(why.contains("more than 1000 levels"), "{why}");
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_patch_arrives_as_it_was_sent_or_is_refused() {
    let (raft, config) = start_node(true).await;
    let cleared = Expr::Patch(Patch { name: Some(None) });
    assert_eq!(raft.apply::<Conjunction>(&cleared).await.unwrap(), cleared);
    let committed = raft.propose(Propose::of(&cleared).unwrap()).await.unwrap();
    assert_eq!(committed.response_as(), Ok(cleared));
    // The `None` field is serialized instead of skipped, so it would be decoded as `Some(None)`.
    let unchanged = Expr::Patch(Patch { name: None });
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let error = session.apply::<Conjunction>(&unchanged).await.unwrap_err();
    assert!(error.to_string().contains("skip_serializing_if"), "{error}");
    assert_eq!(raft.apply::<Conjunction>(&unchanged).await, Err(error));
    let raft = restart_and_check(raft, &config).await;
    raft.take_snapshot().await.unwrap();
    restart_and_check(raft, &config)
        .await
        .shutdown()
        .await
        .unwrap();
}

/// Decoding the tagged patch needs a second attempt. By then, the start of a long snapshot is no longer in memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_snapshot_that_ends_with_a_tagged_patch_is_restored() {
    let (raft, config) = start_node(true).await;
    let text = Expr::Text("x".repeat(1_000_000));
    for _ in 0..18 {
        raft.apply::<Conjunction>(&text).await.unwrap();
    }
    let patch = Expr::Tagged(Tagged::Patch(Patch { name: Some(None) }));
    raft.propose(Propose::of(&patch).unwrap()).await.unwrap();
    raft.take_snapshot().await.unwrap();
    restart_and_check(raft, &config)
        .await
        .shutdown()
        .await
        .unwrap();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "very deep commands"]
    async fn deep_raw_commands_keep_their_outcome_in_each_version() {
        for upgrade in [false, true] {
            let (raft, config) = start_node(upgrade).await;
            let limit = if upgrade { 1000 } else { 65_536 };
            raft.propose(encoded_nested_nots(limit)).await.unwrap();
            for count in [limit + 1, 200_000] {
                let error = raft.propose(encoded_nested_nots(count)).await.unwrap_err();
                assert!(matches!(error, ProposeError::Refused { .. }), "{error}");
            }
            // The snapshot fails, because the state is nested more deeply than the command that it contains.
            let error = raft.take_snapshot().await.unwrap_err().to_string();
            assert!(error.contains("more than 1000 levels"), "{error}");
            assert_eq!(raft.status().await.unwrap().log_start, LogIndex::ZERO);
            restart_and_check(raft, &config)
                .await
                .shutdown()
                .await
                .unwrap();
        }
    }
}
