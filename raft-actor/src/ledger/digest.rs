//! The digest: a hash chain over everything that was applied. It reveals a replica that differs from the others.
//!
//! `digest' = (digest + H(data) + index·A + term·B + (256·kind + outcome)·C + H(answer)·D)·E` modulo 2^128. `H` is the
//! 128-bit XXH3, the hash of an empty response counts as 0, and `A` to `E` are [odd](DIGEST_FACTORS).
//!
//! - Multiplication by an odd factor is reversible. So a single difference always changes the digest, unless `H`
//!   collides, and two different digests stay different as long as the following entries are the same.
//! - Every entry changes the digest, even an entry without a command, so nodes can compare digests at any index.
//! - The digest covers all data of each entry, so it also reveals logs that differ.
//! - The text of an error from the state machine is hashed like a response, so it must be the same on every node.
//! - The digest detects bugs and corruption. It does not protect against an attacker, who could compute differences
//!   that cancel each other out.

use raft_core::Entry;
use twox_hash::XxHash3_128;

/// The number that represents an entry's outcome in the hash chain. The meaning of a number must never change.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum OutcomeTag {
    /// The entry has no command: it is a no-op, the cluster's first entry, or a membership change.
    NoCommand = 0,
    /// The command was applied.
    Applied = 1,
    /// The state machine refused the command.
    Refused = 2,
    /// The command is a duplicate of one that was applied before.
    Duplicate = 3,
    SessionOpened = 4,
    SessionClosed = 5,
    Cancelled = 6,
    SessionExpired = 7,
    SequenceTooHigh = 8,
    AlreadyAcknowledged = 9,
    TooManySessions = 10,
    Malformed = 11,
    VersionSwitched = 12,
}

pub(super) fn hash(bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot(bytes)
}

/// The factors `A` to `E` of the digest formula: the first 128 fractional bits of the square roots of 2, 3, 5, 7 and
/// 11, with the lowest bit set.
const DIGEST_FACTORS: [u128; 5] = [
    0x6a09_e667_f3bc_c908_b2fb_1366_ea95_7d3f,
    0xbb67_ae85_84ca_a73b_2574_2d70_78b8_3b89,
    0x3c6e_f372_fe94_f82b_e739_80c0_b9db_9069,
    0xa54f_f53a_5f1d_36f1_cea7_e61f_c37a_20d5,
    0x510e_527f_ade6_82d1_de49_e330_e42b_4cbb,
];

/// Computes the digest after `entry` from the previous digest, the entry's outcome and the response `answer`.
pub(super) fn next_digest(
    before: u128,
    entry: &HashedEntry,
    outcome_tag: OutcomeTag,
    answer: &[u8],
) -> u128 {
    let [a, b, c, d, e] = DIGEST_FACTORS;
    let times = |number: u64, factor: u128| u128::from(number).wrapping_mul(factor);
    let outcome = u64::from(entry.kind as u8) << 8 | u64::from(outcome_tag as u8);

    let mut sum = before
        .wrapping_add(entry.data_hash)
        .wrapping_add(times(entry.id.index.0, a))
        .wrapping_add(times(entry.id.term.0, b))
        .wrapping_add(times(outcome, c));
    if !answer.is_empty() {
        sum = sum.wrapping_add(hash(answer).wrapping_mul(d));
    }
    sum.wrapping_mul(e)
}

/// The parts of an entry that go into the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HashedEntry {
    pub(super) id: raft_core::LogId,
    kind: raft_core::EntryKind,
    /// The hash of the entry's data.
    data_hash: u128,
}

impl HashedEntry {
    pub(super) fn from_entry(entry: &Entry) -> Self {
        Self {
            id: entry.id,
            kind: entry.kind,
            data_hash: hash(&entry.data),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::{EntryKind, LogId, LogIndex, Term};

    #[test]
    fn the_digest_factors_are_the_documented_square_roots() {
        // This check has only the precision of an `f64`. The next test checks all bits.
        for (root, factor) in [2_u8, 3, 5, 7, 11].into_iter().zip(DIGEST_FACTORS) {
            let whole = f64::from(root).sqrt();
            let fraction = factor as f64 / 2_f64.powi(128);
            assert!((whole.fract() - fraction).abs() < 1e-15, "{root}");
            assert_eq!(factor % 2, 1, "{root}");
        }
    }

    /// The expected values were computed independently, from the formula and another implementation of XXH3.
    #[test]
    fn the_digest_matches_the_documented_formula() {
        let head = |term, index, data| HashedEntry {
            id: LogId::new(Term(term), LogIndex(index)),
            kind: EntryKind::Command,
            data_hash: hash(data),
        };

        let first = next_digest(0, &head(3, 7, b"abc"), OutcomeTag::Applied, b"yes");
        assert_eq!(first, 0xcd61_2f04_4354_3deb_eda9_4047_d580_e708);
        let second = next_digest(first, &head(4, 8, b""), OutcomeTag::Refused, b"");
        assert_eq!(second, 0x97ff_2b7c_904b_ab02_d623_9321_0ca2_b777);
    }

    /// Changing any part of an entry, or several parts, changes the digest. Digests that differ still differ after the
    /// same further entries are applied.
    #[test]
    fn every_difference_changes_the_digest_permanently() {
        let mut digests = Vec::new();
        for index in [1, 2, 1 << 40] {
            for term in [1, 2, 1 << 40] {
                for kind in [EntryKind::Command, EntryKind::Noop] {
                    for outcome_tag in [
                        OutcomeTag::Applied,
                        OutcomeTag::Refused,
                        OutcomeTag::Duplicate,
                    ] {
                        for data_hash in [0, 1, 1 << 64, 1 << 127] {
                            for answer in ["", "a", "b"] {
                                let head = HashedEntry {
                                    id: LogId::new(Term(term), LogIndex(index)),
                                    kind,
                                    data_hash,
                                };
                                digests.push(next_digest(7, &head, outcome_tag, answer.as_bytes()));
                            }
                        }
                    }
                }
            }
        }

        let count = digests.len();
        for index in 0..100 {
            let head = HashedEntry {
                id: LogId::new(Term(3), LogIndex(index)),
                kind: EntryKind::Command,
                data_hash: u128::from(index) << 77,
            };
            for digest in &mut digests {
                *digest = next_digest(*digest, &head, OutcomeTag::Applied, b"yes");
            }

            let different: std::collections::BTreeSet<_> = digests.iter().collect();
            assert_eq!(different.len(), count, "behind entry {index}");
        }
    }

    #[test]
    fn the_order_of_entries_changes_the_digest() {
        let head = |index, data_hash| HashedEntry {
            id: LogId::new(Term(1), LogIndex(index)),
            kind: EntryKind::Command,
            data_hash,
        };
        let both = |first, second| {
            let digest = next_digest(0, &head(1, first), OutcomeTag::Applied, &[]);
            next_digest(digest, &head(2, second), OutcomeTag::Applied, &[])
        };

        assert_ne!(both(hash(b"a"), hash(b"b")), both(hash(b"b"), hash(b"a")));
    }
}
