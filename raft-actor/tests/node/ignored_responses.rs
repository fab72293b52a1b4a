//! Nodes that have turned `compare_responses` off.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft_actor::comparison::Verdict;
use raft_actor::messages::{GetHealth, ReadIndex, TakeSnapshot};
use raft_actor::monitoring::HealthWarning;
use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, Fatal, FingerprintWriter, NodeFailure,
    Position, Propose, Raft, RaftActor, Read, Shutdown, SimpleStateMachine, SnapshotWriter, Update,
    WaitForEnd,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::support::sums::*;
use crate::support::{Cluster, Host, Node, Requests, STEADY, in_time, wait_until};

/// Long enough for idle nodes to exchange their digests twice.
const DIGEST_EXCHANGE: Duration = Duration::from_millis(1200);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Command {
    /// Responds with a `HashMap`.
    List,
    /// Responds with the system clock.
    LogIn,
    /// Responds with the number of expiry times, which the snapshots omit.
    Renew(u32),
    /// Changes the state on one node only.
    EditOn(u64),
}

#[derive(Serialize, Deserialize)]
enum Response {
    Services(HashMap<u32, u32>),
    Number(u64),
}

/// A state machine whose responses have three harmless flaws.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Registry {
    services: BTreeMap<u32, u32>,
    #[serde(skip)]
    expiry_times: BTreeMap<u32, u64>,
    /// The id of the node on which `EditOn` has an effect. A test sets it with a read.
    #[serde(skip)]
    node: std::sync::Arc<AtomicU64>,
}

impl SimpleStateMachine for Registry {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, at: EntryContext, command: Command) -> Response {
        match command {
            Command::List => Response::Services((0..100).map(|id| (id, 0)).collect()),
            Command::LogIn => {
                let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
                Response::Number(now.subsec_nanos().into())
            }
            Command::Renew(id) => {
                *self.services.entry(id).or_default() += 1;
                self.expiry_times.insert(id, at.log_time_ms);
                Response::Number(self.expiry_times.len() as u64)
            }
            Command::EditOn(node) => {
                if self.node.load(Ordering::SeqCst) == node {
                    self.services.clear();
                }
                Response::Number(0)
            }
        }
    }
}

fn off(config: Config) -> Config {
    config.compare_responses(false)
}

async fn run(cluster: &Cluster, id: u64, command: Command) {
    cluster[id].commit(Propose::of(&command).unwrap()).await;
}

/// Takes a snapshot with all commands so far. A follower can answer a command before it has applied it.
async fn take_snapshot(node: &Node) {
    node.ask_ok(ReadIndex::new()).await;
    node.ask_ok(TakeSnapshot).await;
}

async fn restart_with(cluster: &mut Cluster, id: u64, compares: bool) {
    cluster.reconfigure(id, |config| config.compare_responses(compares));
    cluster.restart(id).await;
    cluster.wait_until_healthy().await;
}

/// Asserts that all nodes serve, and that none reports a difference, after they had time to notice one.
async fn assert_no_difference(cluster: &Cluster) {
    tokio::time::sleep(DIGEST_EXCHANGE).await;
    for node in cluster.nodes() {
        wait_until("readiness", async || node.ask(GetHealth).await.ready).await;
        let warnings = node.ask(GetHealth).await.warnings;
        let is_difference = |it: &HealthWarning| {
            matches!(
                it,
                HealthWarning::ReplicasDiffer { .. } | HealthWarning::Outvoted { .. }
            )
        };
        assert!(!warnings.iter().any(is_difference), "{warnings:?}");
    }
}

#[actix::test]
async fn harmless_flaws_survive_snapshots_and_restarts_and_an_edited_state_is_still_named() {
    let registries = Cluster::new(3).machine(|_| Registry::default());
    let mut cluster = registries.configure(off).start();
    for id in 1..=3 {
        for command in [Command::List, Command::LogIn, Command::Renew(id as u32)] {
            run(&cluster, id, command).await;
        }
        take_snapshot(&cluster[id]).await;
        cluster.restart(id).await;
        cluster.wait_until_healthy().await;
    }
    run(&cluster, 1, Command::Renew(9)).await;

    let found = compare_until(&cluster[1], Verdict::Equal).await;
    assert!(found.covers_state && !found.covers_responses);
    assert!(found.members.iter().all(|it| it.parts.is_empty()));
    assert_no_difference(&cluster).await;

    let mark = Read::new(|state: &Registry| state.node.store(2, Ordering::SeqCst));
    cluster[2].ask_ok(mark).await;
    run(&cluster, 1, Command::EditOn(2)).await;
    let found = compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    let minority: Vec<_> = found.members.iter().map(|it| it.is_in_minority).collect();
    assert_eq!(minority, [false, true, false]);
    assert!(found.members[1].parts.keys().eq(["services"]), "{found:?}");
    cluster.shut_down().await;
}

#[actix::test]
async fn by_default_a_response_that_differs_on_every_node_is_reported() {
    for command in [Command::List, Command::LogIn] {
        let cluster = Cluster::new(3).machine(|_| Registry::default()).start();
        run(&cluster, 1, command).await;
        wait_for_difference(&cluster[1]).await;
        cluster.shut_down().await;
    }
}

#[actix::test]
async fn a_node_that_has_diverged_serves_again_with_the_setting_on_that_node_only() {
    let mut cluster = Cluster::new(3)
        .machine(|_| Registry::default())
        .start_stable(STEADY)
        .await;
    run(&cluster, 3, Command::Renew(1)).await;
    take_snapshot(&cluster[3]).await;
    cluster.restart(3).await;
    run(&cluster, 1, Command::Renew(2)).await;

    let failure = in_time(cluster[3].ask(WaitForEnd)).await.unwrap_err();
    assert!(matches!(failure, NodeFailure::Diverged { .. }));
    let text = failure.to_string();
    let remedy = text.find("Correct that in the program").unwrap();
    assert!(remedy < text.find("`compare_responses`").unwrap(), "{text}");
    cluster[3].ask(Shutdown).await.unwrap_err();

    cluster.spawn(3);
    wait_until_outvoted(&cluster[3]).await;
    restart_with(&mut cluster, 3, false).await;

    compare_until(&cluster[1], Verdict::Equal).await;
    for node in cluster.nodes() {
        wait_for_agreement(node).await;
    }
    assert_no_difference(&cluster).await;
    cluster.shut_down().await;
}

/// A sum whose response is `response` on this node, whatever the command.
struct FixedResponse {
    sum: Sum,
    response: u8,
    can_restore: bool,
}

impl FixedResponse {
    fn new(id: u64, response: u8) -> Self {
        Self {
            sum: Sum::new(id),
            response,
            can_restore: true,
        }
    }
}

impl BytesStateMachine for FixedResponse {
    fn apply(&mut self, at: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        self.sum.apply(at, command)?;
        Ok(vec![self.response].into())
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.sum.snapshot()
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let own = self.sum.value;
        self.sum.restore(from)?;
        if !self.can_restore && self.sum.value != own {
            self.sum.value = own;
            return Err(io::Error::other("on purpose"));
        }
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        self.sum.fingerprint()
    }
}

/// Describes three nodes that do not compare responses, and that each respond with their own id.
fn differing_in(folder: &TempDir) -> Cluster {
    sums_in(folder)
        .machine(|id| FixedResponse::new(id, id as u8))
        .configure(off)
}

#[actix::test]
async fn a_majority_with_the_setting_outvotes_no_node() {
    let mut cluster = sums(3).machine(|id| FixedResponse::new(id, (id / 3) as u8));
    for id in [1, 2] {
        cluster.reconfigure(id, off);
    }
    let cluster = cluster.start_stable(STEADY).await;

    add(&cluster[1], &[1, 1, 1]).await;
    compare_until(&cluster[3], Verdict::Equal).await;
    assert_no_difference(&cluster).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn trust_repairs_a_state_first_and_then_makes_the_responses_equal() {
    let folder = TempDir::new().unwrap();
    let cluster = differing_in(&folder).start_stable(STEADY).await;
    add(&cluster[1], &[1, 9, 1]).await;
    let saved = || [1, 2, 3].map(|id| set_aside(&folder, id));

    trust(&cluster[1], 1).await;
    compare_until(&cluster[1], Verdict::Equal).await;
    assert_eq!(saved(), [&[][..], &[9], &[]]);

    trust(&cluster[1], 1).await;
    wait_for_equal_responses(&cluster).await;
    assert_eq!(saved(), [&[][..], &[9], &[1]]);
    cluster.shut_down().await;
}

#[actix::test]
async fn trust_leaves_a_healthy_node_alone_while_the_wrong_one_is_down() {
    let folder = TempDir::new().unwrap();
    let mut cluster = differing_in(&folder).start_stable(STEADY).await;
    add(&cluster[1], &[1, 1, 9]).await;
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    cluster[3].stop().await;
    trust(&cluster[1], 1).await;

    cluster.spawn(3);
    compare_until(&cluster[1], Verdict::MinorityDiffers).await;
    assert_eq!(set_aside(&folder, 2), [0_u8; 0]);
    cluster.shut_down().await;
}

#[actix::test]
async fn trust_keeps_the_log_and_the_cursors_of_an_equal_state_only() {
    for (amounts, is_equal) in [(&[1, 1, 1], true), (&[1, 1, 9], false)] {
        let folder = TempDir::new().unwrap();
        let cluster = differing_in(&folder).start_stable(STEADY).await;
        let raft = Raft::from_addr(cluster[3].actor.clone()).await.unwrap();
        let from_cursor = || raft.updates(Position::Cursor("worker".into()));
        drop(from_cursor().await.unwrap());
        add(&cluster[1], amounts).await;

        trust(&cluster[1], 1).await;
        add(&cluster[1], &[0, 0, 0]).await;
        wait_until("the rebuild", async || !set_aside(&folder, 3).is_empty()).await;
        wait_for_agreement(&cluster[3]).await;

        let mut updates = from_cursor().await.unwrap();
        let mut commands = Vec::new();
        while commands.len() < 2 {
            match in_time(updates.recv()).await.unwrap() {
                Update::Command { command, .. } => commands.push(command),
                Update::Snapshot(_) => break,
                _ => {}
            }
        }
        let expected: &[&[u8]] = if is_equal {
            &[amounts, &[0, 0, 0]]
        } else {
            &[]
        };
        assert_eq!(commands, expected);
        cluster.shut_down().await;
    }
}

async fn wait_for_equal_responses(cluster: &Cluster) {
    wait_until("equal responses", async || {
        let members = compare_until(&cluster[1], Verdict::Equal).await.members;
        let first = members[0].ignored_responses;
        first.is_some() && members.iter().all(|it| it.ignored_responses == first)
    })
    .await;
}

/// The procedure "Turn the comparison on again" of the manual.
#[actix::test]
async fn after_a_correction_and_trust_the_comparison_can_be_turned_on_again() {
    let folder = TempDir::new().unwrap();
    let mut cluster = differing_in(&folder).start_stable(STEADY).await;
    add(&cluster[1], &[1, 1, 1]).await;
    for id in 1..=3 {
        // The snapshot keeps the digest of the flawed responses.
        take_snapshot(&cluster[id]).await;
    }

    cluster = cluster.machine(|id| FixedResponse::new(id, 0));
    for id in 1..=3 {
        restart_with(&mut cluster, id, false).await;
    }
    add(&cluster[1], &[1, 1, 1]).await;

    trust(&cluster[1], 2).await;
    wait_for_equal_responses(&cluster).await;
    let saved = [1, 2, 3].map(|id| set_aside(&folder, id));
    assert_eq!(saved, [&[2][..], &[], &[2]]);

    for id in 1..=3 {
        restart_with(&mut cluster, id, true).await;
        add(&cluster[id], &[1, 1, 1]).await;
    }
    let found = compare_until(&cluster[1], Verdict::Equal).await;
    assert!(found.covers_responses);
    assert_no_difference(&cluster).await;

    // These nodes have no margin, so their snapshots have shortened the log.
    cluster.make_leader(2).await;
    let host = Host::new();
    let members = [cluster.host(2).address.clone()];
    let joined = RaftActor::start_with(host.config().join(members), FixedResponse::new(1, 0)).await;
    let joined = Node::new(joined.unwrap()).await;
    wait_until("the new node to be equal", async || {
        let members = compare_until(&joined, Verdict::Equal).await.members;
        members.len() == 4 && members.iter().all(|it| it.missing.is_none())
    })
    .await;
    joined.stop().await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_node_whose_state_an_operator_has_declared_wrong_stays_outvoted() {
    let folder = TempDir::new().unwrap();
    let mut cluster = differing_in(&folder)
        .machine(|id| FixedResponse {
            can_restore: false,
            ..FixedResponse::new(id, id as u8)
        })
        .start_stable(STEADY)
        .await;
    add(&cluster[1], &[1, 1, 9]).await;
    trust(&cluster[1], 1).await;
    wait_until_outvoted(&cluster[3]).await;

    // Without the other nodes, no decision can reach the node again.
    cluster.shut_down().await;
    cluster.spawn(3);
    wait_until_outvoted(&cluster[3]).await;
    cluster[3].stop().await;
}
