//! Helpers that create `GroupView`s for unit tests.

use raft_core::membership::Configuration;
use raft_core::{Effect, Envelope, Input, LogIndex, Message};
use raft_net::PeerStats;

use super::*;
use crate::ledger::ApplyProgress;
use crate::{Config, MemoryDisk};

pub(crate) const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

pub(crate) type View = GroupView<()>;

impl Link for () {
    fn address(&self) -> String {
        String::new()
    }

    fn stats(&self) -> PeerStats {
        PeerStats::default()
    }
}

/// Creates the view of a follower that has an empty log and is not connected to the other [`VOTERS`].
pub(crate) fn follower_view(id: NodeId) -> View {
    let mut core_config = Config::new(id).to_core_config(id, VOTERS);
    core_config.seed = id.0;
    let raft = Raft::new(core_config.clone(), Recovered::default()).unwrap();
    let log = MemoryDisk::new().open(Some(id)).unwrap().store.reader();
    let others = VOTERS.into_iter().filter(|other| *other != id);

    GroupView {
        now: Now::read(),
        id,
        incarnation: Incarnation(id.0.into()),
        cluster: None,
        own_address: String::new(),
        core_config,
        life: Lifecycle::Running(Box::new(raft)),
        peers: others.map(|id| (id, Peer::new(()))).collect(),
        known_members: KnownMembers {
            recorded: Configuration::of(VOTERS),
            ..KnownMembers::default()
        },
        leader_since: None,
        log_clock: LogClock::recover(&*log, &ApplyProgress::default(), LogIndex::ZERO).unwrap(),
        serving: Serving::default(),
        integrity: Integrity::default(),
        has_known_leader: false,
        is_reading_first_entry: false,
        has_machine: false,
        is_on_disk: false,
        has_fingerprints: false,
        replica_status: ReplicaStatus::default(),
        labels: None,
        last_client_command: LogIndex::ZERO,
        variants: None,
        config: crate::Config::without_id(),
    }
}

/// Runs Raft among the nodes in `views` for several election timeouts. Messages to other nodes are lost.
pub(crate) fn run_protocol(views: &mut [View]) {
    let mut inputs = std::collections::VecDeque::new();
    for _ in 0..1_000 {
        inputs.extend(views.iter().map(|view| (view.id, Input::Tick)));
        while let Some((from, input)) = inputs.pop_front() {
            let Some(view) = views.iter_mut().find(|view| view.id == from) else {
                continue;
            };
            let send = |to, message: Message| (to, Input::Received(Envelope { from, to, message }));
            for effect in view.step(input) {
                match effect {
                    Effect::Send { to, message } => inputs.push_back(send(to, message.into())),
                    Effect::Persist(persist) => {
                        let through = persist.write;
                        inputs.push_back((from, Input::Persisted { through }));
                        for (to, message) in persist.then.release() {
                            inputs.push_back(send(to, message.into()));
                        }
                    }
                    _ => {}
                }
            }
        }
    }
}

/// Creates the views of a new cluster. The leader's view comes first.
pub(crate) fn cluster_views() -> [View; 3] {
    let mut views = VOTERS.map(follower_view);
    run_protocol(&mut views);
    views.sort_by_key(|view| !view.leads());
    assert!(views[0].leads());
    views
}

impl View {
    pub(crate) fn step(&mut self, input: Input) -> Vec<Effect> {
        match &mut self.life {
            Lifecycle::Running(raft) => raft.step(input),
            _ => Vec::new(),
        }
    }
}
