//! Runs three Raft instances with zero-latency disks and network. The first instance is the leader.
//!
//! An entry is complete when all three instances have committed and delivered it. Its cost is summed over the
//! instances.

use std::collections::VecDeque;

use processes::CommandGenerator;
use raft_core::{Config, Effect, Envelope, Input, Message, NodeId, Raft, Recovered, Role};

use crate::PAYLOAD_BYTES;

/// The size limit of each instance's in-memory log tail, in bytes. A few thousand entries fill the tail.
pub const MAX_LOG_TAIL_BYTES: usize = 1 << 20;

/// Three Raft instances and the queue of their pending inputs.
pub struct ProtocolBench {
    nodes: Vec<Raft>,
    pending_inputs: VecDeque<(NodeId, Input)>,
    committed_counts: [u64; 3],
    commands: CommandGenerator,
}

impl ProtocolBench {
    /// Creates three Raft instances, elects the first as leader, and fills their in-memory log tails.
    ///
    /// # Panics
    /// The election or a commit fails.
    #[must_use]
    pub fn new() -> Self {
        let ids = [1, 2, 3].map(NodeId);
        let node = |id| {
            let mut config = Config::new(id, ids);
            config.append_entries_max = 2048;
            config.append_bytes_max = 4 << 20;
            config.append_bytes_idle_max = 4 << 20;
            config.tail_bytes_max = MAX_LOG_TAIL_BYTES;
            Raft::new(config, Recovered::default()).expect("the configuration is valid")
        };
        let mut cores = Self {
            nodes: ids.map(node).into(),
            pending_inputs: VecDeque::new(),
            committed_counts: [0; 3],
            commands: CommandGenerator::new(PAYLOAD_BYTES, false),
        };
        cores.step(NodeId(1), Input::Campaign);
        assert_eq!(cores.nodes[0].role(), Role::Leader);
        cores.commit_batches(2 * MAX_LOG_TAIL_BYTES / PAYLOAD_BYTES / 64, 64);
        cores
    }

    /// Commits `batches` batches of `size` commands, one after the other.
    ///
    /// # Panics
    /// A command was not committed on all instances.
    pub fn commit_batches(&mut self, batches: usize, size: usize) {
        let before = self.committed_counts[0];
        for _ in 0..batches {
            let commands = (0..size).map(|_| self.commands.next()).collect();
            self.step(NodeId(1), Input::Propose(commands));
        }
        let done = self.committed_counts[0] - before;
        assert!(done >= (batches * size) as u64);
        assert_eq!(self.committed_counts, [self.committed_counts[0]; 3]);
    }

    /// Passes `input` to the instance `id`, and processes the resulting effects until no input is pending.
    fn step(&mut self, id: NodeId, input: Input) {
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
                    Effect::Commit(commit) => {
                        self.committed_counts[at] += commit.entries.len() as u64
                    }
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

impl Default for ProtocolBench {
    fn default() -> Self {
        Self::new()
    }
}
