//! Finds the bytes of a data folder that its node needs, without the store's own reader, and flips one bit.
//!
//! The big-endian header of a frame has the frame's length at byte 20, and a checksum at byte 32. Each item that
//! follows has a kind (1 byte), the lengths of its key (2) and value (4), the key and the value.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::crash::corruption::list_files;
use crate::random::Random;

const FRAME_HEADER_LEN: usize = 36;
/// The kind of an item that contains entries. Its key ends with the index of the first entry.
const KIND_ENTRIES: u8 = 18;
/// A snapshot's header and trailer are about this long.
const SNAPSHOT_END_BYTES: usize = 100;

/// A range of bytes in a file.
#[derive(Clone, Debug)]
pub(super) struct Region {
    pub(super) file: PathBuf,
    pub(super) bytes: Range<usize>,
}

impl Region {
    /// Flips a random bit in place, and describes it.
    pub(super) fn flip_bit(&self, random: &mut Random) -> Result<String> {
        let offset = self.bytes.start as u64 + random.below(self.bytes.len() as u64);
        let file = File::options().read(true).write(true).open(&self.file)?;
        let mut byte = [0];
        let bit = random.below(8);
        file.read_exact_at(&mut byte, offset)?;
        file.write_all_at(&[byte[0] ^ (1 << bit)], offset)?;
        let name = self.file.file_name().unwrap_or_default();
        let bytes = &self.bytes;
        Ok(format!(
            "bit {bit} of byte {offset} in {bytes:?} of {}",
            name.display()
        ))
    }
}

/// One atomic write to a segment.
#[derive(Debug)]
pub(super) struct Frame {
    /// The header, the items and the padding.
    pub(super) region: Region,
    /// The index of the frame's first entry, and the bytes of the item that contains it.
    pub(super) entries: Option<(u64, Range<usize>)>,
}

/// Lists the first frame of each segment, which has the node's records. Also lists the first frame whose entries follow
/// `log_start`, and all later frames.
pub(super) fn needed_frames(data_dir: &Path, log_start: u64) -> Result<Vec<Frame>> {
    let mut frames = Vec::new();
    let mut is_needed = false;
    for file in list_files(&data_dir.join("db"))? {
        let name = file.file_name().and_then(|name| name.to_str());
        let Some(number) = name.and_then(|name| name.strip_suffix(".segment")?.parse().ok()) else {
            continue;
        };
        let segment = fs::read(&file)?;
        let frame_at = |at| frame_range(&segment, number, at);
        for bytes in std::iter::successors(frame_at(0), |frame| frame_at(frame.end)) {
            let entries = find_entries(&segment[..bytes.end], bytes.start + FRAME_HEADER_LEN);
            is_needed |= entries
                .as_ref()
                .is_some_and(|(first, _)| *first > log_start);
            if is_needed || bytes.start == 0 {
                let region = Region {
                    file: file.clone(),
                    bytes,
                };
                frames.push(Frame { region, entries });
            }
        }
    }
    Ok(frames)
}

/// Returns the range of the frame at offset `at` of segment `number`, if its header is valid.
fn frame_range(segment: &[u8], number: u64, at: usize) -> Option<Range<usize>> {
    let header = segment.get(at..at + FRAME_HEADER_LEN)?;
    let place = [number, at as u64].map(u64::to_be_bytes).concat();
    let sum = crc32c::crc32c_append(crc32c::crc32c(&place), &header[..32]);
    let length = u64::from_be_bytes(*header[20..].first_chunk()?) as usize;
    (header[32..] == sum.to_be_bytes() && length <= segment.len() - at).then(|| at..at + length)
}

/// Returns the first index and the range of the first item with entries, from offset `at` on.
fn find_entries(bytes: &[u8], mut at: usize) -> Option<(u64, Range<usize>)> {
    loop {
        let [kind @ 1..=u8::MAX, k0, k1, value_len @ ..] = *bytes.get(at..)?.first_chunk::<7>()?
        else {
            return None;
        };
        let key_end = at + 7 + usize::from(u16::from_be_bytes([k0, k1]));
        let end = key_end + u32::from_be_bytes(value_len) as usize;
        if kind == KIND_ENTRIES {
            return Some((
                u64::from_be_bytes(*bytes.get(..key_end)?.last_chunk()?),
                at..end,
            ));
        }
        at = end;
    }
}

/// Returns the start, the end or all of the newest snapshot or checkpoint.
pub(super) fn snapshot_region(data_dir: &Path, random: &mut Random) -> Result<Region> {
    let file = list_files(&data_dir.join("snapshots"))?
        .into_iter()
        .rfind(|file| file.extension() == Some("snap".as_ref()))
        .context("there is no snapshot")?;
    let length = fs::metadata(&file)?.len() as usize;
    let bytes = match random.below(4) {
        0 => 0..length.min(SNAPSHOT_END_BYTES),
        1 => length.saturating_sub(SNAPSHOT_END_BYTES)..length,
        _ => 0..length,
    };
    Ok(Region { file, bytes })
}
