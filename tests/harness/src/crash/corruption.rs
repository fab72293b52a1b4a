//! Functions that damage a file. Each chooses the damage at random, and returns a description of it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::random::Random;

const PAGE_BYTES: usize = 4096;

/// Descriptions of the simulated torn (partial) writes of a log's last record.
pub const TORN_WRITE_KINDS: [&str; 6] = [
    "cut",
    "zeros to its end",
    "zeros to the file's end",
    "an inner page of zeros",
    "garbage to its end",
    "leftovers of an older record to its end",
];

/// Simulates the torn write `TORN_WRITE_KINDS[kind]` on the record in `range`. Returns a description of the damage, or
/// `None` if no byte changed.
pub fn simulate_torn_write(
    file: &Path,
    range: &Range<usize>,
    kind: usize,
    random: &mut Random,
) -> Result<Option<String>> {
    let before = fs::read(file).with_context(|| format!("read {}", file.display()))?;
    let mut bytes = before.clone();

    let at = range.start + random.below((range.end - range.start) as u64) as usize;
    match kind {
        0 => bytes.truncate(at),
        1 => bytes[at..range.end].fill(0),
        2 => bytes[at..].fill(0),
        3 => {
            // Zero only the part of the page that belongs to the record.
            let page = at / PAGE_BYTES * PAGE_BYTES;
            let end = (page + PAGE_BYTES).min(range.end);
            bytes[page.max(range.start)..end].fill(0);
        }
        4 => {
            for byte in &mut bytes[at..range.end] {
                *byte = random.next_u64() as u8;
            }
        }
        _ => {
            let length = (range.end - at).min(range.start);
            let from = random.below((range.start - length) as u64 + 1) as usize;
            bytes.copy_within(from..from + length, at);
        }
    }
    if bytes == before {
        return Ok(None);
    }

    replace_file(file, &bytes)?;
    Ok(Some(format!(
        "{} at byte {at} of {} (record starts at {})",
        TORN_WRITE_KINDS[kind],
        before.len(),
        range.start
    )))
}

/// Damages or removes a file at random. Returns a description, or `None` if no byte changed.
pub fn damage_file(file: &Path, random: &mut Random) -> Result<Option<String>> {
    let before = fs::read(file).with_context(|| format!("read {}", file.display()))?;
    if before.is_empty() || random.below(10) == 0 {
        fs::remove_file(file).with_context(|| format!("remove {}", file.display()))?;
        return Ok(Some("removed".to_owned()));
    }

    let mut bytes = before.clone();
    let length = bytes.len();
    // Choose an offset in the used part of the file, because most of a segment can be preallocated zeros.
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(length, |last| length.min(last + 100));
    let at = random_offset(used, random);
    let size_max = [8, 512, 8192][random.below(3) as usize];
    let size = (1 + random.below(size_max) as usize).min(length - at);

    let how = match random.below(5) {
        0 | 1 => {
            let bit = random.below(8);
            bytes[at] ^= 1 << bit;
            format!("bit {bit} of byte {at} flipped")
        }
        2 => {
            bytes[at..at + size].fill(0);
            format!("zeros in bytes {at}..{}", at + size)
        }
        3 => {
            bytes.truncate(at);
            format!("cut to {at} bytes")
        }
        _ => {
            let other = random_offset(used, random);
            let size = size.min(length - other).min(at.abs_diff(other));
            for offset in 0..size {
                bytes.swap(at + offset, other + offset);
            }
            format!("bytes {at}.. and {other}.. swapped, {size} of each")
        }
    };
    if bytes == before {
        return Ok(None);
    }

    replace_file(file, &bytes)?;
    Ok(Some(format!("{how} (of {length})")))
}

/// Chooses an offset in a file, with a bias towards its first and last 600 bytes.
fn random_offset(length: usize, random: &mut Random) -> usize {
    let near = length.min(600) as u64;
    match random.below(4) {
        0 => random.below(near) as usize,
        1 => length - 1 - random.below(near) as usize,
        _ => random.below(length as u64) as usize,
    }
}

/// Replaces the file with a new inode, so that other hard links keep the old contents.
fn replace_file(file: &Path, bytes: &[u8]) -> Result<()> {
    fs::remove_file(file).with_context(|| format!("remove {}", file.display()))?;
    fs::write(file, bytes).with_context(|| format!("write {}", file.display()))
}

/// Lists the files below a folder recursively, sorted by path.
pub fn list_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for file in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let file = file?;
        if file.file_type()?.is_dir() {
            found.extend(list_files(&file.path())?);
        } else {
            found.push(file.path());
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the length and checksum of each file below a folder, for detecting changes. Empty files, which serve as
/// locks, are left out.
pub fn file_checksums(dir: &Path) -> Result<BTreeMap<PathBuf, (usize, u32)>> {
    let mut found = BTreeMap::new();
    for file in list_files(dir)? {
        let bytes = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
        if !bytes.is_empty() {
            found.insert(file, (bytes.len(), crc32c::crc32c(&bytes)));
        }
    }
    Ok(found)
}

/// Creates a file that occupies `bytes` of disk space.
pub fn create_filler_file(file: &Path, bytes: usize) -> Result<()> {
    fs::write(file, vec![1; bytes]).with_context(|| format!("write {}", file.display()))?;
    File::open(file)?.sync_all().context("sync the ballast")
}
