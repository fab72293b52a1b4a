//! The encoding of a [`Configuration`] in log entries, snapshots and snapshot transfers.
//!
//! Invariants:
//! - A configuration has exactly one encoding: [`decode`](Configuration::decode) only accepts the bytes that
//!   [`encode`](Configuration::encode) returns.
//! - Format 2 is only used for configurations that format 1 cannot express. So a cluster that stores only node ids, and
//!   has never removed a member, still writes the same bytes as before format 2 existed.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{Configuration, Member};
use crate::{Incarnation, NodeId};

/// The number of encoding format 1, which stores the ids and roles of the members.
const FORMAT_IDS: u8 = 1;
/// The number of encoding format 2, which stores the members' addresses and data folders and the highest removed id, in
/// addition to ids and roles.
const MEMBERS: u8 = 2;

/// Why bytes cannot be decoded as a [`Configuration`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes use the given format, which this version does not support. A newer version wrote them.
    #[error(
        "the configuration has format {0}, but this program supports only formats {FORMAT_IDS} and {MEMBERS}"
    )]
    Format(u8),
    /// The bytes are too short or too long, break an invariant, or differ from what [`encode`](Configuration::encode)
    /// writes for the same configuration.
    #[error("these bytes are not a valid configuration")]
    Damaged,
}

impl Configuration {
    /// Returns the data of a log entry of kind [`EntryKind::Configuration`](crate::EntryKind::Configuration).
    ///
    /// Format 1: the number of the format, [`auto_leave`](Self::auto_leave) as a byte, then five lists of ids (voters,
    /// outgoing voters, learners, next learners, joining nodes) and one list of ids with their priorities. A list is
    /// its length in 2 bytes, then for each item the id in 8 bytes and, in the last list, the priority in 4 bytes. All
    /// numbers are big-endian.
    ///
    /// Format 2 is used only if there is more to store. It continues with [`last_id`](Self::last_id) in 8 bytes and a
    /// list of what is known [`about`](Self::about) members. Each item has the id in 8 bytes, a byte that says whether
    /// the incarnation is known, its 16 bytes if so, the address with its length in 2 bytes, and the TLS name with its
    /// length in 1 byte. With [`MEMBERS_MAX`](super::MEMBERS_MAX) members and the longest addresses and names, this is
    /// less than 150 KiB.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let more = self.last_id != NodeId(0) || !self.about.is_empty();
        let mut bytes = BytesMut::new();
        bytes.put_u8(if more { MEMBERS } else { FORMAT_IDS });
        bytes.put_u8(u8::from(self.auto_leave));

        for ids in self.lists() {
            bytes.put_u16(ids.len() as u16);
            for id in ids {
                bytes.put_u64(id.0);
            }
        }

        bytes.put_u16(self.priorities.len() as u16);
        for (id, priority) in &self.priorities {
            bytes.put_u64(id.0);
            bytes.put_u32(*priority);
        }

        if more {
            bytes.put_u64(self.last_id.0);
            bytes.put_u16(self.about.len() as u16);
            for (id, member) in &self.about {
                bytes.put_u64(id.0);
                member.put(&mut bytes);
            }
        }
        bytes.freeze()
    }

    fn lists(&self) -> [&BTreeSet<NodeId>; 5] {
        [
            &self.voters,
            &self.voters_outgoing,
            &self.learners,
            &self.learners_next,
            &self.joining,
        ]
    }

    /// Decodes a configuration that [`encode`](Self::encode) has encoded.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are invalid. Memory use is at most proportional to the length of the input, even
    /// for invalid input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let decoded = match bytes.first() {
            None | Some(&(FORMAT_IDS | MEMBERS)) => take(bytes).ok_or(DecodeError::Damaged)?,
            Some(other) => return Err(DecodeError::Format(*other)),
        };

        if decoded.validate().is_some() || decoded.encode() != bytes {
            return Err(DecodeError::Damaged);
        }
        Ok(decoded)
    }
}

impl Member {
    fn put(&self, bytes: &mut BytesMut) {
        bytes.put_u8(u8::from(self.incarnation.is_some()));
        if let Some(incarnation) = self.incarnation {
            bytes.put_u128(incarnation.0);
        }

        bytes.put_u16(self.address.len() as u16);
        bytes.put_slice(self.address.as_bytes());
        bytes.put_u8(self.tls_name.len() as u8);
        bytes.put_slice(self.tls_name.as_bytes());
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let incarnation = match bytes.try_get_u8().ok()? {
            0 => None,
            _ => Some(Incarnation(bytes.try_get_u128().ok()?)),
        };

        let len = bytes.try_get_u16().ok()?.into();
        let address = take_text(bytes, len)?;
        let len = bytes.try_get_u8().ok()?.into();
        let tls_name = take_text(bytes, len)?;

        Some(Self {
            incarnation,
            address,
            tls_name,
        })
    }
}

/// Decodes a configuration, or returns `None` if there are too few bytes. The caller encodes the result again to
/// detect wrong ordering, duplicates and trailing bytes.
fn take(mut bytes: &[u8]) -> Option<Configuration> {
    let bytes = &mut bytes;
    let format = bytes.try_get_u8().ok()?;
    let mut taken = Configuration {
        auto_leave: bytes.try_get_u8().ok()? != 0,
        ..Configuration::default()
    };

    for list in [
        &mut taken.voters,
        &mut taken.voters_outgoing,
        &mut taken.learners,
        &mut taken.learners_next,
        &mut taken.joining,
    ] {
        for _ in 0..bytes.try_get_u16().ok()? {
            list.insert(NodeId(bytes.try_get_u64().ok()?));
        }
    }

    for _ in 0..bytes.try_get_u16().ok()? {
        let id = NodeId(bytes.try_get_u64().ok()?);
        taken.priorities.insert(id, bytes.try_get_u32().ok()?);
    }

    if format == MEMBERS {
        taken.last_id = NodeId(bytes.try_get_u64().ok()?);
        for _ in 0..bytes.try_get_u16().ok()? {
            let id = NodeId(bytes.try_get_u64().ok()?);
            taken.about.insert(id, Member::take(bytes)?);
        }
    }
    Some(taken)
}

fn take_text(bytes: &mut &[u8], len: usize) -> Option<String> {
    let (text, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    std::str::from_utf8(text).ok().map(str::to_owned)
}
