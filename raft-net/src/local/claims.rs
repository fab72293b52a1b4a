//! Whether a restarted peer still has the data that it has acknowledged to this node.
//!
//! A disk can lose the end of its synced data without a trace. The node itself cannot notice that, but the nodes to
//! which it has acknowledged the data can.
//!
//! - A [`Claim`] is about the peer's disk, so it also applies to all later starts of the peer.
//! - Terms never decrease. A peer that has claimed a term restarts in this term or a later one.
//! - In the same term, entries from its leader are never removed. In a later term, another leader can have removed
//!   them, so nothing follows from the claim.
//! - Committed entries are never removed.
//!
//! So every reported loss is real, but not every loss is noticed: entries of an earlier term that were not known to be
//! committed may have been removed or lost.

use raft_core::{LogId, LogIndex, Term};

/// What the disk of a node contained when its process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// The current term.
    pub term: Term,
    /// The last entry of the log.
    pub last: LogId,
}

/// What a message says about the disk of its sender. Claims are ordered by their terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The disk contains this term or a later one.
    pub term: Term,
    /// In this term, the log contains all entries of its leader up to this index. 0 if the message says nothing about
    /// the log.
    pub through: LogIndex,
}

/// Everything that a peer has claimed to this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Claims {
    greatest: Claim,
    /// The index up to which the peer has all entries, and they are committed.
    committed: LogIndex,
}

impl Claims {
    pub(crate) fn add(&mut self, claim: Claim) {
        self.greatest = self.greatest.max(claim);
    }

    /// Records that this node leads `term`, and that all entries up to `commit` are committed. Claims from other terms
    /// can be about other entries.
    pub(crate) fn commit(&mut self, term: Term, commit: LogIndex) {
        if self.greatest.term == term {
            self.committed = self.committed.max(commit.min(self.greatest.through));
        }
    }

    /// Returns the claim that `disk` does not fulfil, if there is one.
    pub(crate) fn missing(&self, disk: DiskState) -> Option<Claim> {
        let Claim { term, through } = self.greatest;
        let all = self.committed.max(through);
        let through = if disk.term < term || disk.term == term && disk.last.index < through {
            all
        } else if disk.last.index < self.committed {
            self.committed
        } else {
            return None;
        };
        Some(Claim { term, through })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(term: u64, last: (u64, u64)) -> DiskState {
        DiskState {
            term: Term(term),
            last: LogId::new(Term(last.0), LogIndex(last.1)),
        }
    }

    fn claim(term: u64, through: u64) -> Claim {
        Claim {
            term: Term(term),
            through: LogIndex(through),
        }
    }

    fn claims(all: &[(u64, u64)]) -> Claims {
        let mut claims = Claims::default();
        for (term, through) in all {
            claims.add(claim(*term, *through));
        }
        claims
    }

    #[test]
    fn fewer_entries_in_the_same_term_are_a_loss() {
        let claims = claims(&[(3, 8), (3, 10), (3, 9)]);
        assert_eq!(claims.missing(disk(3, (3, 9))), Some(claim(3, 10)));
        assert_eq!(claims.missing(disk(3, (2, 9))), Some(claim(3, 10)));
        assert_eq!(claims.missing(disk(3, (3, 10))), None);
        assert_eq!(claims.missing(disk(3, (3, 12))), None);
    }

    #[test]
    fn an_older_term_is_a_loss_whatever_the_log_contains() {
        assert_eq!(
            claims(&[(3, 8)]).missing(disk(2, (2, 20))),
            Some(claim(3, 8))
        );
        // A vote or a rejection claims only the term.
        assert_eq!(
            claims(&[(2, 5), (3, 0)]).missing(disk(2, (2, 5))),
            Some(claim(3, 0))
        );
        assert_eq!(claims(&[(3, 0)]).missing(disk(3, (1, 1))), None);
    }

    #[test]
    fn a_later_leader_can_have_removed_acknowledged_entries() {
        assert_eq!(claims(&[(3, 10)]).missing(disk(4, (2, 7))), None);
        assert_eq!(claims(&[(3, 10), (4, 0)]).missing(disk(4, (2, 7))), None);
    }

    #[test]
    fn missing_committed_entries_are_a_loss_in_any_term() {
        let mut claims = claims(&[(3, 10)]);
        claims.commit(Term(3), LogIndex(8));
        assert_eq!(claims.missing(disk(4, (4, 7))), Some(claim(3, 8)));
        assert_eq!(claims.missing(disk(4, (4, 8))), None);
        // More is committed than the peer has claimed.
        claims.commit(Term(3), LogIndex(12));
        assert_eq!(claims.missing(disk(4, (4, 9))), Some(claim(3, 10)));
        assert_eq!(claims.missing(disk(4, (4, 10))), None);
        // In another term, the log can contain other entries at these indexes.
        let mut claims = self::claims(&[(3, 10)]);
        claims.commit(Term(4), LogIndex(10));
        assert_eq!(claims.missing(disk(4, (4, 7))), None);
        // A later claim does not replace an earlier one.
        claims.commit(Term(3), LogIndex(10));
        claims.add(claim(5, 0));
        assert_eq!(claims.missing(disk(6, (4, 7))), Some(claim(5, 10)));
    }
}
