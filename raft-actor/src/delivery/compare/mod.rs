//! The applier's part in comparisons: it exchanges [digests](crate::delivery::compare::digests), and prepares the replacement of
//! a disputed state.

pub(crate) mod digests;
pub(crate) mod pinning;
pub(crate) mod set_aside;

use std::rc::Rc;
use std::time::{Duration, Instant};

use raft_core::LogIndex;
use raft_net::Frame;

use crate::NodeFailure;
use crate::delivery::applier::{Applier, ApplierPorts};
use crate::delivery::compare::set_aside::SavedState;
use crate::ledger::ApplyProgress;
use crate::machine::disk::damage::Damage;
use crate::shared::integrity::{Integrity, Notes};
use crate::shared::message::FromDelivery;
use crate::shared::message::{SetAside, SetAsideError};

/// The minimum interval at which the leader sends its digest (a hash of all applied entries) to its peers.
const MIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node that applies nothing repeats its digest.
const IDLE_DIGEST_INTERVAL: Duration = Duration::from_millis(500);

impl<P: ApplierPorts> Applier<P> {
    pub(super) fn set_notes(&mut self, notes: Notes) {
        let before = self.replica.borrow().integrity.clone();
        self.replica.borrow_mut().integrity.adopt(notes);
        let after = self.replica.borrow().integrity.clone();
        self.digests.set_tied(after.difference().is_some());

        let outvoted_at = |it: &Integrity| it.outvoted().map(|outvoted| outvoted.index);
        let has_outvoting_changed = outvoted_at(&before) != outvoted_at(&after)
            || before.is_rebuilding() != after.is_rebuilding();
        if has_outvoting_changed {
            self.digests.forget_reports();
        }

        let has_doubt = before.has_noted_doubt() || after.has_noted_doubt();
        if has_outvoting_changed || has_doubt || before.is_in_minority() != after.is_in_minority() {
            self.publish_integrity();
            self.resume_later();
        }
    }

    fn publish_integrity(&mut self) {
        let current = self.replica.borrow().progress();
        self.publish_if_changed(ApplyProgress {
            may_be_wrong: current.may_be_wrong,
            has_new_doubt: current.has_new_doubt,
            is_halted: current.is_halted,
            ..self.published_progress
        });
    }

    /// Stops applying until a snapshot replaces the state. The node keeps running, because only a running node can be
    /// rebuilt.
    pub(super) fn halt(&mut self) {
        self.replica.borrow_mut().integrity.set_halted(true);
        self.publish_integrity();
    }

    /// Announces this node's digest if it leads, and compares it with the peers' digests.
    pub(super) fn exchange_digests(&mut self, now: Instant) {
        if self.is_leader
            && now.saturating_duration_since(self.digest_announced_at) >= MIN_ANNOUNCE_INTERVAL
            && let Some((index, digest)) = self.digests.next_announcement()
        {
            self.digest_announced_at = now;
            self.send_digest(index, digest, true);
        }

        self.repeat_digest_if_idle(now);
        self.compare_digests(now);
    }

    /// Repeats this node's digest while the cluster is idle. The leader then announces no digests, but all nodes are at
    /// the same entry. The repeated digests let a node notice that it has diverged before a restart.
    fn repeat_digest_if_idle(&mut self, now: Instant) {
        let index = self.applied_index();
        let (before, since) = self.idle_since;
        if index != before {
            self.idle_since = (index, now);
        } else if now >= since + IDLE_DIGEST_INTERVAL && self.replica.borrow().has_machine() {
            let digest = self.replica.borrow().ledger.digest();
            self.idle_since = (index, now);
            self.digests.record_own_digest(index, digest);
            self.send_digest(index, digest, false);
        }
    }

    fn compares_responses(&self) -> bool {
        let replica = self.replica.borrow();
        replica.compares_responses && replica.integrity.compares_responses()
    }

    pub(super) fn compare_digests(&mut self, now: Instant) {
        if !self.compares_responses() {
            return;
        }

        for (index, digest) in self.digests.take_due_digests() {
            self.send_digest(index, digest, false);
        }

        if self.replica.borrow().integrity.outvoted().is_some() {
            if let Some(index) = self.digests.last_confirmed(&self.voters) {
                self.ports.send_to_node(FromDelivery::ResponsesAgree(index));
            }
            return;
        }

        let is_copy = self.replica.borrow().integrity.copied_at().is_some();
        match self.digests.check_divergence(&self.voters, is_copy, now) {
            Ok(None) => {}
            Ok(Some((agreed, index))) => self.ports.send_to_node(FromDelivery::ResponsesTied {
                agreed,
                index,
                is_disputed: self.digests.is_disputed_at(index, &self.voters),
            }),
            Err(failure) => {
                if let NodeFailure::Diverged { index, .. } = failure {
                    // An older release can resolve the difference, and would leave the wrong outcomes behind.
                    self.ports.save_outcomes(Vec::new().into());
                    self.rewind_cursors_before_unconfirmed_refusals();
                    self.ports.send_to_node(FromDelivery::Diverged(index));
                }
                self.fail(failure);
            }
        }
    }

    /// The majority may have applied a command that this node has refused since the last agreement. A corrected program
    /// applies it too, and the subscribers must then receive it.
    fn rewind_cursors_before_unconfirmed_refusals(&mut self) {
        let agreed = self.digests.last_agreed_index();
        let (_, refusals) = self.replica.borrow().ledger.refusals_after(agreed);
        if let Some((first, _)) = refusals.first() {
            self.ports.rewind_cursors(first.prev().max(agreed));
        }
    }

    fn send_digest(&mut self, index: LogIndex, digest: u128, announced: bool) {
        if !self.compares_responses() {
            return;
        }
        if !self.replica.borrow().integrity.votes_with_responses() {
            let message = FromDelivery::DigestWithoutVote(index, digest, announced);
            self.ports.send_to_node(message);
            return;
        }

        let frame = Frame::Digest {
            index,
            digest,
            announced,
        };
        for link in self.peer_links.values() {
            // A send error is ignored, because the next digest replaces a lost one.
            let _ = self.ports.send(link, frame.clone());
        }
    }

    /// Checks that the state machine can restore a snapshot, and saves the state that the snapshot will replace. To save
    /// the files of a damaged database, this halts the replica and closes the database. Returns the first entry whose outcome
    /// the snapshot knows.
    ///
    /// # Errors
    /// The snapshot must then not replace the state. After [`SetAsideError::Outdated`], a later attempt can succeed.
    pub(super) fn set_state_aside(
        &mut self,
        request: &SetAside,
    ) -> Result<LogIndex, SetAsideError> {
        // Only a snapshot that is newer than the state is restored.
        let applied = self.applied_index();
        if request.snapshot.index <= applied {
            return Err(SetAsideError::Outdated(applied));
        }

        // The operator needs the state that has differed. If the replica is still applying entries to reach that state,
        // it would save an earlier one, and could then pass the snapshot.
        if applied < self.commit_index && self.replica.borrow().integrity.is_before_rebuild(applied)
        {
            return Err(SetAsideError::Outdated(applied));
        }

        if self.is_on_disk {
            self.set_database_aside(request)
        } else {
            self.set_memory_aside(request)
        }
    }

    /// Implements [`set_state_aside`](Self::set_state_aside) for a state in memory. The check overwrites such a state,
    /// so the state is saved first, and put back afterwards.
    fn set_memory_aside(&mut self, request: &SetAside) -> Result<LogIndex, SetAsideError> {
        let applied = self.applied_index();
        let replica = Rc::clone(&self.replica);
        let replica = &mut *replica.borrow_mut();

        let mut state = Vec::new();
        replica.write_state(&mut state)?;
        self.save(
            request,
            SavedState::Snapshot(&mut |to| to.write_all(&state)),
        )?;

        let checked = replica.check_restore(self.snapshots.as_ref(), request.snapshot);
        if let Err(why) = replica.put_back(&state) {
            // The state machine now has neither state, so the node cannot continue.
            self.fail(NodeFailure::StateMachine {
                index: applied,
                message: format!("it cannot restore its own snapshot: {why}"),
            });
            return Err(SetAsideError::Restore(why));
        }
        checked.map_err(SetAsideError::Restore)
    }

    /// Implements [`set_state_aside`](Self::set_state_aside) for a database. It is saved as a snapshot if it can write
    /// one, and otherwise as a copy of its files.
    fn set_database_aside(&mut self, request: &SetAside) -> Result<LogIndex, SetAsideError> {
        let replica = Rc::clone(&self.replica);
        let first_tracked = replica
            .borrow_mut()
            .check_restore(self.snapshots.as_ref(), request.snapshot)
            .map_err(SetAsideError::RestoreDatabase)?;

        if !request.is_damaged && !replica.borrow().integrity.is_halted() {
            let write = &mut |to: &mut dyn std::io::Write| replica.borrow_mut().write_state(to);
            match self.save(request, SavedState::Snapshot(write)) {
                // A node forgets damage when it restarts, so the database can be damaged even without `is_damaged`.
                Err(SetAsideError::Write(error)) if Damage::of(&error).is_some() => {}
                saved => return saved.map(|()| first_tracked),
            }
        }

        // The files are consistent only while the database is closed.
        self.halt();
        replica.borrow_mut().close();
        self.save(request, SavedState::Files)?;
        Ok(first_tracked)
    }

    /// Saves the state, unless an earlier attempt has saved the same state.
    fn save(&mut self, request: &SetAside, state: SavedState<'_>) -> Result<(), SetAsideError> {
        let index = self.published_progress.index;
        if self.set_aside_at != Some(index) {
            self.ports.set_aside(request, index, state)?;
            self.set_aside_at = Some(index);
        }
        Ok(())
    }
}
