//! Checks a node after each of its steps.
//!
//! Invariants, by name:
//! - `core-invariants`: the core's own invariants hold.
//! - `never-back`: term, commit index, delivered index, snapshot and start of the log never decrease.
//! - `order`: start of the log ≤ snapshot ≤ delivered ≤ commit ≤ last.
//! - `log-as-written`: the node's log and configuration match what it wrote.
//! - `durable-is-durable`: entries that the node considers durable are on its disk.
//! - `disk-is-awaited`: a write confirmation has effects only if the node reported that it was waiting for the disk.
//! - `match-is-durable`: entries that a leader considers matched are on the peer's disk, if both are in the same term.
//! - `limits`: in-flight and uncommitted data stay within their limits.
//! - `pre-vote-leaves-no-mark`: a pre-vote changes no term and writes nothing.
//! - `leader-kept`: a follower forgets its leader only if the leader is silent for the shortest election timeout, the
//!   leader's process is gone, a higher term appears, or the follower is told to campaign. Until then it grants no
//!   pre-vote. So an early election cannot depose a leader that is in contact with a majority.
//! - `isolated-leader`: a leader that loses contact with the majority steps down within two election timeouts.
//! - `stuck-disk`: a leader whose disk does not respond for an election timeout steps down.
//! - `read-is-answered`, `transfer-ends`: reads and leadership transfers finish in time.

use raft_core::{Effect, LogIndex, OpenMessage, PeerState, Role};

use crate::node::CoreState;
use crate::sets::{NodeSet, VoterSets};
use crate::simulation::World;
use crate::step::{InputKind, StepInfo};
use crate::violation::{Check, ensure, fail};

impl World {
    pub(crate) fn check_node(&mut self, n: usize, info: &StepInfo, effects: &[Effect]) -> Check {
        let node = &self.nodes[n];
        let id = node.id;
        let process = node.process.as_ref().unwrap();
        if let Err(violation) = process.raft.invariants() {
            fail!("core-invariants", "node {id}: {violation}");
        }
        self.check_index_order(n, info)?;

        let wrote = effects
            .iter()
            .any(|effect| matches!(effect, Effect::Persist(_)));
        if wrote {
            self.check_log_matches_writes(n)?;
        }
        self.check_durable_index(n)?;
        ensure!(
            info.kind != InputKind::Persisted || info.awaits_disk || effects.is_empty(),
            "disk-is-awaited",
            "node {id} did not wait for its disk, which led to {effects:?}"
        );

        self.check_pre_vote(n, info, wrote)?;
        self.check_remembers_leader(n, info, effects)?;
        if self.nodes[n].is_leader() {
            self.check_leader(n, info)?;
        }
        if info.kind == InputKind::Tick {
            self.check_request_timeouts(n)?;
        }
        Ok(())
    }

    fn check_index_order(&self, n: usize, info: &StepInfo) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let old = info.before;
        let new = CoreState::from_raft(&process.raft);
        ensure!(
            new.term >= old.term
                && new.commit >= old.commit
                && new.delivered_index >= old.delivered_index
                && new.snapshot_index >= old.snapshot_index
                && new.log_start >= old.log_start,
            "never-back",
            "node {id} goes from {old:?} to {new:?}"
        );

        let last = process.raft.last().index;
        ensure!(
            new.log_start <= new.snapshot_index
                && (new.snapshot_index <= new.delivered_index
                    || process.pending_install.is_some()
                    || info.kind == InputKind::Persisted)
                && new.delivered_index <= new.commit
                && new.commit <= last
                && process.machine.applied_index <= new.delivered_index,
            "order",
            "node {id}: {new:?}, applied {}, last {last}",
            process.machine.applied_index
        );
        Ok(())
    }

    fn check_log_matches_writes(&self, n: usize) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let raft = &process.raft;
        let shadow = &process.shadow;
        ensure!(
            raft.last() == shadow.last() && raft.log_start() == shadow.last_compacted(),
            "log-as-written",
            "node {id} reports a log from {} to {}, but wrote one from {} to {}",
            raft.log_start(),
            raft.last(),
            shadow.last_compacted(),
            shadow.last()
        );
        ensure!(
            raft.configuration() == shadow.configuration(),
            "configuration-in-effect",
            "node {id} uses configuration {}, but the last one in its log is {}",
            raft.configuration(),
            shadow.configuration()
        );
        Ok(())
    }

    fn check_durable_index(&self, n: usize) -> Check {
        let node = &self.nodes[n];
        let process = node.process.as_ref().unwrap();
        let durable = process.raft.durable();
        let entry = process.shadow.id_at(durable);
        ensure!(
            durable
                <= node
                    .disk
                    .last_log_id()
                    .index
                    .max(process.shadow.last_compacted().index)
                && entry
                    .is_none_or(|entry| node.disk.contains(entry)
                        || entry == process.shadow.last_compacted()),
            "durable-is-durable",
            "node {} considers {durable} ({entry:?}) durable, but its disk ends at {}",
            node.id,
            node.disk.last_log_id()
        );
        Ok(())
    }

    fn check_pre_vote(&self, n: usize, info: &StepInfo, wrote: bool) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let same = process.raft.term() == info.before.term && !wrote;
        let requested = matches!(info.kind, InputKind::PreVote { .. })
            || info.kind == InputKind::PreVoteGranted && info.before.role != Role::PreCandidate;
        ensure!(
            same || !requested,
            "pre-vote-leaves-no-mark",
            "node {id} writes or changes its term when it answers a pre-vote"
        );
        let asks =
            process.raft.role() == Role::PreCandidate && info.before.role != Role::PreCandidate;
        let alone = matches!(
            info.kind,
            InputKind::Tick | InputKind::Campaign | InputKind::PeerGone
        );
        ensure!(
            same || !(asks && alone),
            "pre-vote-leaves-no-mark",
            "node {id} writes or changes its term when it requests pre-votes"
        );
        Ok(())
    }

    fn check_remembers_leader(&mut self, n: usize, info: &StepInfo, effects: &[Effect]) -> Check {
        let node = &mut self.nodes[n];
        let id = node.id;
        let process = node.process.as_mut().unwrap();
        let before = info.before;
        let leader = process.raft.leader();
        let same_term = process.raft.term() == before.term;
        if info.is_from_leader()
            && leader.is_some()
            && info.message_term == Some(process.raft.term())
        {
            process.leader_contact_tick = process.ticks;
        }

        let Some(leader_contact) = info.leader.filter(|leader| same_term && *leader != id) else {
            return Ok(());
        };
        let silent = process.ticks - process.leader_contact_tick;
        let waits = silent < u64::from(self.params.election_tick_range.0);
        let forgets = leader.is_none();
        // After `Input::Campaign`, a follower becomes a pre-candidate while it still knows its leader.
        let is_pre_candidate = before.role == Role::PreCandidate;
        let told = is_pre_candidate
            || info.kind == InputKind::Campaign
            || info.exited_peer == Some(leader_contact);
        ensure!(
            !(forgets && waits && !told),
            "leader-kept",
            "node {id} forgets its leader {leader_contact} after {silent} ticks, on {:?}",
            info.kind
        );

        let granted = |effect: &Effect| match effect {
            Effect::Send {
                message: OpenMessage::PreVoteResponse(m),
                ..
            } => m.granted,
            _ => false,
        };
        let binds = info.kind
            == InputKind::PreVote {
                is_leader_transfer: false,
            };
        let to_leader =
            |effect: &Effect| matches!(effect, Effect::Send { to, .. } if *to == leader_contact);
        let grants = effects.iter().any(|e| granted(e) && !to_leader(e));
        ensure!(
            !(binds && grants && waits),
            "leader-kept",
            "node {id} grants a pre-vote {silent} ticks after it heard from its leader {leader_contact}"
        );
        Ok(())
    }

    fn check_leader(&mut self, n: usize, info: &StepInfo) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let term = process.raft.term();
        let commit = process.raft.commit();
        self.history.check_changes(term, commit)?;

        for peer in &process.raft.status().peers {
            let most = match peer.state {
                PeerState::Probe => 1,
                PeerState::Replicate | PeerState::Snapshot => {
                    self.params.limits.max_inflight_messages
                }
            };
            ensure!(
                peer.inflight <= most,
                "limits",
                "leader {id} has {} messages in flight to {} in {:?}",
                peer.inflight,
                peer.id,
                peer.state
            );
            if peer.matched > LogIndex::ZERO {
                self.check_match(n, peer.id, peer.matched)?;
            }
        }

        if info.kind == InputKind::Tick {
            self.check_isolated_leader(n)?;
            self.check_stalled_leader_disk(n)?;
        }
        Ok(())
    }

    fn check_match(&self, n: usize, peer: raft_core::NodeId, matched: LogIndex) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let term = process.raft.term();
        let disk = &self.nodes[peer.0 as usize - 1].disk;
        let peer_term = disk.hard_state.term;
        ensure!(
            peer_term >= term,
            "match-is-durable",
            "leader {id} of term {term} considers {matched} matched on {peer}, whose disk has term {peer_term}"
        );
        if peer_term == term {
            let entry = process.shadow.id_at(matched);
            ensure!(
                entry.is_none_or(|entry| disk.contains(entry))
                    && disk.last_log_id().index >= matched,
                "match-is-durable",
                "leader {id} of term {term} considers {entry:?} matched on {peer}, whose disk ends at {}",
                disk.last_log_id()
            );
        }
        Ok(())
    }

    fn check_isolated_leader(&self, n: usize) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let max_ticks = 2 * u64::from(self.params.election_tick_range.0) + 1;
        if process.ticks < process.leader_since_tick + max_ticks {
            return Ok(());
        }
        let quorums = VoterSets::new(process.raft.configuration());
        let mut response_ticks = NodeSet::default();
        for (other, at) in self.nodes.iter().zip(&process.last_response_ticks) {
            if *at > 0 && at + max_ticks > process.ticks {
                response_ticks.insert(other.id);
            }
        }
        response_ticks.insert(id);
        ensure!(
            quorums.is_quorum(response_ticks),
            "isolated-leader",
            "node {id} still leads, but has heard only from {:?} in {max_ticks} ticks",
            response_ticks.ids().collect::<Vec<_>>()
        );
        Ok(())
    }

    fn check_stalled_leader_disk(&self, n: usize) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let max_ticks = u64::from(self.params.election_tick_range.0) + 1;
        let oldest = process.unconfirmed_writes.front().filter(|(_, since)| {
            process.last_confirmed_tick.max(*since) + max_ticks < process.ticks
        });
        ensure!(
            oldest.is_none(),
            "stuck-disk",
            "node {id} still leads at tick {}, but its write {oldest:?} is not done",
            process.ticks
        );
        Ok(())
    }

    fn check_request_timeouts(&self, n: usize) -> Check {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_ref().unwrap();
        let longest = u64::from(self.params.election_tick_range.1);
        let late = |requested: &&crate::node::PendingRead| {
            requested.start_tick + 2 * longest + 2 < process.ticks
        };
        let late = process.reads.iter().find(late);
        ensure!(
            late.is_none(),
            "read-is-answered",
            "node {id} never answers {late:?}, at tick {}",
            process.ticks
        );
        let late = process
            .leader_transfer
            .filter(|(_, since, _)| since + longest + 1 < process.ticks);
        ensure!(
            late.is_none(),
            "transfer-ends",
            "node {id} is still transferring leadership: {late:?}, at tick {}",
            process.ticks
        );
        Ok(())
    }
}
