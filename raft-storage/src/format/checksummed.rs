//! The frame of every stored value: a format version, a checksum and the body.
//!
//! ```text
//! 0      version, one byte
//! 1..5   crc32c of the value's key, the version and the body; big-endian, like all numbers here
//! 5..    body
//! ```
//!
//! Invariants:
//! - Every version has this frame, so that a newer version can be distinguished from damage.
//! - Version 2 has the same frame and bodies as version 1. It marks runs of entries that older releases would
//!   misinterpret, so that those releases reject them. Version 3 does the same for the mark files of segment stores and
//!   of converted folders, and version 4 for the headers of checkpoints. All other values have version 1.
//! - A value that is found under another key does not match its checksum.

use crate::Damage;

/// The format version of all stored values, except those that older releases must not read.
pub(crate) const VERSION_1: u8 = 1;
/// The version of runs of entries that contain a [version switch](crate::VERSION_SWITCH).
pub(crate) const VERSION_2: u8 = 2;
/// The version of segment files, and of the mark files that releases without the segment store must refuse.
pub(crate) const VERSION_3: u8 = 3;
/// The version of the header of a checkpoint, which older releases would take for a snapshot with the whole state.
pub(crate) const VERSION_4: u8 = 4;
/// The version of the mark file once the log has had a switch to library version 4. An older release would write to a
/// SQLite database without updating the checksums of its pages.
pub(crate) const VERSION_5: u8 = 5;
/// The length in bytes of the version and the checksum that precede the body of a value.
pub(crate) const HEADER_LEN: usize = 5;

/// Appends the header of a new checksummed value to `out`. The caller appends the body, and then calls
/// [`write_checksum`].
pub(crate) fn begin_value(out: &mut Vec<u8>) {
    begin_with_version(VERSION_1, out);
}

/// Like [`begin_value`], but writes the given format version.
pub(crate) fn begin_with_version(version: u8, out: &mut Vec<u8>) {
    out.push(version);
    out.extend_from_slice(&[0; 4]);
}

/// Fills in the checksum of `value`, which will be stored under `key`. Call this after the body was appended.
pub(crate) fn write_checksum(key: &[u8], value: &mut [u8]) {
    let sum = checksum(key, value).to_be_bytes();
    value[1..HEADER_LEN].copy_from_slice(&sum);
}

/// Verifies the checksum and the version of a value that was found under `key`, and returns its body.
pub(crate) fn verify<'v>(key: &[u8], value: &'v [u8]) -> Result<&'v [u8], Damage> {
    verify_up_to(VERSION_1, key, value)
}

/// Like [`verify`], but accepts any format version up to `known`.
pub(crate) fn verify_up_to<'v>(known: u8, key: &[u8], value: &'v [u8]) -> Result<&'v [u8], Damage> {
    let ([version, ..], body) = value
        .split_first_chunk::<HEADER_LEN>()
        .ok_or(Damage::Length)?;

    if !is_intact(key, value) {
        return Err(Damage::Checksum);
    }
    if *version > known {
        return Err(Damage::NewerVersion {
            found: *version,
            known,
        });
    }
    Ok(body)
}

/// Returns whether a value of any version matches its checksum.
pub(crate) fn is_intact(key: &[u8], value: &[u8]) -> bool {
    value.len() >= HEADER_LEN && value[1..HEADER_LEN] == checksum(key, value).to_be_bytes()
}

fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let sum = crc32c::crc32c_append(crc32c::crc32c(key), &value[..1]);
    crc32c::crc32c_append(sum, &value[HEADER_LEN..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_checksum(key: &[u8], body: &[u8]) -> Vec<u8> {
        let mut value = Vec::new();
        begin_value(&mut value);
        value.extend_from_slice(body);
        write_checksum(key, &mut value);
        value
    }

    #[test]
    fn the_encoding_does_not_change() {
        assert_eq!(with_checksum(b"key", b"body"), b"\x01\x1a\xdb\x11\x29body");
    }

    #[test]
    fn any_flipped_bit_and_any_other_key_is_detected() {
        let value = with_checksum(b"key", b"body");
        assert_eq!(verify(b"key", &value), Ok(b"body".as_slice()));
        assert_eq!(verify(b"kez", &value), Err(Damage::Checksum));

        for bit in 0..value.len() * 8 {
            let mut damaged = value.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify(b"key", &damaged), Err(Damage::Checksum), "bit {bit}");
        }
        assert_eq!(verify(b"key", &value[..4]), Err(Damage::Length));
    }

    #[test]
    fn a_newer_version_is_not_reported_as_damage() {
        let mut value = with_checksum(b"key", b"body");
        value[0] = VERSION_1 + 1;
        write_checksum(b"key", &mut value);

        let found = VERSION_1 + 1;
        let known = VERSION_1;
        assert_eq!(
            verify(b"key", &value),
            Err(Damage::NewerVersion { found, known })
        );
    }
}
