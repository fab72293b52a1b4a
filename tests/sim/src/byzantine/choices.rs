//! Derives every random choice of the fuzz test from the fuzzer's input bytes.

use raft_core::{LogIndex, NodeId, Term};

/// The fuzzer's input bytes that have not been consumed yet. Every method returns `None` once the bytes run out.
#[derive(Debug)]
pub(super) struct FuzzInput<'a>(&'a [u8]);

impl<'a> FuzzInput<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn next_byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    pub(super) fn below(&mut self, bound: u8) -> Option<u8> {
        self.next_byte().map(|byte| byte % bound)
    }

    pub(super) fn next_bool(&mut self) -> Option<bool> {
        self.next_byte().map(|byte| byte & 1 != 0)
    }

    /// Returns an arbitrary 64-bit number.
    pub(super) fn next_u64(&mut self) -> Option<u64> {
        let mut bytes = [0; 8];
        for byte in &mut bytes {
            *byte = self.next_byte()?;
        }
        Some(u64::from_be_bytes(bytes))
    }

    /// Returns a number that is usually near `base`, and otherwise an edge case such as 0, 2^63 or `u64::MAX`.
    fn number_near(&mut self, base: u64) -> Option<u64> {
        Some(match self.next_byte()? {
            byte @ 0..220 => {
                let up = byte & 1 == 0;
                let distance = u64::from(byte >> 1 & 15);
                if up {
                    base.saturating_add(distance)
                } else {
                    base.saturating_sub(distance)
                }
            }
            byte @ 220..228 => u64::from(byte - 220),
            byte @ 228..236 => (1 << 63) - 4 + u64::from(byte - 228),
            byte @ 236..244 => u64::MAX - u64::from(byte - 236),
            byte @ 244..250 => base.saturating_add(1 << (u64::from(byte - 244) * 10)),
            _ => self.next_u64()?,
        })
    }

    pub(super) fn term_near(&mut self, now: Term) -> Option<Term> {
        // Most messages must have the current term, or the node would hardly ever make progress.
        match self.next_byte()? {
            0..180 => Some(now),
            180..220 => Some(Term(now.0.saturating_add(1))),
            _ => self.number_near(now.0).map(Term),
        }
    }

    pub(super) fn index_near(&mut self, base: LogIndex) -> Option<LogIndex> {
        self.number_near(base.0).map(LogIndex)
    }

    /// Returns a node id, usually that of another member.
    pub(super) fn next_peer_id(&mut self) -> Option<NodeId> {
        Some(NodeId(match self.next_byte()? {
            0..120 => 2,
            120..230 => 3,
            230..240 => 4,
            240..250 => 1,
            _ => self.number_near(0)?,
        }))
    }
}
