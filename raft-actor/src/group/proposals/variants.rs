//! Checks the [variant](crate::machine::variants) of each command, just before it is forwarded and before it is appended.
//!
//! Invariants:
//! - A command that this program or a known member lacks still goes through the log, but as an invalid one. So a retry
//!   with the same id gets the outcome of the first attempt.
//! - A member counts with its last handshake, also while it is down. A member that was never seen does not count.
//! - Before the switch to this program's version, no command is marked. The program may refuse it until then, and after
//!   a rollback, all nodes would wait at a command that had no effect.
//! - After that switch, every command is marked. So a leader appends nothing while its log may have an unapplied switch.

use raft_core::NodeId;

use crate::group::view::GroupView;
use crate::ledger::Request;
use crate::machine::disk::prefix;
use crate::machine::variants::{Name, Variants, invalid};
use crate::shared::proposal::{Proposal, VariantCheck};

impl<L> GroupView<L> {
    /// Returns a member whose program lacks the variant `name`.
    fn member_without(&self, name: &str) -> Option<NodeId> {
        let members = self.raft()?.configuration();
        let mut peers = self.peers.iter();
        let found =
            peers.find(|(id, peer)| peer.abilities.lacks_variant(name) && members.contains(**id));
        found.map(|(id, _)| *id)
    }

    /// Whether the program of peer `id` lacks a variant of this program's command.
    pub(crate) fn lacks_variants(&self, id: NodeId) -> bool {
        let names = self.variants.map_or(&[][..], |it| it.names);
        (self.peers.get(&id))
            .is_some_and(|peer| names.iter().any(|name| peer.abilities.lacks_variant(name)))
    }

    /// Whether this program supports a newer version of the state machine than the applied entries have.
    pub(crate) fn is_switch_pending(&self) -> bool {
        let progress = &self.serving.progress;
        progress.supported.machine > progress.versions.machine
    }

    /// Marks the commands, or makes them invalid. A follower leaves a command to the leader if the mark would exceed
    /// `max_bytes`, or if a switch seems pending. So a leader also checks what it has checked as a follower.
    pub(crate) fn check_variants<'p>(
        &self,
        proposals: impl Iterator<Item = &'p mut Proposal>,
        max_bytes: usize,
    ) {
        let Some(variants) = &self.variants else {
            return;
        };
        for proposal in proposals {
            if !matches!(proposal.variant_check, VariantCheck::LackedBy(_)) {
                proposal.variant_check =
                    self.check_variant(variants, &mut proposal.request, max_bytes);
            }
        }
    }

    fn check_variant(
        &self,
        variants: &Variants,
        request: &mut Request,
        max_bytes: usize,
    ) -> VariantCheck {
        let (Request::Plain { command } | Request::InSession { command, .. }) = request else {
            return VariantCheck::Done;
        };
        let Some(name) = Name::of(command).filter(|_| command.len() <= max_bytes) else {
            // A later program might take a number for one of its variants.
            if Name::is_number(command) && !(variants.decodes)(prefix::strip(command)) {
                *command = invalid(command, max_bytes);
            }
            return VariantCheck::Done;
        };
        match variants
            .find(name.text())
            .map(|known| self.member_without(known))
        {
            Some(Some(member)) => {
                *command = invalid(command, max_bytes);
                return VariantCheck::LackedBy(member);
            }
            Some(None) if !name.is_marked() && !self.is_switch_pending() => {
                let marked = name.marked_command();
                if marked.len() <= max_bytes {
                    *command = marked;
                }
            }
            None if !(variants.decodes)(prefix::strip(command)) => {
                *command = invalid(command, max_bytes)
            }
            _ => {}
        }
        VariantCheck::Done
    }
}
