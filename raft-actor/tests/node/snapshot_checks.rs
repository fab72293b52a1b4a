//! Snapshots that can be written but not read back are refused, and the log keeps the entries that they would replace.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use bytes::Bytes;
use raft_actor::errors::SnapshotError;
use raft_actor::{
    ApplyError, BytesStateMachine, EntryContext, Fatal, FingerprintWriter, LogIndex, Propose, Raft,
    SnapshotCheck, SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
    write_snapshot_in_background,
};
use serde::{Deserialize, Serialize};

use crate::support::{Cluster, MANUAL_SNAPSHOTS};

/// A command that `rmp-serde` can write but not read back if it contains an IP address. `rmp-serde` writes the address
/// as bytes, but Serde buffers the fields until it has found the enum's tag, and then expects text.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Rule {
    All,
    Address { ip: IpAddr },
}

#[derive(Default)]
struct RuleMachine {
    rules: Vec<Rule>,
    has_explicit_check: bool,
}

impl StateMachine for RuleMachine {
    /// The command says whether the rule to add contains an IP address.
    type Command = bool;
    type Response = ();

    fn apply(&mut self, _: EntryContext, has_address: bool) -> Result<(), ApplyError> {
        let ip = Ipv4Addr::LOCALHOST.into();
        let rule = if has_address {
            Rule::Address { ip }
        } else {
            Rule::All
        };
        self.rules.push(rule);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.rules)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.rules.clear();
        self.rules = read_snapshot(from)?;
        Ok(())
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        if self.has_explicit_check {
            SnapshotCheck::restores(Self::default())
        } else {
            SnapshotCheck::automatic()
        }
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

async fn start_node(cluster: &Cluster, checked: bool) -> Raft {
    let rules = RuleMachine {
        rules: Vec::new(),
        has_explicit_check: checked,
    };
    cluster.handle_with(1, rules).await
}

/// Checks that the snapshot is refused, and that log and state stay the same, also after a restart.
async fn assert_snapshot_refused(raft: Raft, cluster: &Cluster, log_start: LogIndex) {
    raft.apply::<RuleMachine>(&true).await.unwrap();
    let error = raft.take_snapshot().await.unwrap_err();
    let SnapshotError::Write(why) = error else {
        panic!("{error}");
    };
    assert!(why.contains("cannot read its own snapshot"), "{why}");
    assert_eq!(raft.status().await.unwrap().log_start, log_start);
    let rules = async |raft: &Raft| {
        let read = raft.read(|rules: &RuleMachine| rules.rules.clone());
        read.await.unwrap().value
    };
    let before = rules(&raft).await;
    raft.shutdown().await.unwrap();
    let raft = start_node(cluster, true).await;
    assert_eq!(rules(&raft).await, before);
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_cannot_be_restored_is_refused() {
    let cluster = Cluster::new(1)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    let raft = start_node(&cluster, true).await;
    assert_snapshot_refused(raft, &cluster, LogIndex::ZERO).await;
}

/// The state machine provides no snapshot check of its own, so the automatic check applies.
#[tokio::test(flavor = "multi_thread")]
async fn snapshots_are_checked_after_the_first_restore() {
    let cluster = Cluster::new(1)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    let raft = start_node(&cluster, false).await;
    raft.apply::<RuleMachine>(&false).await.unwrap();
    let last = raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
    let raft = start_node(&cluster, false).await;
    assert_snapshot_refused(raft, &cluster, last.index).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn even_the_first_snapshot_is_checked_by_default() {
    let cluster = Cluster::new(1)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    let raft = start_node(&cluster, false).await;
    assert_snapshot_refused(raft, &cluster, LogIndex::ZERO).await;
}

/// How a [`Names`] writes its snapshots.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Writer {
    Plain,
    AfterHeader,
    InBackground,
}

/// An empty list is left out of the snapshot, but cannot be missing when it is read.
#[derive(Clone, Default, Serialize, Deserialize)]
struct NameList {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    names: Vec<Vec<u8>>,
}

struct Names(NameList, Writer);

impl BytesStateMachine for Names {
    /// Adds the command to the list, unless it is empty.
    fn apply(&mut self, _: EntryContext, name: &Bytes) -> Result<Bytes, ApplyError> {
        if !name.is_empty() {
            self.0.names.push(name.to_vec());
        }
        Ok(Bytes::new())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let write = write_snapshot(&self.0);
        match self.1 {
            Writer::Plain => write,
            Writer::AfterHeader => Box::new(|to| {
                to.write_all(b"header")?;
                write(to)
            }),
            Writer::InBackground => write_snapshot_in_background(self.0.clone()),
        }
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        unreachable!("the automatic check uses no state machine")
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

#[tokio::test]
async fn the_default_check_reads_every_encoded_value_back() {
    for writer in [Writer::Plain, Writer::AfterHeader, Writer::InBackground] {
        let config = Cluster::without_sockets(1).config(1);
        let raft = Raft::start_with(config, Names(NameList::default(), writer))
            .await
            .unwrap();
        raft.propose(Propose::new("")).await.unwrap();

        let error = raft.take_snapshot().await.unwrap_err().to_string();
        assert!(
            error.contains("cannot read its own snapshot: missing field `names`"),
            "{writer:?}: {error}"
        );

        raft.propose(Propose::new("ann")).await.unwrap();
        raft.take_snapshot().await.unwrap();
        raft.shutdown().await.unwrap();
    }
}
