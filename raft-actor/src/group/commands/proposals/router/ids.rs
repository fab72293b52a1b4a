//! Gives commands ids from the node's [own session](OwnSession), so that they can be resent without being applied twice.
//!
//! Invariant: if a proposal has to wait here, all later proposals wait too, so none of them overtakes it.

use super::*;

impl ProposalRouter {
    /// Prepares the new proposals in `gathered`, and those that have waited here, for the log. Afterwards, `gathered` has
    /// the proposals that are ready, oldest first. The others wait for a later call, or fail if their ids are invalid.
    ///
    /// `library` is the library version of new entries, if it is known.
    pub(crate) fn assign_ids(
        &mut self,
        gathered: &mut Vec<Proposal>,
        library: Option<u32>,
        now: Instant,
    ) {
        if let Some(first) = self.awaiting_id.front() {
            // The new proposals must not overtake one that still waits for the session, so sorting would be wasted.
            if first.needs_id && self.own_session.is_opening() {
                self.hold_back(gathered, 0);
                return;
            }

            // The queue can be out of order, for example after a session has expired.
            move_to_front(&mut self.awaiting_id, gathered);
            gathered.sort_unstable_by_key(|proposal| proposal.position);
        }

        self.choose_encodings_or_hold_back(gathered, library);

        let wanted = gathered.iter().filter(|proposal| proposal.needs_id).count();
        let may_have_ids_from_callers = wanted < gathered.len();
        if may_have_ids_from_callers {
            self.protect_own_session(gathered, now);
        }

        let ready = self.take_ids(gathered, wanted, now);
        self.hold_back(gathered, ready);
    }

    /// Chooses the encoding of the commands that have two. While the library version is unknown, the first such command
    /// waits, because the nodes could decode the wrong encoding to another value.
    fn choose_encodings_or_hold_back(
        &mut self,
        gathered: &mut Vec<Proposal>,
        library: Option<u32>,
    ) {
        let Some(first) = gathered.iter().position(|p| p.nested_encoding.is_some()) else {
            return;
        };
        let Some(library) = library else {
            self.hold_back(gathered, first);
            return;
        };

        for proposal in gathered {
            proposal.choose_encoding(library);
        }
    }

    /// Protects the node's own session from callers. Errors reveal proposal ids of that session, so that callers can
    /// retry with them. This method rejects sequence numbers that the node has not issued, and keeps callers from
    /// declaring other sequence numbers done.
    fn protect_own_session(&self, gathered: &mut Vec<Proposal>, now: Instant) {
        let is_unissued = |proposal: &mut Proposal| {
            let (Request::InSession {
                id, lowest_pending, ..
            }
            | Request::Cancel { id, lowest_pending }) = &mut proposal.request
            else {
                return false;
            };
            let Some(next) = self.own_session.next_sequence(id.session) else {
                return false;
            };

            *lowest_pending = 0;
            id.sequence >= next
        };

        for proposal in gathered.extract_if(.., is_unissued) {
            let error = proposal
                .id()
                .map_or(ProposeError::Malformed, ProposeError::BeyondWindow);
            proposal.answer(Err(error), now);
        }
    }

    /// Gives ids to the `wanted` proposals that need them. Returns how many proposals at the front are ready, which is
    /// not all of them if no session is open or the session has too few ids left.
    fn take_ids(&mut self, proposals: &mut [Proposal], wanted: usize, now: Instant) -> usize {
        // If the cluster has no room for a session, the proposals get no ids and are sent only once.
        let uses_session = wanted > 0 && self.own_session.cluster_has_room(now);
        let mut ids = if uses_session {
            self.own_session.next_ids(now, wanted)
        } else {
            None
        };

        for (ready, proposal) in proposals.iter_mut().enumerate() {
            match &mut proposal.request {
                Request::Plain { command } if proposal.needs_id && uses_session => {
                    let Some(assigned) = ids.as_mut().and_then(Iterator::next) else {
                        return ready;
                    };
                    proposal.request = Request::InSession {
                        id: assigned.id,
                        lowest_pending: 0,
                        command: std::mem::take(command),
                    };
                    proposal.ticket = Some(assigned.tracker);
                    self.last_id_session = Some(assigned.id.session);
                }
                // This command can be applied even if the node's session has expired. So `on_commit` must not repeat an
                // earlier command with a new id.
                Request::Plain { .. } | Request::InSession { .. } => {
                    self.last_other_position = self.last_other_position.max(proposal.position);
                }
                Request::OpenSession { .. } | Request::Close { .. } | Request::Cancel { .. } => {}
            }
            proposal.needs_id = false;
        }
        proposals.len()
    }

    /// Lets the proposals from the offset `first` on wait for a later call of [`assign_ids`](Self::assign_ids).
    fn hold_back(&mut self, gathered: &mut Vec<Proposal>, first: usize) {
        for proposal in gathered.drain(first..) {
            self.wait_for_id(proposal);
        }
    }

    /// Keeps a proposal for a later call of [`assign_ids`](Self::assign_ids).
    pub(super) fn wait_for_id(&mut self, proposal: Proposal) {
        self.track_deadline(proposal.waiter.deadline);
        self.awaiting_id.push_back(proposal);
    }
}
