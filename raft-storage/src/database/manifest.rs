//! How a power failure or damage affects the MANIFEST, RocksDB's list of the files that belong to the database.
//!
//! RocksDB appends a record to this list and syncs it whenever a file is added or removed. If the power fails before
//! the sync, the last record can be incomplete: some of its sectors were written, and others not. RocksDB accepts a
//! list whose last record is too short. But if the record has its full length and a hole in it, RocksDB considers the
//! list damaged and refuses to open the database. After an ordinary power failure, the node could then not restart.
//!
//! So this module creates a temporary folder with links to the database files, and truncates the list there after its
//! last complete record. That database is then checked like any other. If it contains everything that the mark file
//! requires, nothing depended on the incomplete record, and the original list is truncated. Otherwise, the list is
//! really damaged, data is missing, and the data folder is left unchanged.
//!
//! The list has the format of RocksDB's log files: blocks of 32 KiB, which contain records with a checksum (4 bytes), a
//! length (2), a type (1) and data, in little-endian order. A record that does not fit into its block is divided into
//! parts.
//!
//! Invariant: this module scans the whole list before RocksDB reads it. RocksDB's reader (version 11.8) loops forever
//! on a header with one of the record types of recycled log files (5 to 8, 11, 131) if the earlier records had other
//! types. A single flipped bit can produce such a type.
//!
//! Write-ahead log files use the same format and reader, but are not affected. Ours start with the recycled types
//! (`set_recycle_log_file_num`), and in such a file the reader can skip all of these types. Damage cannot change this:
//! only a valid record of another type could, and a damaged record does not match its checksum.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read},
    path::{Path, PathBuf},
};

use crate::{Damage, StorageError, StoredItem, folder::create_private_folder, platform};

pub(crate) const BLOCK_LEN: usize = 32 << 10;
pub(crate) const RECORD_HEADER_LEN: usize = 7;
pub(crate) const FULL_RECORD: u8 = 1;
const FIRST_FRAGMENT: u8 = 2;
const MIDDLE_FRAGMENT: u8 = 3;
const LAST_FRAGMENT: u8 = 4;
/// The maximum number of bytes read from RocksDB's file `CURRENT`, which contains the name of the MANIFEST. That name
/// is always shorter.
const MAX_MANIFEST_NAME_LEN: u64 = 64;

/// Checks that RocksDB can read the MANIFEST, its list of the database's files.
///
/// # Errors
/// [`StorageError::Damaged`] with the name of the file, or [`StorageError::Io`] if the file cannot be read.
pub(crate) fn check_readable(database: &Path) -> Result<(), StorageError> {
    let (path, _) = current_manifest(database)?;
    match scan_file(&path)?.invalid_at {
        Some(at) => Err(damage_error(path, Damage::NoRecord { at })),
        None => Ok(()),
    }
}

/// Returns the path and the file name of the MANIFEST that RocksDB currently uses.
fn current_manifest(database: &Path) -> Result<(PathBuf, String), StorageError> {
    let current = database.join("CURRENT");
    let mut text = Vec::new();
    File::open(&current)
        .and_then(|file| file.take(MAX_MANIFEST_NAME_LEN).read_to_end(&mut text))
        .map_err(StorageError::io("read", &current))?;

    // Parse the name as strictly as RocksDB does, so that RocksDB reads the same MANIFEST that is scanned here.
    if let Ok(text) = String::from_utf8(text)
        && let Some(name) = text.strip_suffix('\n')
        && let Some(number) = name.strip_prefix("MANIFEST-")
        && !number.is_empty()
        && number.bytes().all(|digit| digit.is_ascii_digit())
    {
        Ok((database.join(name), name.to_owned()))
    } else {
        Err(damage_error(current, Damage::Unknown))
    }
}

fn scan_file(path: &Path) -> Result<ScanResult, StorageError> {
    match File::open(path).and_then(scan) {
        Ok(scan_offsets) => Ok(scan_offsets),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(damage_error(path.to_owned(), Damage::Absent))
        }
        Err(error) => Err(StorageError::io("read", path)(error)),
    }
}

fn damage_error(path: PathBuf, damage: Damage) -> StorageError {
    StorageError::Damaged {
        path,
        item: StoredItem::Files,
        damage,
    }
}

/// A MANIFEST with invalid data after its last complete record.
pub(crate) struct TornManifest {
    manifest_path: PathBuf,
    file_name: String,
    /// The byte offset at which the last complete record ends.
    valid_len: u64,
    /// The temporary folder for a copy of the database that consists of links to the original files.
    links: PathBuf,
}

impl TornManifest {
    /// Returns the database's MANIFEST if it contains invalid data. `links` is the path of a temporary folder, which is
    /// deleted when the returned value is dropped.
    ///
    /// # Errors
    /// The errors of [`check_readable`], if there is no MANIFEST that could be truncated.
    pub(crate) fn find(database: &Path, links: PathBuf) -> Result<Option<Self>, StorageError> {
        let (manifest_path, file_name) = current_manifest(database)?;
        let scan_offsets = scan_file(&manifest_path)?;
        if scan_offsets.invalid_at.is_none() {
            return Ok(None);
        }

        Ok(Some(Self {
            manifest_path,
            file_name,
            valid_len: scan_offsets.valid_len,
            links,
        }))
    }

    /// Creates a temporary database that has a truncated MANIFEST and links to the other files.
    pub(crate) fn link_files(&self) -> io::Result<&Path> {
        remove_links_dir(&self.links)?;
        create_private_folder(&self.links)?;

        let database = self.manifest_path.parent().unwrap_or(Path::new("."));
        for file in fs::read_dir(database)? {
            let file = file?;
            let name = file.file_name();
            let kept = Path::new(&name).extension();
            if kept.is_some_and(|kind| kind == "sst" || kind == "log") {
                platform::link_for_reading(&file.path(), &self.links.join(&name))?;
            }
        }

        let mut whole = File::open(&self.manifest_path)?.take(self.valid_len);
        let mut copy = File::create(self.links.join(&self.file_name))?;
        io::copy(&mut whole, &mut copy)?;
        drop(copy);

        fs::copy(database.join("CURRENT"), self.links.join("CURRENT"))?;
        Ok(&self.links)
    }

    /// Truncates the original MANIFEST, durably.
    pub(crate) fn truncate(&self) -> Result<(), StorageError> {
        let truncate = || {
            let file = OpenOptions::new().write(true).open(&self.manifest_path)?;
            file.set_len(self.valid_len)?;
            platform::sync_all(&file, &self.manifest_path)
        };
        truncate().map_err(StorageError::io(
            "remove the incomplete end of",
            &self.manifest_path,
        ))
    }
}

impl Drop for TornManifest {
    fn drop(&mut self) {
        // If the folder of links cannot be deleted now, it is deleted at the next restart.
        let _ = remove_links_dir(&self.links);
    }
}

/// Deletes the temporary folder with links to the database files, if it exists.
pub(crate) fn remove_links_dir(links: &Path) -> io::Result<()> {
    match fs::remove_dir_all(links) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Where the complete records of a MANIFEST end, and where invalid data begins.
#[derive(Debug, PartialEq)]
pub(crate) struct ScanResult {
    /// The byte offset up to which all records are complete.
    pub(crate) valid_len: u64,
    /// The byte offset of invalid data after `valid_len`. A record that is merely too short is not invalid: RocksDB
    /// accepts it, and a running node may still be writing it.
    pub(crate) invalid_at: Option<u64>,
}

/// Scans a MANIFEST, with one block in memory at a time.
pub(crate) fn scan(mut file: impl Read) -> io::Result<ScanResult> {
    let mut block = Vec::with_capacity(BLOCK_LEN);
    let mut begin = 0;
    let mut valid_len = 0;
    let mut in_parts = false;

    loop {
        read_block(&mut file, &mut block)?;
        let mut at = 0;
        // A remainder that is shorter than a header is either padding or an incomplete header.
        while let Some((header, rest)) = block[at..].split_at_checked(RECORD_HEADER_LEN) {
            let clean_end = ScanResult {
                valid_len,
                invalid_at: None,
            };
            let invalid_at = ScanResult {
                valid_len,
                invalid_at: Some(begin + at as u64),
            };

            let len = usize::from(u16::from_le_bytes([header[4], header[5]]));
            let kind = header[6];
            let in_order = match kind {
                FULL_RECORD | FIRST_FRAGMENT => !in_parts,
                MIDDLE_FRAGMENT | LAST_FRAGMENT => in_parts,
                _ => false,
            };
            if !in_order {
                let zeros = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
                let mut unwritten = !in_parts && zeros(&block[at..]);
                while unwritten && block.len() == BLOCK_LEN {
                    read_block(&mut file, &mut block)?;
                    unwritten = zeros(&block);
                }
                return Ok(if unwritten { clean_end } else { invalid_at });
            }

            let Some(data) = rest.get(..len) else {
                // A valid record never extends beyond its block, so a record that would do so is invalid, not just
                // incomplete.
                let short = at + RECORD_HEADER_LEN + len <= BLOCK_LEN;
                return Ok(if short { clean_end } else { invalid_at });
            };

            let sum = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
            if sum != masked_checksum(kind, data) {
                return Ok(invalid_at);
            }

            at += RECORD_HEADER_LEN + len;
            in_parts = kind == FIRST_FRAGMENT || kind == MIDDLE_FRAGMENT;
            if !in_parts {
                valid_len = begin + at as u64;
            }
        }

        if block.len() < BLOCK_LEN {
            return Ok(ScanResult {
                valid_len,
                invalid_at: None,
            });
        }
        begin += BLOCK_LEN as u64;
    }
}

/// Reads the next block, or the rest of the file.
fn read_block(file: &mut impl Read, block: &mut Vec<u8>) -> io::Result<()> {
    block.clear();
    file.take(BLOCK_LEN as u64).read_to_end(block)?;
    Ok(())
}

/// Returns the masked checksum of a record. RocksDB masks stored checksums, because a CRC of data that contains CRCs is
/// weak.
pub(crate) fn masked_checksum(kind: u8, data: &[u8]) -> u32 {
    let sum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), data);
    sum.rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode_record(kind: u8, data: &[u8]) -> Vec<u8> {
        let mut record = masked_checksum(kind, data).to_le_bytes().to_vec();
        record.extend_from_slice(&(data.len() as u16).to_le_bytes());
        record.push(kind);
        record.extend_from_slice(data);
        record
    }

    /// Returns the offset at which the complete records of the MANIFEST `list` end, and the offset of any invalid data.
    fn scan_offsets(list: &[u8]) -> (usize, Option<usize>) {
        let ScanResult {
            valid_len,
            invalid_at,
        } = scan(list).unwrap();
        (valid_len as usize, invalid_at.map(|at| at as usize))
    }

    #[test]
    fn a_manifest_ends_after_its_last_complete_record() {
        let mut list = encode_record(FULL_RECORD, b"one");
        let first = list.len();
        list.extend(encode_record(FULL_RECORD, b"two"));
        assert_eq!(scan_offsets(&list), (list.len(), None));

        for cut in first..list.len() {
            assert_eq!(scan_offsets(&list[..cut]), (first, None), "cut at {cut}");
        }

        for hole in first..list.len() {
            let mut torn = list.clone();
            torn[hole] ^= 0xff;
            let (end, invalid_at) = scan_offsets(&torn);
            assert_eq!(end, first, "byte {hole}");
            // If one of the two length bytes is damaged, the record still fits into its block, but not into the file.
            assert!(
                invalid_at == Some(first) || hole == first + 4,
                "byte {hole}"
            );
        }

        // Append varying amounts of zeros to the MANIFEST, to simulate space that was never written.
        list.truncate(first);
        for zeros in [3, 10, BLOCK_LEN, 3 * BLOCK_LEN] {
            list.resize(first + zeros, 0);
            assert_eq!(scan_offsets(&list), (first, None));
        }
        *list.last_mut().unwrap() = 1;
        assert_eq!(scan_offsets(&list), (first, Some(first)));
    }

    #[test]
    fn only_four_record_types_are_valid() {
        let list = encode_record(FULL_RECORD, b"one");
        for kind in (0..=u8::MAX).filter(|kind| *kind != FULL_RECORD) {
            let mut next = list.clone();
            next.extend(encode_record(kind, b"two"));
            let expected = (kind != FIRST_FRAGMENT).then_some(list.len());
            assert_eq!(scan_offsets(&next), (list.len(), expected), "kind {kind}");

            next.pop();
            assert_eq!(
                scan_offsets(&next),
                (list.len(), expected),
                "short, kind {kind}"
            );
        }
    }

    #[test]
    fn record_fragments_must_be_in_order() {
        let whole = [
            FIRST_FRAGMENT,
            MIDDLE_FRAGMENT,
            MIDDLE_FRAGMENT,
            LAST_FRAGMENT,
            FULL_RECORD,
            FIRST_FRAGMENT,
            LAST_FRAGMENT,
        ];
        fn manifest_with_types(kinds: &[u8]) -> Vec<u8> {
            kinds
                .iter()
                .flat_map(|kind| encode_record(*kind, b"part"))
                .collect()
        }

        let len = encode_record(FULL_RECORD, b"part").len();
        let bytes = manifest_with_types(&whole);
        assert_eq!(scan_offsets(&bytes), (bytes.len(), None));

        for kinds in [
            [FIRST_FRAGMENT, FULL_RECORD],
            [FIRST_FRAGMENT, FIRST_FRAGMENT],
            [FULL_RECORD, MIDDLE_FRAGMENT],
            [FULL_RECORD, LAST_FRAGMENT],
            [FIRST_FRAGMENT, 0],
        ] {
            let bytes = manifest_with_types(&kinds);
            let end = if kinds[0] == FULL_RECORD { len } else { 0 };
            assert_eq!(scan_offsets(&bytes), (end, Some(len)), "{kinds:?}");
        }
    }

    #[test]
    fn a_fragmented_record_is_complete_after_its_last_fragment() {
        let mut list = encode_record(FULL_RECORD, &[1; 100]);
        let first = list.len();
        let fits = BLOCK_LEN - list.len() - RECORD_HEADER_LEN;
        list.extend(encode_record(FIRST_FRAGMENT, &vec![2; fits]));
        assert_eq!(list.len(), BLOCK_LEN);
        list.extend(encode_record(
            MIDDLE_FRAGMENT,
            &[3; BLOCK_LEN - RECORD_HEADER_LEN],
        ));
        assert_eq!(scan_offsets(&list), (first, None));

        // The record's last fragment ends so close to the end of its block that the next record starts in the next
        // block.
        list.extend(encode_record(
            LAST_FRAGMENT,
            &[4; BLOCK_LEN - RECORD_HEADER_LEN - 3],
        ));
        let second = list.len();
        assert_eq!(scan_offsets(&list), (second, None));

        list.extend([0; 3]);
        list.extend(encode_record(FULL_RECORD, b"next"));
        assert_eq!(scan_offsets(&list), (list.len(), None));

        // A record fragment that is longer than the rest of its block is invalid.
        let third = list.len();
        list.extend(encode_record(FULL_RECORD, &vec![5; BLOCK_LEN]));
        assert_eq!(scan_offsets(&list), (third, Some(third)));
    }
}
