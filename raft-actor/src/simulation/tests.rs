//! Lets unit tests run a simulated node on a Raft state that the test has prepared.

use std::io;

use super::*;
use crate::group::event_loop::ports::{AfterMetadataWrite, Ports, Task};
use crate::group::view::Peer;
use crate::group::view::tests::{VOTERS, View};
use crate::{ApplyError, EntryContext, SnapshotWriter, StateMachine};

struct EmptyMachine;

impl StateMachine for EmptyMachine {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        crate::write_snapshot(())
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

impl Node {
    /// Creates a node with the time and the peers of `view`, and moves the Raft state of `view` into the new node.
    pub(crate) fn from_view(view: &mut View) -> Self {
        let config =
            Config::new(view.id).peers(VOTERS.map(|id| (id, format!("127.0.0.1:700{id}"))));
        let disk = MemoryDisk::new();
        let mut node = Self::start_at(
            config,
            &disk,
            EmptyMachine,
            view.now,
            1,
            MAX_UNAPPLIED_BYTES,
        )
        .unwrap();
        node.swap_raft_state(view);
        node.group.view.leader_since = view.leader_since;
        for id in view.peers.keys() {
            let peer = Peer::new(node.group.ports.connect(*id));
            node.group.view.peers.insert(*id, peer);
        }
        node.outputs();
        node
    }

    /// Marks a peer as connected, as if it had announced these features.
    pub(crate) fn connect_peer(&mut self, id: NodeId, features: u64) {
        self.group.ports.connected_peers.insert(id);
        let peer = self.group.view.peers.get_mut(&id).unwrap();
        (peer.connected, peer.abilities.features) = (true, features);
        self.group.record_connected(id);
    }

    /// Tells the group that the applier waits at a command whose variant the program lacks.
    pub(crate) fn wait_at_variant(&mut self) {
        let mut progress = self.group.ports.applied();
        progress.waits_at_variant = true;
        self.group.ports.queues.apply_progress.set(progress);
        self.group.update_own_status();
    }

    pub(crate) fn swap_raft_state(&mut self, view: &mut View) {
        std::mem::swap(&mut self.group.view.life, &mut view.life);
    }

    pub(crate) fn group(&mut self) -> &mut Group<SimPorts> {
        &mut self.group
    }

    /// Marks a peer as connected, so that frames for it appear in [`outputs`](Self::outputs).
    pub(crate) fn connect_to(&mut self, id: NodeId) {
        self.group.ports.connected_peers.insert(id);
        self.group.view.peers.get_mut(&id).unwrap().connected = true;
    }

    /// Whether the node has started to record a configuration from which it was removed.
    pub(crate) fn is_recording_departure(&self) -> bool {
        self.group
            .ports
            .pending_tasks
            .iter()
            .any(|task| match task {
                Task::Record {
                    update,
                    then: AfterMetadataWrite::StopAsRemoved,
                } => update.known.as_ref().unwrap().has_departed(self.id()),
                _ => false,
            })
    }
}
