//! Tests that the cost of an entry does not depend on the length of the log: neither the number of allocations, nor the
//! memory that remains in use.
//!
//! `make instructions` counts the instructions. The allocations are deterministic.

use std::collections::VecDeque;

use allocation_counter::{AllocationInfo, measure};
use bytes::Bytes;
use raft_core::{Config, Effect, Envelope, Input, Message, NodeId, Raft, Recovered, Role};

const PAYLOAD_BYTES: usize = 256;
const ENTRIES_PER_BATCH: usize = 64;
/// The size limit for the recent entries that each node keeps in memory. No other memory may remain in use.
const TAIL_BYTES: usize = 1 << 20;

/// Three nodes on one thread, with the first node as the leader. Disk writes and messages complete instantly.
struct Cluster {
    nodes: Vec<Raft>,
    pending_inputs: VecDeque<(NodeId, Input)>,
    committed_counts: [usize; 3],
    payload: Bytes,
}

impl Cluster {
    fn new() -> Self {
        let ids = [1, 2, 3].map(NodeId);
        let node = |id| {
            let mut config = Config::new(id, ids);
            config.tail_bytes_max = TAIL_BYTES;
            Raft::new(config, Recovered::default()).unwrap()
        };
        let mut cluster = Self {
            nodes: ids.map(node).into(),
            pending_inputs: VecDeque::new(),
            committed_counts: [0; 3],
            payload: Bytes::from(vec![7; PAYLOAD_BYTES]),
        };
        cluster.run_until_idle(NodeId(1), Input::Campaign);
        assert_eq!(cluster.nodes[0].role(), Role::Leader);
        cluster
    }

    fn measure_commits(&mut self, batches: usize) -> AllocationInfo {
        let before = self.committed_counts[0];
        let info = measure(|| {
            for _ in 0..batches {
                let commands = vec![self.payload.clone(); ENTRIES_PER_BATCH];
                self.run_until_idle(NodeId(1), Input::Propose(commands));
            }
        });
        assert!(self.committed_counts[0] >= before + batches * ENTRIES_PER_BATCH);
        assert_eq!(self.committed_counts, [self.committed_counts[0]; 3]);
        info
    }

    /// Passes `input` to node `id`, and handles all resulting effects until the cluster is idle.
    fn run_until_idle(&mut self, id: NodeId, input: Input) {
        self.pending_inputs.push_back((id, input));
        while let Some((id, input)) = self.pending_inputs.pop_front() {
            let at = id.0 as usize - 1;
            for effect in self.nodes[at].step(input) {
                match effect {
                    Effect::Persist(persist) => {
                        let through = persist.write;
                        for (to, message) in persist.then.release() {
                            self.send(id, to, message.into());
                        }
                        self.pending_inputs
                            .push_back((id, Input::Persisted { through }));
                    }
                    Effect::Send { to, message } => self.send(id, to, message.into()),
                    Effect::Commit(commit) => self.committed_counts[at] += commit.entries.len(),
                    Effect::Halt(violation) => panic!("{violation}"),
                    _ => {}
                }
            }
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        let envelope = Envelope { from, to, message };
        self.pending_inputs
            .push_back((to, Input::Received(envelope)));
    }
}

#[test]
fn allocations_and_retained_memory_do_not_grow_with_the_log() {
    let mut cluster = Cluster::new();
    // Warm up with twice as many entries as a node can keep in memory.
    cluster.measure_commits(2 * TAIL_BYTES / PAYLOAD_BYTES / ENTRIES_PER_BATCH);
    let early = cluster.measure_commits(500);
    cluster.measure_commits(2_000);
    let late = cluster.measure_commits(500);
    let few = early.count_total;
    let many = late.count_total;
    assert!(
        many <= few,
        "{few} allocations for 500 batches, and {many} behind 2,000 more"
    );
    // A batch needs 38 allocations on all three nodes together, whatever the number of its entries.
    assert!(many <= 500 * 40, "{many} allocations for 500 batches");
    let held = late.bytes_current;
    assert!(held < 64 << 10, "{held} bytes more are held");
}
