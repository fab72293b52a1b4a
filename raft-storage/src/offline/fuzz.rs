//! The fuzz target for backup files, see [`crate::fuzz`].

use std::{fs, path::Path};

use raft_core::{Entry, LogIndex};

use super::{
    BackupStream, EntryRange, OfflineError, backup,
    backup_file::{MAGIC, START_LEN},
    check_backup_file, entries, verify,
};
use crate::{
    database::Item,
    format::{checksummed, run},
    fuzz::fix_snapshot_checksums,
};

/// Checks and unpacks a backup file. A failure must leave nothing behind, a changed bit must be noticed, and an
/// unpacked log must survive another backup unchanged.
///
/// The first byte determines whether the checksums are corrected, and which bit is changed. The file follows.
pub fn backup_file(data: &[u8]) {
    let Some((flags, bytes)) = data.split_first() else {
        return;
    };
    let mut bytes = bytes.to_vec();
    if flags & 1 != 0 {
        fix_block_checksums(&mut bytes);
        fix_size_and_checksum(&mut bytes);
    }

    // Unpacking syncs several files, which takes no time in memory.
    let temporary = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a temporary folder");
    let [file, first, second] = ["file", "first", "second"].map(|name| temporary.path().join(name));
    let write = |bytes: &[u8]| fs::write(&file, bytes).expect("a write to a temporary file");

    write(&bytes);
    let checked = check_backup_file(&file);
    let Ok(summary) = backup(&file, &first) else {
        let files = fs::read_dir(temporary.path()).expect("a temporary folder");
        assert_eq!(files.count(), 1, "a failure has left files behind");
        return;
    };
    checked.expect("only an intact file is unpacked");

    let position = bytes.len() * usize::from(*flags) / 256;
    bytes[position] ^= 1;
    write(&bytes);
    check_backup_file(&file).expect_err("a changed bit is noticed");

    // Unlike unpacking, packing reads every entry and the whole snapshot.
    let Ok(packed) = pack(&first) else {
        let is_intact = verify(&first).is_ok_and(|report| !report.has_damage());
        assert!(!is_intact, "an intact folder cannot be packed");
        return;
    };
    write(&packed);
    assert_eq!(check_backup_file(&file).expect("a new backup"), summary);
    assert_eq!(backup(&file, &second).expect("a new backup"), summary);
    assert_eq!(read_entries(&second), read_entries(&first));
}

fn read_entries(dir: &Path) -> Vec<Entry> {
    let range = EntryRange {
        from: LogIndex(1),
        through: LogIndex::MAX,
    };
    let mut found = Vec::new();
    let collect = |entry| {
        found.push(entry);
        true
    };
    entries(dir, range, collect).expect("an intact log");
    found
}

fn pack(dir: &Path) -> Result<Vec<u8>, OfflineError> {
    let stream = BackupStream::open(dir)?;
    let size_bytes = stream.size_bytes();

    let mut bytes = Vec::new();
    stream.write_to(&mut bytes)?;
    assert_eq!(bytes.len() as u64, size_bytes);
    Ok(bytes)
}

fn fix_size_and_checksum(file: &mut [u8]) -> Option<()> {
    let size = file.len() as u64;
    let (content, checksum) = file.split_last_chunk_mut()?;
    content
        .get_mut(MAGIC.len() + 1..START_LEN)?
        .copy_from_slice(&size.to_be_bytes());
    *checksum = crc32c::crc32c(content).to_be_bytes();
    Some(())
}

/// Corrects the checksums of the records, the entries and the snapshot, up to the first incomplete block.
fn fix_block_checksums(file: &mut [u8]) -> Option<()> {
    let (content, _checksum) = file.split_last_chunk_mut::<4>()?;
    let (_header, mut rest) = split_block(content.get_mut(START_LEN..)?)?;
    loop {
        let (items, behind) = split_block(rest)?;
        if items.is_empty() {
            fix_snapshot_checksums(behind);
            return Some(());
        }
        fix_item_checksums(items);
        rest = behind;
    }
}

fn split_block(bytes: &mut [u8]) -> Option<(&mut [u8], &mut [u8])> {
    let (len, rest) = bytes.split_first_chunk_mut()?;
    rest.split_at_mut_checked(u32::from_be_bytes(*len) as usize)
}

fn fix_item_checksums(mut items: &mut [u8]) {
    while let Some((item, len)) = Item::decode(items) {
        let (key, value_len) = match item {
            Item::PutRecord { key, value } => (key.to_vec(), value.len()),
            Item::PutRun { first, value } => (run::key(first).to_vec(), value.len()),
            _ => (Vec::new(), 0),
        };
        if value_len >= checksummed::HEADER_LEN {
            checksummed::write_checksum(&key, &mut items[len - value_len..len]);
        }
        items = &mut items[len..];
    }
}
