//! Lets unit tests run a simulated node on a Raft state that the test has prepared. The submodules test one node or a
//! cluster step by step, in situations that random faults rarely reach.

mod conversion;
mod database;
mod formation;
mod minority;
mod notes;
mod outnumbered;
mod pace;
mod reads;
mod replay;
mod serving;
mod shorten_log;
mod single;
mod subscriptions;
mod time;
mod wrong_clock;

use std::io;

use raft_core::{Commit, Entry, EntryKind};

use self::database::Database;
use self::single::{SingleNode, config, config_with_snapshots, enter_runtime};
use super::*;
use crate::delivery::tests::folder::command_at;
use crate::group::view::tests::{VOTERS, View};
use crate::group::{AfterMetadataWrite, Peer, Ports, Task};
use crate::ledger::ApplyProgress;
use crate::shared::message::{Apply, ToDelivery};
use crate::{ApplyError, EntryContext, Fatal, FingerprintWriter, SnapshotWriter, StateMachine};

struct EmptyMachine;

impl StateMachine for EmptyMachine {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        crate::write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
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

    /// Marks a peer as connected, as a handshake does.
    pub(crate) fn connect_peer(&mut self, id: NodeId) {
        self.group.ports.connected_peers.insert(id);
        let peer = self.group.view.peers.get_mut(&id).unwrap();
        peer.connected = true;
        peer.abilities.features = raft_net::Abilities::REQUIRED;
        self.group.record_connected(id);
    }

    /// Tells the group that the applier waits at a command whose variant the program lacks.
    pub(crate) fn wait_at_variant(&mut self) {
        self.set_progress(|it| it.waits_at_variant = true);
        self.group.update_own_status();
    }

    /// Changes what the group knows about the applier.
    pub(crate) fn set_progress(&mut self, change: impl FnOnce(&mut ApplyProgress)) {
        let mut progress = self.group.ports.applied();
        change(&mut progress);
        self.group.ports.queues.apply_progress.set(progress);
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

/// Returns the message that makes the applier apply one more entry, which is not in the log.
fn commit_after(single: &SingleNode, data: Bytes) -> ToDelivery<ports::SimLink> {
    let last = single.node.applier.replica().last_applied();
    let through = last.index.next();
    let entries = [Entry::new(last.term, through, EntryKind::Command, data)].into();
    ToDelivery::Apply(Apply::Commits(vec![Commit { through, entries }]))
}

/// Runs the subscriptions, and returns the new events of one of them.
fn receive(single: &mut SingleNode, events: &std::sync::mpsc::Receiver<Received>) -> Vec<Received> {
    for _ in 0..10 {
        single.node.run_subscriptions(true);
    }
    events.try_iter().collect()
}
