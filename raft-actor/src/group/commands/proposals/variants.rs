//! Checks the [variant](crate::machine::variants) of each command, just before it is forwarded and before it is appended.
//!
//! Invariants:
//! - A command that this program or a known member lacks still goes through the log, but as an invalid one. So a retry
//!   with the same id gets the outcome of the first attempt.
//! - A member counts with its last handshake, also while it is down. A member that was never seen does not count.
//!   That is safe, because a member that lacks the variant of a marked command waits.
//! - A member that does not serve is ignored only if the command gets its mark, and a majority can apply it.
//! - Before the switch to this program's version, no command is marked. The program may refuse it until then, and after
//!   a rollback, all nodes would wait at a command that had no effect.
//! - After that switch, every command is marked. So a leader appends nothing while its log may have an unapplied switch.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_core::quorum::majority;

use crate::group::GroupView;
use crate::ledger::Request;
use crate::machine::disk::prefix;
use crate::machine::variants::{Name, Variants, invalid};
use crate::shared::proposal::{Proposal, VariantCheck};

impl<L> GroupView<L> {
    /// Returns a member whose program lacks the variant `name`, and that therefore prevents such commands.
    fn member_without(&self, name: &str) -> Option<NodeId> {
        let members = self.raft()?.configuration();

        // A disconnected peer may come back with an older program.
        let has_variant = |id: &&NodeId| {
            **id == self.id
                || self.peers.get(id).is_some_and(|peer| {
                    peer.connected
                        && peer.abilities.has_variants()
                        && !peer.abilities.lacks_variant(name)
                })
        };
        let has_majority = |voters: &BTreeSet<NodeId>| {
            voters.is_empty() || voters.iter().filter(has_variant).count() >= majority(voters.len())
        };

        for (&id, peer) in &self.peers {
            if !peer.abilities.lacks_variant(name) || !members.contains(id) {
                continue;
            }

            let may_serve = peer.connected && (peer.report().is_none() || self.can_serve(id));
            if may_serve
                || self.is_switch_pending()
                || !has_majority(&members.voters)
                || !has_majority(&members.voters_outgoing)
            {
                return Some(id);
            }
        }
        None
    }

    /// Returns the variants of this program's command that the program of peer `id` lacks.
    pub(crate) fn missing_variants(&self, id: NodeId) -> Vec<String> {
        let Some(peer) = self.peers.get(&id) else {
            return Vec::new();
        };

        self.variants
            .iter()
            .flat_map(|variants| variants.names)
            .filter(|name| peer.abilities.lacks_variant(name))
            .map(ToString::to_string)
            .collect()
    }

    /// Whether this program supports a newer version of the state machine than the applied entries have.
    pub(crate) fn is_switch_pending(&self) -> bool {
        let progress = &self.serving.progress;
        progress.supported.machine > progress.versions.machine
    }

    /// Marks the commands, or makes them invalid. A follower leaves a command to the leader if the mark would exceed
    /// `max_bytes`, or if a switch seems pending. So a leader also checks what it has checked as a follower.
    pub(super) fn check_variants<'p>(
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

        let name = match Name::of(command) {
            Some(name) if command.len() <= max_bytes => name,
            _ => {
                // A later program might take a number for one of its variants.
                if Name::is_number(command) && !(variants.decodes)(prefix::strip(command)) {
                    *command = invalid(command, max_bytes);
                }
                return VariantCheck::Done;
            }
        };

        let Some(known) = variants.find(name.text()) else {
            if !(variants.decodes)(prefix::strip(command)) {
                *command = invalid(command, max_bytes);
            }
            return VariantCheck::Done;
        };

        if let Some(member) = self.member_without(known) {
            *command = invalid(command, max_bytes);
            return VariantCheck::LackedBy(member);
        }

        if !name.is_marked() && !self.is_switch_pending() {
            let marked = name.marked_command();
            if marked.len() <= max_bytes {
                *command = marked;
            }
        }
        VariantCheck::Done
    }
}

#[cfg(test)]
mod tests {
    use raft_core::Input;
    use raft_core::membership::{Change, MemberChange};

    use super::*;
    use crate::group::view::messages::status_report::StatusReport;
    use crate::group::view::peer::Peer;
    use crate::group::view::tests::{View, cluster_views};
    use crate::shared::proposal::{Budget, ReplyTo, Waiter};

    fn peer(view: &mut View, id: NodeId) -> &mut Peer<()> {
        view.peers.get_mut(&id).unwrap()
    }

    /// Returns whether a leader refuses a variant that the first peer lacks. Until `change`, that peer is disconnected,
    /// and the second peer is connected and has the variant.
    fn refuses(change: impl FnOnce(&mut View, NodeId, NodeId)) -> bool {
        let [mut view, old, new] = cluster_views();
        for (id, name) in [(old.id, "Old"), (new.id, "New")] {
            let peer = peer(&mut view, id);
            peer.abilities.set_variants(&[name]);
            peer.abilities.features = raft_net::Abilities::REQUIRED;
            peer.connected = id == new.id;
        }

        change(&mut view, old.id, new.id);
        view.member_without("New").is_some()
    }

    #[test]
    fn an_old_member_counts_unless_it_is_known_not_to_serve() {
        assert!(!refuses(|_, _, _| {}));
        for (serves, expected) in [(None, true), (Some(true), true), (Some(false), false)] {
            let is_refused = refuses(|view, old, _| {
                peer(view, old).connected = true;
                if let Some(serves) = serves {
                    view.record_report(
                        old,
                        StatusReport {
                            serves,
                            ..StatusReport::default()
                        },
                    );
                }
            });
            assert_eq!(is_refused, expected, "{serves:?}");
        }
    }

    #[test]
    fn a_command_that_was_checked_before_the_switch_is_marked_after_it() {
        let [mut view, ..] = cluster_views();
        view.variants = Some(Variants {
            names: &["New"],
            decodes: |_| true,
        });
        view.serving.progress.supported.machine = 1;

        let now = view.now.instant;
        let permit = Budget::new(1, 1).try_reserve(1).unwrap();
        let waiter = Waiter::new(ReplyTo::OwnSession(Box::new(drop)), now, now, permit);
        let command = b"\xa3New"[..].into();
        let mut proposal = Proposal::new(Request::Plain { command }, waiter);

        let marks = [0, 1].map(|version| {
            view.serving.progress.versions.machine = version;
            view.check_variants([&mut proposal].into_iter(), 100);
            matches!(&proposal.request, Request::Plain { command } if Name::of(command).unwrap().is_marked())
        });
        assert_eq!(marks, [false, true]);
    }

    #[test]
    fn an_absent_member_counts_before_a_switch() {
        let raise = |view: &mut View, _, _| view.serving.progress.supported.machine = 1;
        assert!(refuses(raise));
    }

    #[test]
    fn an_absent_member_counts_unless_both_majorities_have_the_variant() {
        assert!(refuses(|view, _, new| peer(view, new).connected = false));
        assert!(refuses(
            |view, _, new| peer(view, new).abilities = Default::default()
        ));

        let remove = |view: &mut View, ids: &[NodeId]| {
            let steps = ids.iter().map(|id| MemberChange::Remove(*id)).collect();
            view.step(Input::ChangeMembership(Change::EnterJoint {
                steps,
                auto_leave: false,
            }));
            assert_eq!(
                view.raft().unwrap().configuration().voters_outgoing.len(),
                3
            );
        };
        assert!(refuses(|view, _, new| remove(view, &[new])));
        assert!(!refuses(|view, old, new| remove(view, &[old, new])));
        assert!(refuses(|view, old, new| {
            remove(view, &[old, new]);
            peer(view, new).connected = false;
        }));
    }
}
