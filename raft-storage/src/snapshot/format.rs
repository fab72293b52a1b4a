//! The format of snapshot files. All numbers are big-endian.
//!
//! ```text
//! magic    "raftsnap"
//! header   length (4 bytes), then a value with a checksum: group, id, last entry's term and index, cluster, length of
//!          a chunk, configuration
//! chunk    length (4), crc32c (4), data; all but the last have the length in the header
//! ...
//! trailer  u32::MAX, crc32c (4), number of chunks (8), size of the data in bytes (8)
//! ```
//!
//! Invariants:
//! - The checksums of chunks and of the trailer include the id of the snapshot and the number of the chunk. So a chunk
//!   from another snapshot or position does not match.
//! - The header of a [checkpoint](super::Snapshots::create_checkpoint) has version 4, and all others have version 1.
//! - The trailer is written last. A file without a trailer is incomplete, whatever it contains.
//! - The position of a chunk follows from its number, so each chunk can be read on its own.

use std::sync::Arc;

use bytes::Buf;
use raft_core::{ClusterId, SnapshotMeta};

use super::{CHUNK_BYTES, SnapshotInfo};
use crate::{
    Damage,
    format::{StoredField, checksummed, read},
};

pub(crate) const MAGIC: &[u8; 8] = b"raftsnap";
/// The maximum length of a header in bytes. A file that states a greater length is damaged.
pub(crate) const MAX_HEADER_LEN: usize = 1 << 20;
/// The length in bytes of the header (length and checksum) that precedes the data of each chunk.
pub(crate) const CHUNK_HEADER_LEN: usize = 8;
pub(crate) const TRAILER_LEN: usize = 24;
const TRAILER_TAG: u32 = u32::MAX;
const GROUP: u64 = 0;

/// Encodes the start of a snapshot file: everything before the first chunk.
pub(crate) fn encode_header(info: &SnapshotInfo) -> Vec<u8> {
    encode_header_with_version(checksummed::VERSION_1, info)
}

pub(crate) fn encode_header_with_version(version: u8, info: &SnapshotInfo) -> Vec<u8> {
    let mut body = Vec::new();
    checksummed::begin_with_version(version, &mut body);
    GROUP.write(&mut body);
    info.id.write(&mut body);
    info.meta.last.write(&mut body);
    info.cluster.map(|cluster| cluster.0).write(&mut body);
    (CHUNK_BYTES as u32).write(&mut body);
    info.meta.configuration.write(&mut body);
    checksummed::write_checksum(MAGIC, &mut body);

    let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [&MAGIC[..], &len.to_be_bytes(), &body].concat()
}

/// Decodes the header, without the magic number and the length. Only the trailer contains the size of the state.
pub(crate) fn read_header(value: &[u8]) -> Result<SnapshotInfo, Damage> {
    let input = &mut checksummed::verify_up_to(checksummed::VERSION_4, MAGIC, value)?;
    let group = u64::read(input)?;
    let id = read(input)?;
    let last = read(input)?;
    let cluster: Option<u128> = read(input)?;
    let chunk_bytes = u32::read(input)?;
    if group != GROUP || chunk_bytes as usize != CHUNK_BYTES {
        return Err(Damage::Length);
    }

    Ok(SnapshotInfo {
        meta: SnapshotMeta {
            last,
            configuration: Arc::new(read(input)?),
        },
        cluster: cluster.map(ClusterId),
        id,
        bytes: 0,
    })
}

/// Returns the checksum of the chunk `number`.
pub(crate) fn chunk_checksum(id: u128, number: u64, data: &[u8]) -> u32 {
    let sum = crc32c::crc32c(&id.to_be_bytes());
    let sum = crc32c::crc32c_append(sum, &number.to_be_bytes());
    crc32c::crc32c_append(sum, data)
}

/// Encodes the header (length and checksum) that precedes the data of a chunk.
pub(crate) fn chunk_header(id: u128, number: u64, data: &[u8]) -> [u8; CHUNK_HEADER_LEN] {
    let len = u32::try_from(data.len()).unwrap_or(TRAILER_TAG);
    let mut header = [0; CHUNK_HEADER_LEN];
    header[..4].copy_from_slice(&len.to_be_bytes());
    header[4..].copy_from_slice(&chunk_checksum(id, number, data).to_be_bytes());
    header
}

/// Checks that a chunk matches its header, its position and its snapshot.
pub(crate) fn check_chunk(info: &SnapshotInfo, number: u64, chunk: &[u8]) -> Result<(), Damage> {
    let (header, data) = chunk
        .split_first_chunk::<CHUNK_HEADER_LEN>()
        .ok_or(Damage::Length)?;
    if *header == chunk_header(info.id, number, data) {
        Ok(())
    } else {
        Err(Damage::Checksum)
    }
}

/// Encodes the trailer, the last bytes of a snapshot file.
pub(crate) fn encode_trailer(info: &SnapshotInfo) -> [u8; TRAILER_LEN] {
    let mut trailer = [0; TRAILER_LEN];
    trailer[..4].copy_from_slice(&TRAILER_TAG.to_be_bytes());
    trailer[8..16].copy_from_slice(&info.chunks().to_be_bytes());
    trailer[16..].copy_from_slice(&info.bytes.to_be_bytes());

    let sum = chunk_checksum(info.id, u64::MAX, &trailer[8..]);
    trailer[4..8].copy_from_slice(&sum.to_be_bytes());
    trailer
}

/// Decodes the trailer of a snapshot file, and returns the size of the snapshot's data in bytes.
pub(crate) fn read_trailer(id: u128, trailer: &[u8; TRAILER_LEN]) -> Result<u64, Damage> {
    let sum = chunk_checksum(id, u64::MAX, &trailer[8..]);
    let mut input = &trailer[..];
    let tag = input.get_u32();
    let stored = input.get_u32();
    let chunks = input.get_u64();
    let bytes = input.get_u64();

    let complete = tag == TRAILER_TAG && stored == sum;
    if complete && chunks == bytes.div_ceil(CHUNK_BYTES as u64) {
        Ok(bytes)
    } else {
        Err(Damage::Unfinished)
    }
}

/// Returns the position and the length of the chunk `number`, including its header, in a file whose header has
/// `header_len` bytes. Returns `None` if there is no such chunk.
pub(crate) fn chunk_at(info: &SnapshotInfo, header_len: u64, number: u64) -> Option<(u64, usize)> {
    let stride = (CHUNK_HEADER_LEN + CHUNK_BYTES) as u64;
    let before = number.checked_mul(CHUNK_BYTES as u64)?;
    let left = info.bytes.checked_sub(before).filter(|left| *left > 0)?;
    let data = left.min(CHUNK_BYTES as u64) as usize;
    let at = header_len.checked_add(number.checked_mul(stride)?)?;
    Some((at, CHUNK_HEADER_LEN + data))
}

/// Returns the length of the whole file, or `None` if it is impossibly long.
pub(crate) fn file_len(info: &SnapshotInfo, header_len: u64) -> Option<u64> {
    let frames = info.chunks().checked_mul(CHUNK_HEADER_LEN as u64)?;
    header_len
        .checked_add(info.bytes)?
        .checked_add(frames)?
        .checked_add(TRAILER_LEN as u64)
}

#[cfg(test)]
mod tests {
    use raft_core::{LogId, LogIndex, Term, membership::Configuration};

    use raft_core::NodeId;

    use super::*;

    fn sample_info(bytes: u64) -> SnapshotInfo {
        SnapshotInfo {
            meta: SnapshotMeta {
                last: LogId::new(Term(3), LogIndex(700)),
                configuration: Arc::new(Configuration::of([NodeId(1), NodeId(2)])),
            },
            cluster: Some(ClusterId(77)),
            id: 0x0123,
            bytes,
        }
    }

    #[test]
    fn the_encoding_does_not_change() {
        let header = encode_header(&sample_info(0));
        let hex = |bytes: &[u8]| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        assert_eq!(hex(&header), EXPECTED_HEADER_HEX);
        assert_eq!(
            hex(&chunk_header(0x0123, 4, b"state")),
            EXPECTED_CHUNK_HEADER_HEX
        );
        assert_eq!(
            hex(&encode_trailer(&sample_info(CHUNK_BYTES as u64 + 1))),
            EXPECTED_TRAILER_HEX
        );
        assert_eq!(read_header(&header[12..]), Ok(sample_info(0)));
    }

    const EXPECTED_HEADER_HEX: &str = "72616674736e61700000006001c805884a000000000000000000000000000000000000000000000123000000000000000300000000000002bc010000000000000000000000000000004d00040000010000020000000000000001000000000000000200000000000000000000";
    const EXPECTED_CHUNK_HEADER_HEX: &str = "00000005e5740bc4";
    const EXPECTED_TRAILER_HEX: &str = "ffffffff6b72f64800000000000000020000000000040001";

    #[test]
    fn a_chunk_from_another_position_or_snapshot_does_not_match() {
        let info = sample_info(9);
        let mut chunk = chunk_header(info.id, 0, b"the state").to_vec();
        chunk.extend_from_slice(b"the state");
        assert_eq!(check_chunk(&info, 0, &chunk), Ok(()));
        assert_eq!(check_chunk(&info, 1, &chunk), Err(Damage::Checksum));

        let other = SnapshotInfo {
            id: 9,
            ..info.clone()
        };
        assert_eq!(check_chunk(&other, 0, &chunk), Err(Damage::Checksum));

        for bit in 0..chunk.len() * 8 {
            let mut flipped = chunk.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(check_chunk(&info, 0, &flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn any_flipped_bit_of_the_header_or_trailer_is_detected() {
        let header = encode_header(&sample_info(9));
        let end = encode_trailer(&sample_info(9));
        for bit in 0..end.len() * 8 {
            let mut flipped = end;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                read_trailer(sample_info(9).id, &flipped).is_err(),
                "bit {bit}"
            );
        }

        for bit in 0..(header.len() - 12) * 8 {
            let mut flipped = header[12..].to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(read_header(&flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn chunks_do_not_overlap_and_leave_no_gaps() {
        for bytes in [0, 1, CHUNK_BYTES as u64, CHUNK_BYTES as u64 * 3 + 5] {
            let info = sample_info(bytes);
            let mut at = 100;
            for number in 0..info.chunks() {
                let (begins, len) = chunk_at(&info, 100, number).unwrap();
                assert_eq!(begins, at);
                at += len as u64;
            }

            assert_eq!(chunk_at(&info, 100, info.chunks()), None);
            assert_eq!(chunk_at(&info, 100, u64::MAX), None);
            assert_eq!(file_len(&info, 100), Some(at + TRAILER_LEN as u64));
        }
    }
}
