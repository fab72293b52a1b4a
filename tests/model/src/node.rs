//! One node of the model: the production Raft core, a disk, and the state that the core's caller would keep.
//!
//! A step depends only on the node and the input, so it is computed once and shared by all cluster states in which it
//! occurs (see `cache`). An [`Outcome`] describes the effect of a step on the rest of the cluster.

use std::any::Any;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use raft_core::{
    Config, Entry, Input, LogIndex, NodeId, Raft, ReadId, RequestId, Role, SnapshotMeta, Term,
    membership::Configuration,
};
use sim::Log;

use crate::disk::Disk;
use crate::invariant::{Events, Invariant, Violation};
use crate::packet::{Packet, digest};
use crate::step::StepRunner;

/// The simplifications and injected bugs that apply to all nodes of a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeOptions {
    /// Writes are durable at the end of the step that began them.
    pub syncs_immediately: bool,
    /// Every pre-vote is granted at once, so any node can start an election at any time.
    pub grants_all_pre_votes: bool,
    /// Injects a bug into every disk: messages are sent before their write is durable. See [`Disk::sends_before_sync`].
    pub disks_send_before_sync: bool,
    /// Skips the check that messages report only durable state, so that tests can see the consequences of sending
    /// messages before the sync.
    pub skips_durability_check: bool,
}

/// An input to one node of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NodeInput {
    /// A packet arrives.
    Receive(Packet),
    /// The core receives an input that is not a message.
    CoreInput(Input),
    /// The given number of pending writes become durable, oldest first.
    Sync(usize),
    /// The node crashes and restarts. The given number of pending writes survive, oldest first.
    Crash(usize),
    /// The oldest pending read of the log completes.
    CompleteLogRead,
    /// The node takes a snapshot of its applied state, which is durable at once.
    TakeSnapshot,
}

/// The state of a node that the invariants need, computed once per step.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The node's current role.
    pub role: Role,
    /// The node's current term, which may not be durable yet.
    pub term: Term,
    /// The leader that the node knows.
    pub leader: Option<NodeId>,
    /// The node's commit index.
    pub commit: LogIndex,
    /// The configuration in effect.
    pub configuration: Configuration,
    /// On a leader, the match index of each peer.
    pub match_indexes: Vec<(NodeId, LogIndex)>,
    /// The node's log, including pending writes.
    pub log: Log,
}

/// A node of the model. Two nodes are equal if the hashes of their whole states are equal.
#[derive(Clone, Debug)]
pub struct Node {
    /// The production Raft state machine.
    pub raft: Raft,
    /// The node's durable state and pending writes.
    pub disk: Disk,
    /// The last applied index. It represents the state machine, whose state is determined by the committed log.
    pub applied_index: LogIndex,
    /// The pending reads of the log: request, first index, last index and byte limit.
    pub pending_log_reads: Vec<(RequestId, LogIndex, LogIndex, usize)>,
    /// A summary of `raft` and `disk` for the invariants.
    pub view: NodeView,
    pub(crate) config: Config,
    state_digest: u64,
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.state_digest == other.state_digest
    }
}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.state_digest);
    }
}

/// The result of one step of one node.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The node after the step.
    pub node: Arc<Node>,
    /// The packets that the node sent.
    pub packets: Vec<Packet>,
    /// The entries that the node applied, in order.
    pub applied_entries: Vec<Entry>,
    /// The snapshots that the node took or was restored from.
    pub snapshots: Vec<SnapshotMeta>,
    /// The reads that were answered, with the index that they must wait for.
    pub answered_reads: Vec<(ReadId, LogIndex)>,
    /// The reads that failed.
    pub failed_reads: Vec<ReadId>,
    /// The events that the step caused.
    pub events: Events,
    /// The violation, if the step violated an invariant.
    pub violation: Option<Violation>,
}

impl Node {
    /// Starts a node from the contents of `disk`.
    ///
    /// # Errors
    /// Fails if the core rejects the configuration or the recovered state.
    pub fn start(config: Config, disk: Disk) -> Result<Self, Violation> {
        let raft = Raft::new(config.clone(), disk.recover())
            .map_err(|error| Invariant::Invariants.to_violation(error))?;
        let applied_index = disk.snapshot_last_id().index;
        let view = NodeView::new(&raft, &disk);
        let mut node = Self {
            raft,
            disk,
            applied_index,
            pending_log_reads: Vec::new(),
            view,
            config,
            state_digest: 0,
        };
        node.refresh_view();
        Ok(node)
    }

    /// Returns the id from the node's configuration.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns a hash of the node's whole state.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.state_digest
    }

    /// Computes the outcome of `node_input` without changing this node.
    #[must_use]
    pub fn step(&self, node_input: &NodeInput, options: &NodeOptions) -> Outcome {
        let out = Outcome {
            node: Arc::new(self.clone()),
            packets: Vec::new(),
            applied_entries: Vec::new(),
            snapshots: Vec::new(),
            answered_reads: Vec::new(),
            failed_reads: Vec::new(),
            events: Events::default(),
            violation: None,
        };
        let mut step = StepRunner {
            node: self.clone(),
            options,
            pre_votes_to_grant: Vec::new(),
            out,
        };

        let done = catch_unwind(AssertUnwindSafe(|| {
            step.handle_input(node_input)
                .and_then(|()| step.run_automatic_actions())?;
            step.node.refresh_view();
            Ok(())
        }));
        step.out.violation = match done {
            Ok(result) => result.err(),
            Err(panic) => Some(Invariant::NoPanic.to_violation(panic_message(&*panic))),
        };

        if step.out.violation.is_none() {
            step.record_events(self);
        }
        step.out.node = Arc::new(step.node);
        step.out
    }

    fn refresh_view(&mut self) {
        self.view = NodeView::new(&self.raft, &self.disk);
        self.state_digest = digest(&(
            &self.raft,
            &self.disk,
            self.applied_index,
            &self.pending_log_reads,
            self.config.start,
        ));
    }
}

/// Returns the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> String {
    let owned = panic.downcast_ref::<String>().cloned();
    let fixed = || {
        panic
            .downcast_ref::<&str>()
            .map(|words| (*words).to_owned())
    };
    owned.or_else(fixed).unwrap_or_default()
}

impl NodeView {
    fn new(raft: &Raft, disk: &Disk) -> Self {
        let status = raft.status();
        Self {
            role: status.role,
            term: status.term,
            leader: status.leader,
            commit: status.commit,
            configuration: Configuration::clone(&status.configuration),
            match_indexes: status
                .peers
                .iter()
                .map(|peer| (peer.id, peer.matched))
                .collect(),
            log: disk.log_with_pending(),
        }
    }
}
