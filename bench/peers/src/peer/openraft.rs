//! openraft: three nodes in one process, with in-memory logs and function calls instead of a network.
//!
//! The parts that users implement are as cheap as possible: the log is a deque, the state machine only counts, and
//! snapshots are empty. The configuration is that of openraft's own benchmark, with election timeouts long enough for a
//! loaded machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Debug, Display};
use std::future::Future;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine,
};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{Config, EntryPayload, Raft, RaftLogReader};
use processes::{CommandGenerator, lock};

use super::{MeasurementFuture, START_TIMEOUT, System, locked_version};
use crate::load::{Client, Job, run_closed_loop};

const NODE_COUNT: u64 = 3;

pub(super) struct Openraft;

impl System for Openraft {
    fn name(&self) -> &'static str {
        "openraft_memory"
    }

    fn description(&self) -> String {
        let version = locked_version("openraft");
        format!(
            "openraft {version}, three nodes and the clients in one process, log in memory, no network; it \
             passes entries without encoding them, and keeps no sessions"
        )
    }

    fn ports(&self) -> usize {
        0
    }

    fn run_clients<'a>(&'a self, job: &'a Job) -> MeasurementFuture<'a> {
        Box::pin(async move {
            let leader = start_cluster().await?;
            let commands = job.load.commands();
            let clients = (0..job.load.clients)
                .map(|_| WriteClient {
                    raft: leader.clone(),
                    commands: commands.clone(),
                })
                .collect();
            run_closed_loop(clients, job).await
        })
    }
}

/// Starts three nodes, and returns the leader.
async fn start_cluster() -> Result<Node> {
    let config = Config {
        election_timeout_min: 1_000,
        election_timeout_max: 2_000,
        heartbeat_interval: 100,
        purge_batch_size: 1_024,
        max_payload_entries: 1_024,
        ..Config::default()
    };
    let config = Arc::new(
        config
            .validate()
            .context("invalid openraft configuration")?,
    );
    let nodes = NodeTable::default();
    for id in 0..NODE_COUNT {
        let node = Node::new(
            id,
            Arc::clone(&config),
            nodes.clone(),
            MemoryLog::default(),
            EmptyStateMachine::default(),
        );
        let node = node.await.context("a node failed")?;
        lock(&nodes.0).insert(id, node);
    }
    let leader = nodes.get(0).context("the first node is missing")?;
    leader
        .initialize((0..NODE_COUNT).collect::<BTreeSet<_>>())
        .await
        .context("cannot initialize the membership")?;
    leader
        .wait(Some(START_TIMEOUT))
        .current_leader(0, "the first node leads")
        .await
        .context("no leader")?;
    Ok(leader)
}

struct WriteClient {
    raft: Node,
    commands: CommandGenerator,
}

impl Client for WriteClient {
    async fn commit(&mut self) -> Result<()> {
        self.raft
            .client_write(Command(self.commands.next()))
            .await?;
        Ok(())
    }
}

/// The command that openraft replicates.
#[derive(Clone, Debug)]
pub(crate) struct Command(Bytes);

impl Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The empty response of the state machine.
#[derive(Clone, Debug)]
pub(crate) struct EmptyResponse;

impl Display for EmptyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("done")
    }
}

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Command,
        R = EmptyResponse,
        Node = (),
);

type Node = Raft<Types, EmptyStateMachine>;

/// An in-process replacement for the network: a table of all nodes, which call each other directly.
#[derive(Clone, Default)]
struct NodeTable(Arc<Mutex<BTreeMap<u64, Node>>>);

impl NodeTable {
    fn get(&self, id: u64) -> Option<Node> {
        lock(&self.0).get(&id).cloned()
    }
}

impl RaftNetworkFactory<Types> for NodeTable {
    type Network = Connection;

    async fn new_client(&mut self, target_id: u64, _: &()) -> Connection {
        Connection {
            nodes: self.clone(),
            target_id,
            target_node: None,
        }
    }
}

/// A connection to one node, on which each RPC is a function call.
struct Connection {
    nodes: NodeTable,
    target_id: u64,
    /// The target node. It is looked up on the first call, because it may not exist when the connection is created.
    target_node: Option<Node>,
}

impl Connection {
    fn target(&mut self) -> Result<&Node, RPCError<Types>> {
        if self.target_node.is_none() {
            self.target_node = self.nodes.get(self.target_id);
        }
        let missing = || io::Error::new(io::ErrorKind::NotConnected, "not started yet");
        self.target_node
            .as_ref()
            .ok_or_else(|| RPCError::Network(NetworkError::new(&missing())))
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let answer = self.target()?.append_entries(request).await;
        answer.map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let answer = self.target()?.vote(request).await;
        answer.map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let answer = self.target()?.install_full_snapshot(vote, snapshot).await;
        answer.map_err(|error| StreamingError::Network(NetworkError::new(&error)))
    }
}

/// The in-memory log of a node. Clones share the entries.
#[derive(Clone, Default)]
struct MemoryLog(Arc<Mutex<LogContent>>);

#[derive(Default)]
struct LogContent {
    vote: Option<VoteOf<Types>>,
    last_purged: Option<LogIdOf<Types>>,
    /// The index of the first entry in `retained`.
    first_index: u64,
    retained: VecDeque<EntryOf<Types>>,
}

impl LogContent {
    /// Returns the number of retained entries before `index`.
    fn count_before(&self, index: u64) -> usize {
        usize::try_from(index.saturating_sub(self.first_index))
            .map_or(self.retained.len(), |count| count.min(self.retained.len()))
    }

    fn entries_in_range(&self, range: impl RangeBounds<u64>) -> Vec<EntryOf<Types>> {
        let from = match range.start_bound() {
            Bound::Included(index) => self.count_before(*index),
            Bound::Excluded(index) => self.count_before(index + 1),
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => self.count_before(index + 1),
            Bound::Excluded(index) => self.count_before(*index),
            Bound::Unbounded => self.retained.len(),
        };
        self.retained.range(from..to.max(from)).cloned().collect()
    }

    fn append(&mut self, entry: EntryOf<Types>) {
        if self.retained.is_empty() {
            self.first_index = entry.log_id.index();
        }
        self.retained.push_back(entry);
    }

    fn truncate_after(&mut self, index: Option<u64>) {
        let keep = index.map_or(0, |index| self.count_before(index + 1));
        self.retained.truncate(keep);
    }

    fn purge(&mut self, through: LogIdOf<Types>) {
        let gone = self.count_before(through.index() + 1);
        self.retained.drain(..gone);
        self.first_index = self.first_index.max(through.index() + 1);
        self.last_purged = Some(through);
    }
}

impl RaftLogReader<Types> for MemoryLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<EntryOf<Types>>, io::Error> {
        Ok(lock(&self.0).entries_in_range(range))
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(lock(&self.0).vote)
    }
}

impl RaftLogStorage<Types> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let entries = lock(&self.0);
        let last = entries.retained.back().map(|entry| entry.log_id);
        Ok(LogState {
            last_purged_log_id: entries.last_purged,
            last_log_id: last.or(entries.last_purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        lock(&self.0).vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        {
            let mut log = lock(&self.0);
            entries.into_iter().for_each(|entry| log.append(entry));
        }
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        lock(&self.0).truncate_after(last.map(|id| id.index()));
        Ok(())
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> Result<(), io::Error> {
        lock(&self.0).purge(through);
        Ok(())
    }
}

/// A state machine that only tracks the last applied entry and the membership. A snapshot contains only these.
#[derive(Clone, Default)]
struct EmptyStateMachine {
    last_applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
}

impl EmptyStateMachine {
    fn snapshot_meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> {
            last_log_id: self.last_applied,
            last_membership: self.membership.clone(),
        }
    }
}

impl RaftSnapshotBuilder<Types> for EmptyStateMachine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, ()>, io::Error> {
        Ok(SnapshotOf::<Types, ()> {
            meta: self.snapshot_meta(),
            snapshot: (),
        })
    }
}

impl RaftStateMachine<Types> for EmptyStateMachine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + Send,
    {
        while let Some((entry, waiter)) = entries.try_next().await? {
            self.last_applied = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                self.membership = StoredMembershipOf::<Types>::new(self.last_applied, membership);
            }
            if let Some(waiter) = waiter {
                waiter.send(EmptyResponse);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        (): (),
    ) -> Result<(), io::Error> {
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, ()>>, io::Error> {
        Ok(self
            .last_applied
            .is_some()
            .then(|| SnapshotOf::<Types, ()> {
                meta: self.snapshot_meta(),
                snapshot: (),
            }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_id(index: u64) -> LogIdOf<Types> {
        use openraft::vote::RaftLeaderId as _;
        let leader = openraft::impls::leader_id_adv::LeaderId::<u64, u64>::new(1, 0);
        LogIdOf::<Types>::new(leader.to_committed(), index)
    }

    fn log_with_indexes(indexes: std::ops::Range<u64>) -> LogContent {
        let mut log = LogContent::default();
        for index in indexes {
            log.append(EntryOf::<Types> {
                log_id: log_id(index),
                payload: EntryPayload::Blank,
            });
        }
        log
    }

    fn indexes_in_range(log: &LogContent, range: impl RangeBounds<u64>) -> Vec<u64> {
        log.entries_in_range(range)
            .iter()
            .map(|entry| entry.log_id.index())
            .collect()
    }

    #[test]
    fn ranges_use_log_indexes_even_after_a_purge() {
        let mut log = log_with_indexes(0..10);
        assert_eq!(indexes_in_range(&log, 3..6), [3, 4, 5]);
        log.purge(log_id(4));
        assert_eq!(indexes_in_range(&log, ..), [5, 6, 7, 8, 9]);
        assert_eq!(indexes_in_range(&log, 3..7), [5, 6]);
        assert_eq!(indexes_in_range(&log, 8..=20), [8, 9]);
        assert_eq!(indexes_in_range(&log, 20..), Vec::<u64>::new());
    }

    #[test]
    fn truncate_after_keeps_the_given_entry() {
        let mut log = log_with_indexes(5..10);
        log.truncate_after(Some(7));
        assert_eq!(indexes_in_range(&log, ..), [5, 6, 7]);
        log.truncate_after(None);
        assert_eq!(indexes_in_range(&log, ..), Vec::<u64>::new());
    }

    #[test]
    fn an_empty_log_continues_at_the_appended_index() {
        let mut log = log_with_indexes(0..3);
        log.purge(log_id(2));
        log.append(EntryOf::<Types> {
            log_id: log_id(3),
            payload: EntryPayload::Blank,
        });
        assert_eq!((log.first_index, indexes_in_range(&log, ..)), (3, vec![3]));
    }

    #[test]
    fn a_three_node_cluster_commits_commands() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(commit_ten_commands());
    }

    async fn commit_ten_commands() {
        let mut writer = WriteClient {
            raft: start_cluster().await.unwrap(),
            commands: CommandGenerator::new(1, false),
        };
        for _ in 0..10 {
            writer.commit().await.unwrap();
        }
    }
}
