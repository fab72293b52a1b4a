//! The typed handle, errors of typed commands, the status as JSON, and clusters for tests.

use std::io;

use raft_actor::errors::{CodecError, UnknownCause};
use raft_actor::members::Members;
use raft_actor::monitoring::NodeStatus;
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, MemoryDisk, Position, ProposeError, Raft,
    SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
};
use test_cluster::Cluster;

#[derive(Default)]
struct QueueMachine(Vec<String>);

impl StateMachine for QueueMachine {
    type Command = String;
    type Response = usize;

    fn apply(&mut self, _: EntryContext, task: String) -> Result<usize, ApplyError> {
        self.0.push(task);
        Ok(self.0.len())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.0)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

#[actix::test]
async fn a_delivered_command_is_decoded_only_as_its_own_type() {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1).memory(MemoryDisk::new());
    let raft = Raft::start_with(config, QueueMachine::default())
        .await
        .unwrap();
    let queue = raft.of::<QueueMachine>();
    assert_eq!(queue.apply(&"one".to_owned()).await.unwrap(), 1);

    let (_, mut receiver) = raft.channels(Position::Start).await.unwrap();
    let delivered = receiver.recv().await.unwrap();
    assert_eq!(delivered.command_as::<String>().unwrap(), "one");
    assert!(delivered.command_as::<u64>().is_err());
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn status_and_members_are_read_from_json() {
    let cluster = Cluster::in_folders(3);
    let mut nodes = Vec::new();
    for config in cluster.configs() {
        nodes.push(Raft::start(config.memory(MemoryDisk::new())).await.unwrap());
    }
    nodes[0].propose("one").await.unwrap();
    let status = nodes[0].status().await.unwrap();
    let json = serde_json::to_string(&status).unwrap();
    assert_eq!(serde_json::from_str::<NodeStatus>(&json).unwrap(), status);
    let members = nodes[1].members().await.unwrap();
    let json = serde_json::to_string(&members).unwrap();
    assert_eq!(serde_json::from_str::<Members>(&json).unwrap(), members);
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[test]
fn a_test_cluster_deletes_its_folder() {
    let cluster = raft_actor::testing::TestCluster::new(1).unwrap();
    let folder = cluster.data_dir(raft_actor::NodeId(1));
    let parent = folder.parent().unwrap().to_owned();
    assert!(parent.is_dir() && !folder.exists());
    drop(cluster);
    assert!(!parent.exists());
}

#[test]
fn command_errors_say_whether_the_command_may_have_been_applied() {
    let unknown = ProposeError::Unknown {
        cause: UnknownCause::TimedOut,
        id: None,
    };
    for (error, certain) in [
        (
            ProposeError::InvalidCommand(CodecError::Encode("no".into())),
            true,
        ),
        (ProposeError::Busy, true),
        (unknown, false),
    ] {
        assert_eq!(error.is_certainly_not_applied(), certain, "{error}");
    }
}

/// A state machine that counts the command `true`, and refuses the command `false`.
#[derive(Default)]
struct Counter(u32);

#[derive(Debug, serde::Serialize, serde::Deserialize)]
enum Unencodable {
    #[serde(skip_serializing)]
    Response,
}

impl StateMachine for Counter {
    type Command = bool;
    type Response = Unencodable;

    fn apply(&mut self, _: EntryContext, counts: bool) -> Result<Unencodable, ApplyError> {
        if !counts {
            return Err(ApplyError::new("refused"));
        }
        self.0 += 1;
        Ok(Unencodable::Response)
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.0)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

#[actix::test]
async fn a_command_whose_response_cannot_be_encoded_counts_as_applied() {
    let cluster = Cluster::in_folders(3);
    let mut nodes = Vec::new();
    for config in cluster.configs() {
        let config = config.memory(MemoryDisk::new());
        nodes.push(Raft::start_with(config, Counter::default()).await.unwrap());
    }
    for (node, count) in nodes.iter().zip(1..) {
        let counter = node.of::<Counter>();
        for counts in [true, false] {
            let error = counter.apply(&counts).await.unwrap_err();
            assert_eq!(error.is_certainly_not_applied(), !counts, "{error}");
            assert_eq!(
                matches!(error, ProposeError::ResponseNotEncoded { .. }),
                counts,
                "{error}"
            );
            assert_eq!(counter.read(|state| state.0).await.unwrap().value, count);
        }
    }
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}
