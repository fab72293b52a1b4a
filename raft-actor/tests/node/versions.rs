//! Clusters whose nodes run different versions of a program: when they switch, and what each version supports.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use raft_actor::members::VersionStatus;
use raft_actor::monitoring::{HealthWarning, NotReady, UnhealthyReason};
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, NodeId, ProposeError, Raft, SnapshotCheck,
    SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::support::{Cluster, LIMIT, MANUAL_SNAPSHOTS, patient, wait_for};

/// What the state machine has observed: each command with the version in effect at that time, and each version switch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct History {
    commands: Vec<(u32, Option<Option<u8>>)>,
    switches: Vec<(u32, u32)>,
}

struct VersionedMachine {
    supported_version: u32,
    version: u32,
    history: History,
}

impl VersionedMachine {
    fn with_supported_version(supported_version: u32) -> Self {
        Self {
            supported_version,
            version: 0,
            history: History::default(),
        }
    }
}

impl StateMachine for VersionedMachine {
    type Command = Option<Option<u8>>;
    type Response = (u32, Option<Option<u8>>);

    fn apply(
        &mut self,
        _: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, ApplyError> {
        self.history.commands.push((self.version, command));
        Ok((self.version, command))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.history)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.history = read_snapshot(from)?;
        Ok(())
    }

    fn supported_version(&self) -> u32 {
        self.supported_version
    }

    fn version_changed(&mut self, from: u32, to: u32) {
        assert!(
            to <= self.supported_version,
            "the cluster switched to an unsupported version"
        );
        self.version = to;
        if from != to {
            self.history.switches.push((from, to));
        }
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::restores(Self::with_supported_version(self.supported_version))
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

fn new_cluster(size: u64, automatic_upgrade: bool) -> Cluster {
    let cluster = Cluster::new(size)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    cluster.configure(|config| {
        config
            .as_first_release()
            .automatic_upgrade(automatic_upgrade)
    })
}

/// Starts node `id` with a program that supports the version `supported`.
async fn start(cluster: &Cluster, id: u64, supported: u32) -> Raft {
    let machine = VersionedMachine::with_supported_version(supported);
    cluster.handle_with(id, machine).await
}

async fn wait_for_version(raft: &Raft, machine: u32) -> VersionStatus {
    wait_for("the switch", async || {
        let versions = raft.versions().await.unwrap();
        (versions.machine == machine && versions.library == 5).then_some(versions)
    })
    .await
}

async fn read_history(raft: &Raft) -> History {
    let read = raft.read(|store: &VersionedMachine| store.history.clone());
    read.await.unwrap().value
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_switches_versions_when_its_last_member_is_upgraded() {
    let cluster = new_cluster(3, true);
    let mut nodes = Vec::new();
    for (id, supported) in [(1, 2), (2, 2), (3, 0)] {
        nodes.push(start(&cluster, id, supported).await);
    }

    assert_eq!(
        nodes[0].apply::<VersionedMachine>(&None).await.unwrap().0,
        0
    );
    // All nodes support the same version of the library.
    let versions = wait_for_version(&nodes[0], 0).await;
    assert_eq!(versions.missing, [NodeId(3)]);

    nodes[2].shutdown().await.unwrap();
    nodes[2] = start(&cluster, 3, 3).await;
    for node in &nodes {
        wait_for_version(node, 2).await;
        assert_eq!(node.apply::<VersionedMachine>(&None).await.unwrap().0, 2);
    }

    let all = read_history(&nodes[0]).await;
    assert_eq!(all.switches, [(0, 2)]);
    assert_eq!(read_history(&nodes[1]).await, all);
    assert_eq!(read_history(&nodes[2]).await, all);

    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_voter_holds_the_switch_whichever_node_leads() {
    let mut cluster = new_cluster(3, false);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&cluster, id, 1).await);
    }
    nodes[0].apply::<VersionedMachine>(&None).await.unwrap();

    nodes[2].shutdown().await.unwrap();
    cluster.reconfigure(3, |config| config.automatic_upgrade(true));
    nodes[2] = start(&cluster, 3, 1).await;
    nodes[0].allow_upgrade().await.unwrap();
    wait_for("node 3 to lead", async || {
        nodes[2].transfer_leadership(NodeId(3)).await.ok()
    })
    .await;
    wait_for("the reports", async || {
        let versions = nodes[2].versions().await.unwrap();
        (versions.missing.is_empty() && versions.held_by == [NodeId(2)]).then_some(())
    })
    .await;

    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(
        nodes[2].apply::<VersionedMachine>(&None).await.unwrap().0,
        0
    );
    nodes[1].allow_upgrade().await.unwrap();
    assert_eq!(wait_for_version(&nodes[2], 1).await.held_by, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_with_a_hold_starts_at_the_newest_library_version() {
    let cluster = Cluster::new(1).configure(|config| config.automatic_upgrade(false));
    let node = start(&cluster, 1, 1).await;
    node.apply::<VersionedMachine>(&None).await.unwrap();
    let versions = node.versions().await.unwrap();
    assert_eq!((versions.machine, versions.library), (0, 5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_leader_does_not_repeat_the_version_switch() {
    let cluster = new_cluster(1, true).configure(patient);
    let mut raft = start(&cluster, 1, 1).await;
    wait_for_version(&raft, 1).await;
    for _ in 0..3 {
        let last = raft.status().await.unwrap().last.index;
        raft.shutdown().await.unwrap();
        raft = start(&cluster, 1, 1).await;
        // If the leader repeated the version switch, the log would contain the extra entry before it can read.
        read_history(&raft).await;
        let now = raft.status().await.unwrap().last.index;
        assert_eq!(now, last.next(), "only the entry of the new term");
    }
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_program_waits_until_it_is_replaced() {
    let cluster = new_cluster(3, true);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start(&cluster, id, 1).await);
    }
    wait_for_version(&nodes[0], 1).await;
    assert_eq!(
        nodes[0].apply::<VersionedMachine>(&None).await.unwrap().0,
        1
    );

    // The old program finds the newer version in the log, and then in a snapshot that it cannot restore.
    for snapshot in [false, true] {
        if snapshot {
            nodes[2].take_snapshot().await.unwrap();
        }
        nodes[2].shutdown().await.unwrap();
        nodes[2] = start(&cluster, 3, 0).await;

        wait_for("the old program to stop", async || {
            let versions = nodes[2].versions().await.unwrap();
            versions.waits_for_program.then_some(())
        })
        .await;
        let health = wait_for("a leader", async || {
            let health = nodes[2].health().await.unwrap();
            health.leader.is_some().then_some(health)
        })
        .await;
        assert!(health.live && !health.ready, "{health:?}");

        wait_for("the cause in the warnings and the reports", async || {
            let warnings = nodes[2].health().await.unwrap().warnings;
            let mut is_named = matches!(warnings[..], [HealthWarning::ProgramTooOld { .. }]);
            for node in &nodes {
                let members = node.report().await.unwrap().members;
                is_named &= members
                    .iter()
                    .map(|it| it.is_too_old)
                    .eq([false, false, true]);
                is_named &= members[2].unhealthy == Some(UnhealthyReason::ProgramTooOld);
            }
            is_named.then_some(())
        })
        .await;
        assert_eq!(health.why, Some(NotReady::ProgramTooOld));

        let error = nodes[2].take_snapshot().await.unwrap_err().to_string();
        assert!(error.contains("does not support the version"), "{error}");

        // The other two nodes continue, and no proposal is refused.
        for node in &nodes {
            let applied = wait_for("a leader with the right program", async || {
                node.apply::<VersionedMachine>(&Some(Some(7))).await.ok()
            });
            assert_eq!(applied.await, (1, Some(Some(7))));
        }

        nodes[2].shutdown().await.unwrap();
        nodes[2] = start(&cluster, 3, 1).await;
        let all = read_history(&nodes[0]).await;
        assert_eq!(read_history(&nodes[2]).await, all);
    }

    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// The closure of a read requests the node's status. That status must reflect every entry whose effect the closure can
/// see.
#[tokio::test(flavor = "multi_thread")]
async fn the_status_is_as_recent_as_every_read() {
    let cluster = new_cluster(1, false);
    let mut raft = start(&cluster, 1, 1).await;
    raft.apply::<VersionedMachine>(&None).await.unwrap();
    for _ in 0..5 {
        raft.shutdown().await.unwrap();
        // The first read after a start waits until the log is applied.
        raft = start(&cluster, 1, 1).await;
        let node = raft.clone();
        let runtime = Handle::current();
        let read = raft.read(move |_: &VersionedMachine| {
            let (sender, status) = mpsc::channel();
            runtime.spawn(async move { sender.send(node.status().await) });
            status.recv_timeout(LIMIT)
        });
        let read = read.await.unwrap();
        let status = read.value.unwrap().unwrap();
        assert!(status.applied >= read.index, "{status:?}");
    }
    raft.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_options_are_preserved_after_the_version_switch() {
    let cluster = new_cluster(1, false);
    let mut raft = start(&cluster, 1, 1).await;
    let cleared = Some(None);

    // The library's first release encodes `Some(None)` like `None`. Entries in that encoding must keep their meaning.
    assert_eq!(
        raft.apply::<VersionedMachine>(&cleared).await.unwrap(),
        (0, None)
    );
    let versions = raft.versions().await.unwrap();
    assert_eq!((versions.machine, versions.library), (0, 0));
    raft.take_snapshot().await.unwrap();

    raft.allow_upgrade().await.unwrap();
    wait_for_version(&raft, 1).await;
    assert_eq!(
        raft.apply::<VersionedMachine>(&cleared).await.unwrap(),
        (1, cleared)
    );
    let expected = History {
        commands: vec![(0, None), (1, cleared)],
        switches: vec![(0, 1)],
    };
    assert_eq!(read_history(&raft).await, expected);

    // Restart twice: first from the old snapshot and the log after it, and then from a new snapshot.
    for _ in 0..2 {
        raft.shutdown().await.unwrap();
        raft = start(&cluster, 1, 1).await;
        assert_eq!(read_history(&raft).await, expected);
        assert_eq!(raft.versions().await.unwrap().machine, 1);
        raft.take_snapshot().await.ok();
    }
    raft.shutdown().await.unwrap();
}

/// A second type of state machine, whose commands resemble those of `VersionedMachine`.
struct OtherMachine;

impl StateMachine for OtherMachine {
    type Command = Option<Option<u16>>;
    type Response = (u32, Option<Option<u8>>);

    fn apply(&mut self, _: EntryContext, _: Self::Command) -> Result<Self::Response, ApplyError> {
        Ok((0, None))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_of_another_state_machine_is_not_proposed() {
    let cluster = new_cluster(1, false).configure(patient);
    let raft = start(&cluster, 1, 0).await;
    raft.apply::<VersionedMachine>(&None).await.unwrap();
    let last = raft.status().await.unwrap().last;
    let error = raft.apply::<OtherMachine>(&None).await.unwrap_err();
    assert!(matches!(error, ProposeError::InvalidCommand(_)), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("Other") && text.contains("Versioned"),
        "{text}"
    );
    assert_eq!(raft.status().await.unwrap().last, last);
    raft.shutdown().await.unwrap();

    let raft = Cluster::new(1).handle(1).await;
    let error = raft
        .apply::<VersionedMachine>(&None)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("no state machine"), "{error}");
    raft.shutdown().await.unwrap();
}

/// A state machine that panics on every command.
struct PanickingMachine;

impl StateMachine for PanickingMachine {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), ApplyError> {
        panic!("a bug")
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_panics_has_an_unknown_outcome() {
    let raft = Cluster::new(1).handle_with(1, PanickingMachine).await;
    let error = raft.apply::<PanickingMachine>(&()).await.unwrap_err();
    let error @ ProposeError::Unknown { .. } = error else {
        panic!("{error}");
    };
    assert_eq!(
        error.to_string(),
        "it is unknown whether the command was applied: the node ended before the outcome was known"
    );
    let failure = raft.ended().await.unwrap_err().to_string();
    assert!(failure.contains("panicked at entry"), "{failure}");
}
