//! Records the effects of a step in the history and in the simulation's copy of the node's log, and checks them.
//!
//! Invariants, by name, in addition to those of `history`:
//! - `committed-never-changes`: no committed entry is truncated.
//! - `handed-out`: a node delivers only committed, locally durable entries, once and in order.
//! - `bounded-work`: the effects per input and the entries per message are limited.
//! - `halt`: no node halts.
//! - `snapshot-is-committed`, `snapshot-configuration`: see `History::check_snapshot`.

use raft_core::{Commit, Effect, EntryKind, LogIndex, OpenMessage, Persist, Role, SnapshotMeta};

use crate::events::Event;
use crate::machine::entry_hash;
use crate::sets::{NodeSet, VoterSets};
use crate::simulation::World;
use crate::step::{InputKind, StepInfo};
use crate::violation::{Check, ensure, fail};

impl World {
    pub(crate) fn record_step(&mut self, n: usize, info: &StepInfo, effects: &[Effect]) -> Check {
        self.check_effect_limits(n, effects)?;
        self.observe_election(n, info)?;
        for effect in effects {
            match effect {
                Effect::Persist(persist) => self.observe_write(n, info, persist)?,
                Effect::SendSnapshot { message, .. } => {
                    let id = self.nodes[n].id;
                    self.history.check_snapshot(id, &message.snapshot)?;
                }
                Effect::Halt(violation) => {
                    fail!("halt", "node {} halts: {violation}", self.nodes[n].id);
                }
                _ => {}
            }
        }

        self.observe_commit(n, info)?;
        let mut handed_out = info.before.delivered_index;
        for effect in effects {
            match effect {
                Effect::Commit(commit) => {
                    self.check_delivered_entries(n, handed_out, commit)?;
                    handed_out = commit.through;
                }
                Effect::Restore(meta) => {
                    self.check_restored(n, handed_out, meta)?;
                    handed_out = meta.last.index;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_effect_limits(&self, n: usize, effects: &[Effect]) -> Check {
        let node = &self.nodes[n];
        let limits = &self.params.limits;
        let bound = 24 + crate::simulation::MAX_NODES * 2 * (limits.max_inflight_messages + 4);
        let id = node.id;
        let count = effects.len();
        ensure!(
            count <= bound,
            "bounded-work",
            "node {id} answers one input with {count} effects"
        );

        for effect in effects {
            let Effect::Send {
                to,
                message: OpenMessage::AppendEntries(m),
            } = effect
            else {
                continue;
            };
            let bytes: usize = m.entries.iter().map(|entry| entry.size_bytes()).sum();
            let last = m.entries.last().map_or(0, |entry| entry.size_bytes());
            ensure!(
                m.entries.len() <= limits.max_append_entries
                    && (bytes - last < limits.max_append_bytes || bytes == last),
                "bounded-work",
                "node {id} sends {} entries of {bytes} bytes in one message to {to}",
                m.entries.len()
            );
        }
        Ok(())
    }

    fn observe_election(&mut self, n: usize, info: &StepInfo) -> Check {
        let node = &self.nodes[n];
        let id = node.id;
        let process = node.process.as_ref().unwrap();
        let role = process.raft.role();
        let term = process.raft.term();
        let before = info.before;
        if role == before.role && term == before.term {
            return Ok(());
        }

        match role {
            Role::Leader => {
                self.history.record_election(id, term, &process.shadow)?;
                let alone = process.shadow.configuration().members().len() == 1;
                let rivals = self.leaders().len() > 1;
                self.count(Event::Elected);
                self.count_event_if(alone, Event::SingleVoterElected);
                self.count_event_if(rivals, Event::TwoLeaders);
                let process = self.nodes[n].process.as_mut().unwrap();
                process.leader_since_tick = process.ticks;
            }
            Role::Candidate if self.history.record_candidate(id, term) => {
                self.count(Event::VoteSplit)
            }
            _ => {}
        }
        Ok(())
    }

    fn observe_write(&mut self, n: usize, info: &StepInfo, persist: &Persist) -> Check {
        let node = &mut self.nodes[n];
        let id = node.id;
        let process = node.process.as_mut().unwrap();
        let in_order = persist.write.0 == process.last_write.0 + 1;
        ensure!(
            in_order,
            "writes-in-order",
            "node {id} writes #{} after #{}",
            persist.write,
            process.last_write
        );
        process.last_write = persist.write;
        process
            .unconfirmed_writes
            .push_back((persist.write, process.ticks));

        let term = process.raft.term();
        let commit = process.raft.commit();
        let leads = self.history.is_leader_of(id, term)
            && (process.raft.role() == Role::Leader || info.before.role == Role::Leader);

        if let Some(write) = &persist.snapshot {
            ensure!(
                !(leads && write.replaces_log),
                "leader-append-only",
                "leader {id} replaces its log"
            );
            self.history.check_snapshot(id, &write.snapshot)?;
            if write.log_start.index > process.shadow.last_compacted().index && !write.replaces_log
            {
                self.counts.add(Event::LogCompacted);
            }
            process.shadow.apply_snapshot_write(write);
            if write.replaces_log {
                process.pending_install = Some(persist.write);
            }
        }

        if let Some(from) = persist.truncate_from {
            ensure!(
                !leads,
                "leader-append-only",
                "leader {id} truncates its log from {from}"
            );
            // A node may truncate a committed entry if its own term is older than the term in which the entry was
            // committed, and its copy did not count towards the quorum.
            let lost = process
                .shadow
                .id_at(from)
                .filter(|id| self.history.is_committed_by(*id, term));
            ensure!(
                lost.is_none() && from > commit.min(info.before.commit),
                "committed-never-changes",
                "node {id} truncates its log from {from}, where {lost:?} is committed"
            );
            self.counts.add(Event::SuffixTruncated);
            if process.shadow.truncate(from) {
                self.count(Event::ConfigurationRolledBack);
            }
        }

        let process = self.nodes[n].process.as_mut().unwrap();
        for entry in persist.append.iter() {
            let before = process.shadow.last();
            let gap = before.index.next() != entry.id.index;
            ensure!(
                !gap,
                "log-without-gaps",
                "node {id} appends {} after {before}",
                entry.id
            );
            self.history.on_append(id, before, entry)?;
            process.shadow.push(entry);
            if leads {
                self.history.record_leader_append(term, entry)?;
                if entry.kind == EntryKind::Configuration {
                    process.leader_since_tick = process.ticks;
                }
            }
        }
        if leads && !persist.append.is_empty() {
            self.count_membership_events(n, info, persist);
        }
        Ok(())
    }

    /// Updates the event counts for the configuration entries that a leader appends, such as entering a joint
    /// configuration.
    fn count_membership_events(&mut self, n: usize, info: &StepInfo, persist: &Persist) {
        for entry in persist.append.iter() {
            if entry.kind != EntryKind::Configuration {
                continue;
            }
            let process = self.nodes[n].process.as_ref().unwrap();
            let joint = process.raft.configuration().is_joint();
            match (joint, info.kind) {
                (true, InputKind::MembershipChange) => self.count(Event::JointEntered),
                (true, _) => {
                    self.count(Event::JointEntered);
                    self.count(Event::LearnerPromoted);
                }
                (false, InputKind::MembershipChange) => {}
                (false, _)
                    if info
                        .voters_before
                        .is_some_and(|q| q.outgoing != NodeSet::default()) =>
                {
                    self.count(Event::JointLeftAutomatically);
                }
                (false, _) => self.count(Event::LearnerPromoted),
            }
        }
    }

    /// Checks a commit index that has increased. A leader needs a quorum for it, and any other node may commit only
    /// entries that a leader has already committed.
    fn observe_commit(&mut self, n: usize, info: &StepInfo) -> Check {
        let node = &self.nodes[n];
        let id = node.id;
        let process = node.process.as_ref().unwrap();
        let term = process.raft.term();
        let commit = process.raft.commit();
        if commit <= info.before.commit {
            return Ok(());
        }

        if self.history.is_leader_of(id, term) {
            let now = VoterSets::new(process.raft.configuration());
            let configurations = [info.voters_before.unwrap_or(now), now];
            let disks = &self.nodes;
            let holders = |entry| {
                let has = disks.iter().filter(|node| node.disk.contains(entry));
                NodeSet::from_ids(has.map(|node| &node.id))
            };
            let earlier =
                self.history
                    .record_leader_commit(term, commit, &configurations, holders)?;
            self.counts.add_if(earlier, Event::OldTermCommitted);
            return Ok(());
        }

        let committed = self.history.get(commit).map(|committed| committed.id);
        let own = process.shadow.id_at(commit);
        ensure!(
            committed.is_some() && (own.is_none() || own == committed),
            "committed-never-changes",
            "node {id} considers {own:?} committed, but the committed entry is {committed:?}",
        );
        Ok(())
    }

    fn check_delivered_entries(&self, n: usize, after: LogIndex, commit: &Commit) -> Check {
        let node = &self.nodes[n];
        let id = node.id;
        let through = commit.through;
        ensure!(
            through > after,
            "handed-out",
            "node {id} delivers {through} after {after}"
        );

        let in_memory = commit.entries.len() as u64;
        ensure!(
            in_memory <= through.0 - after.0,
            "handed-out",
            "node {id} delivers entries again"
        );
        for (entry, index) in commit.entries.iter().zip(through.0 - in_memory + 1..) {
            let same = |c: &crate::history::CommittedEntry| {
                c.id == entry.id && c.entry_hash == entry_hash(entry)
            };
            ensure!(
                entry.id.index.0 == index && self.history.get(LogIndex(index)).is_some_and(same),
                "handed-out",
                "node {id} delivers {}, but {:?} is committed there",
                entry.id,
                self.history.get(LogIndex(index)).map(|c| c.id)
            );
        }

        // By log matching, checking both ends of the range covers the entries between them.
        for index in [LogIndex(after.0 + 1), through] {
            let committed = self.history.get(index).map(|c| c.id);
            ensure!(
                committed.is_some_and(|entry| node.disk.contains(entry)),
                "handed-out",
                "node {id} delivers {index} ({committed:?}), but its disk has term {:?} there",
                node.disk.term_at(index)
            );
        }
        Ok(())
    }

    fn check_restored(&self, n: usize, after: LogIndex, meta: &SnapshotMeta) -> Check {
        let node = &self.nodes[n];
        let durable = node.disk.snapshot.as_ref();
        let on_disk = durable.is_some_and(|durable| durable.last.index >= meta.last.index);
        ensure!(
            on_disk && meta.last.index > after,
            "handed-out",
            "node {} restores {} after {after}, and {:?} is on its disk",
            node.id,
            meta.last,
            durable.map(|durable| durable.last)
        );
        self.history.check_snapshot(node.id, meta)
    }
}
