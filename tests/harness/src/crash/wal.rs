//! Locates the last record of a RocksDB write-ahead log.
//!
//! The log consists of 32 KiB blocks of fragments. Each fragment has a 7-byte little-endian header: checksum (4 bytes),
//! length (2) and kind (1). A record is either one full fragment, or a sequence of first, middle and last fragments. In
//! a recyclable file, old fragments follow the last record, so the header also has the file number (4 bytes) and uses
//! different kinds. Unusable space at the end of a block is padded with zeros.

use std::ops::Range;

const BLOCK_LEN: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
const RECYCLABLE_HEADER_BYTES: usize = 11;

/// The byte range of the last complete record of log file `number`.
pub(super) fn last_record_range(bytes: &[u8], number: u32) -> Option<Range<usize>> {
    let mut at = 0;
    let mut begun = None;
    let mut last = None;
    loop {
        let left = BLOCK_LEN - at % BLOCK_LEN;
        if left < HEADER_BYTES {
            at += left;
            continue;
        }

        let Some((kind, end)) = parse_fragment(bytes, at, number) else {
            // RocksDB also pads the end of a block if the 11-byte header of a recyclable file does not fit there.
            if left < RECYCLABLE_HEADER_BYTES {
                at += left;
                continue;
            }
            return last;
        };

        match kind {
            1 | 5 => last = Some(at..end),
            2 | 6 => begun = Some(at),
            4 | 8 => last = begun.map(|begun| begun..end).or(last),
            _ => {}
        }
        at = end;
    }
}

/// The kind and end offset of the fragment at `at`. `None` if it is invalid or left over from an older file.
fn parse_fragment(bytes: &[u8], at: usize, number: u32) -> Option<(u8, usize)> {
    let header = bytes.get(at..at + HEADER_BYTES)?;
    let kind = header[6];
    let is_numbered = matches!(kind, 5..=8 | 11 | 131);
    let length = if is_numbered {
        RECYCLABLE_HEADER_BYTES
    } else {
        HEADER_BYTES
    };
    let end = at + length + usize::from(u16::from_le_bytes([header[4], header[5]]));
    let checked = bytes.get(at + 6..end)?;
    let sum = crc32c::crc32c(checked);
    // RocksDB stores a checksum in masked form: rotated, with a constant added.
    let stored = sum.rotate_right(15).wrapping_add(0xa282_ead8);
    let is_own = !is_numbered || bytes.get(at + HEADER_BYTES..at + length)? == number.to_le_bytes();
    (kind != 0 && header[..4] == stored.to_le_bytes() && is_own).then_some((kind, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_fragment(kind: u8, length: u16, number: Option<u32>) -> Vec<u8> {
        let mut checked = vec![kind];
        checked.extend(number.into_iter().flat_map(u32::to_le_bytes));
        checked.extend(vec![7; usize::from(length)]);
        let sum = crc32c::crc32c(&checked).rotate_right(15);
        let mut fragment = sum.wrapping_add(0xa282_ead8).to_le_bytes().to_vec();
        fragment.extend(length.to_le_bytes());
        fragment.extend(checked);
        fragment
    }

    #[test]
    fn the_last_record_can_span_two_blocks() {
        let first = encode_fragment(1, 32_700, None);
        let mut bytes = [first.clone(), encode_fragment(2, 54, None)].concat();
        assert_eq!(bytes.len(), BLOCK_LEN);
        assert_eq!(last_record_range(&bytes, 3), Some(0..first.len()));
        bytes.extend(encode_fragment(4, 100, None));
        assert_eq!(last_record_range(&bytes, 3), Some(first.len()..bytes.len()));
        assert_eq!(last_record_range(&[], 3), None);
    }

    #[test]
    fn padding_is_skipped() {
        let mut bytes = encode_fragment(1, 32_757, None);
        bytes.resize(BLOCK_LEN, 0);
        bytes.extend(encode_fragment(1, 5, None));
        assert_eq!(
            last_record_range(&bytes, 3),
            Some(BLOCK_LEN..BLOCK_LEN + 12)
        );
        // Ten bytes are left in the block, but the header needs eleven.
        let mut bytes = encode_fragment(5, 32_747, Some(3));
        bytes.resize(BLOCK_LEN, 0);
        assert_eq!(last_record_range(&bytes, 3), Some(0..BLOCK_LEN - 10));
        bytes.extend(encode_fragment(5, 5, Some(3)));
        assert_eq!(
            last_record_range(&bytes, 3),
            Some(BLOCK_LEN..BLOCK_LEN + 16)
        );
    }

    #[test]
    fn leftovers_of_an_older_file_are_ignored() {
        let own = encode_fragment(5, 10, Some(3));
        let bytes = [own.clone(), encode_fragment(5, 10, Some(2))].concat();
        assert_eq!(last_record_range(&bytes, 3), Some(0..own.len()));
        let torn = [own.clone(), encode_fragment(5, 10, Some(3))[4..].to_vec()].concat();
        assert_eq!(last_record_range(&torn, 3), Some(0..own.len()));
    }
}
