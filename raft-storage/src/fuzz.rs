//! The entry points of `make fuzz`. They treat any bytes as data that a store finds on its disk, and panic if something
//! is wrong with the result. They are in this crate because the code that they test is private.

use std::{fmt::Debug, path::Path};

use bytes::Bytes;
use raft_core::{
    ClusterId, Entry, EntryKind, HardState, LogIndex, Term, membership::Configuration,
};

pub use crate::offline::fuzz::backup_file;
use crate::{
    SnapshotSource as _,
    database::{
        Change,
        manifest::{self, ScanResult, scan},
        segments::{
            FrameId,
            frame::{self, Position, SECTOR_BYTES},
            replay::ReplayState,
        },
    },
    folder::mark,
    format::{
        StoredField, checksummed,
        records::{
            self, CURSOR_PREFIX, FolderOwner, ForcedConfiguration, MemberFolderIds, RecordsSummary,
            SnapshotPointer,
        },
        run,
    },
    snapshot::{
        format::{self, CHUNK_HEADER_LEN, TRAILER_LEN},
        reader::SnapshotReader,
    },
};

/// Decodes any stored value: a run of entries, a record, a slot of the mark file, a snapshot file, or RocksDB's list of
/// files. Everything that can be decoded must be encoded as the same value again, and lengths in the data must not be
/// trusted.
///
/// The first byte selects the type of the value. The second one determines whether the checksums are corrected, because
/// a fuzzer cannot guess them.
pub fn stored(data: &[u8]) {
    let Some(([what, flags], bytes)) = data.split_first_chunk() else {
        return;
    };
    let fix_checksums = flags & 1 != 0;
    match what % 5 {
        0 => fuzz_entries(bytes, fix_checksums),
        1 => fuzz_record(*flags, bytes, fix_checksums),
        2 => fuzz_mark_file(bytes, fix_checksums),
        3 => fuzz_snapshot(bytes, fix_checksums),
        _ => fuzz_manifest(*flags, bytes, fix_checksums),
    }
}

/// Replays segments as on startup, and reads every extent of the resulting index. An intact log must be accepted, and
/// an accepted log must contain what was written.
///
/// Checksums cannot be guessed, so the input is a list of steps of four bytes. They append items, end frames, begin
/// segments, and damage or shorten what was written.
pub fn segments(data: &[u8]) {
    let mut files: Vec<Vec<u8>> = vec![Vec::new()];
    let mut change = Change::new();
    let mut claim = FrameId::default();
    let mut is_intact = true;
    // Both lists hold the first index and the entry count of each run of entries. `written` covers the finished frames,
    // and `log` also covers the frame that is being built.
    let mut written = Vec::new();
    let mut log = Vec::<(u64, u64)>::new();
    let mut shortened = None;

    for &[step, a, b, c] in data.as_chunks().0.iter().take(200) {
        let next = log.last().map_or(1, |(first, count)| first + count);
        let segment = files.len() as u64;
        let place = usize::from(u16::from_be_bytes([a, b]));
        let file = files.last_mut().expect("there is always one");

        match step % 9 {
            0 => {
                let data = Bytes::from(vec![c; usize::from(b)]);
                let entry =
                    |index| Entry::new(Term(1), LogIndex(index), EntryKind::Command, data.clone());
                let run: Vec<_> = (next..=next + u64::from(a % 4)).map(entry).collect();
                change.put_entries(Term(1), &run.iter().collect::<Vec<_>>());
                log.push((next, run.len() as u64));
            }
            1 => {
                let from = log.drain(usize::from(a).min(log.len())..).next();
                change.delete_entries(LogIndex(from.map_or(next, |run| run.0)), LogIndex(next));
            }
            2 => change.put_record(&[a], &vec![c; usize::from(b)]),
            3 | 4 => {
                let at = Position::start_of(segment).plus(file.len());
                let number = claim.frame_number + 1;
                file.extend_from_slice(frame::encode(&mut change, 7, number, at));
                change.clear();
                claim = FrameId {
                    segment,
                    frame_number: number,
                };
                written = log.clone();
            }
            5 if !file.is_empty() => files.push(Vec::new()),
            6 if place < file.len() && c != 0 => {
                file[place] ^= c;
                is_intact = false;
            }
            7 => shortened = Some((segment as usize - 1, place)),
            // Write arbitrary bytes as the items of a frame with valid checksums.
            8 => {
                let at = Position::start_of(segment).plus(file.len());
                let mut bytes = [&[0; frame::HEADER_LEN], &data[place.min(data.len())..]].concat();
                bytes.truncate(frame::HEADER_LEN + usize::from(c));
                bytes.resize(SECTOR_BYTES, 0);
                frame::write_header(&mut bytes, 7, claim.frame_number + 1, at);
                file.extend(bytes);
                claim.frame_number += 1;
                is_intact = false;
                written.clear();
                break;
            }
            _ => {}
        }
    }

    if let Some((file, len)) = shortened {
        files[file].truncate(len);
        is_intact = false;
    }

    let mut replay = ReplayState::default();
    for (segment, file) in (1..).zip(&files) {
        replay.read_segment(segment, file);
    }
    replay.finish(claim, LogIndex::ZERO);

    let mut found = Vec::new();
    for extent in replay.index.iter_from(LogIndex::ZERO) {
        let range = extent.bytes.start as usize..extent.bytes.end as usize;
        for run in extent.decode_runs(&files[extent.segment as usize - 1][range], LogIndex::ZERO) {
            found.push(run.map(|(run, _)| (run.first.index.0, run.count.into())));
        }
    }

    assert!(
        replay.damage.is_empty() || !is_intact,
        "{:?}",
        replay.damage
    );
    if replay.damage.is_empty() && !written.is_empty() {
        assert_eq!(found, written.into_iter().map(Ok).collect::<Vec<_>>());
    }
}

/// Fuzzes the decoding of a run of entries. The input is the index of the first entry, followed by the encoded run.
fn fuzz_entries(bytes: &[u8], fix_checksums: bool) {
    let Some((first, value)) = bytes.split_first_chunk() else {
        return;
    };
    let first = LogIndex(u64::from_be_bytes(*first));
    let key = run::key(first);
    let value = Bytes::from(with_checksum(&key, value, fix_checksums));
    let Ok(header) = run::decode_header(first, &value) else {
        return;
    };
    assert_eq!(run::first_index_from_key(&key), Some(header.first.index));

    let read = |from: LogIndex| {
        let mut entries = Vec::new();
        let read = run::decode(header, &value, from, |entry| {
            entries.push(entry);
            true
        });
        read.map(|()| entries)
    };
    let configurations = run::configurations(header, &value);
    let Ok(entries) = read(first) else {
        return;
    };

    assert_eq!(entries.len(), header.count as usize);
    let last = entries.last().map(|entry| entry.id.index);
    assert_eq!(last, Some(header.last_index()));
    let rest: Vec<Entry> = entries[entries.len() / 2..].to_vec();
    assert_eq!(read(rest[0].id.index), Ok(rest));

    let of_that_kind = |entry: &&Entry| entry.kind == EntryKind::Configuration;
    let expected: Vec<_> = entries
        .iter()
        .filter(of_that_kind)
        .map(|entry| (entry.id.index, &entry.data[..]))
        .collect();
    assert_eq!(configurations, Ok(expected));

    let mut again = Vec::new();
    let run: Vec<&Entry> = entries.iter().collect();
    run::encode(header.term_before, &run, &mut again);
    assert!(again[1..] == value[1..] || value[0] != again[0]);
}

fn fuzz_record(flags: u8, bytes: &[u8], fix_checksums: bool) {
    let name = match flags >> 1 & 15 {
        0 => "identity",
        1 => "hard_state",
        2 => "cluster",
        3 => "members",
        4 => "snapshot",
        5 => "forced",
        6 => "records",
        8 => "known",
        _ => "cursor/name",
    };
    let key = records::key(name);
    let value = with_checksum(&key, bytes, fix_checksums);

    let fine = records::check_record(&key, &value).is_ok();
    let read = match name {
        "identity" => round_trips::<FolderOwner>(&key, &value),
        "hard_state" => round_trips::<HardState>(&key, &value),
        "cluster" => round_trips::<ClusterId>(&key, &value),
        "known" => round_trips::<Configuration>(&key, &value),
        "members" => round_trips::<MemberFolderIds>(&key, &value),
        "snapshot" => round_trips::<SnapshotPointer>(&key, &value),
        "forced" => round_trips::<ForcedConfiguration>(&key, &value),
        "records" => round_trips::<RecordsSummary>(&key, &value),
        cursor => cursor.starts_with(CURSOR_PREFIX) && round_trips::<LogIndex>(&key, &value),
    };
    assert_eq!(fine, read);

    // Also use the input as a key, because keys are decoded too, and can contain any bytes.
    let _ = records::check_record(bytes, &value);
    let _ = run::first_index_from_key(bytes);
}

/// Returns whether the record can be decoded, and checks that it is encoded as the same value again.
fn round_trips<T: StoredField + Debug + PartialEq>(key: &[u8], value: &[u8]) -> bool {
    let Ok(record) = records::decode::<T>(key, value) else {
        return false;
    };
    assert_eq!(
        records::decode(key, &records::encode(key, &record)),
        Ok(record)
    );
    true
}

fn fuzz_mark_file(bytes: &[u8], fix_checksums: bool) {
    let mut body = bytes.to_vec();
    body.resize(mark::COPY_LEN - mark::MAGIC.len(), 0);
    let value = with_checksum(mark::MAGIC, &body, fix_checksums);
    let slot = [mark::MAGIC, &value]
        .concat()
        .try_into()
        .expect("as long as a slot");
    if let Ok((sequence, record)) = mark::decode(&slot) {
        let again = mark::encode(sequence, &record).try_into();
        let again = mark::decode(&again.expect("as long as a slot"));
        assert_eq!(again, Ok((sequence, record)));
    }
}

/// Fuzzes the reading of a snapshot file. The input is the length of the header, the header, a chunk, and the content
/// of the trailer.
fn fuzz_snapshot(bytes: &[u8], fix_checksums: bool) {
    let mut file = bytes.to_vec();
    if fix_checksums {
        fix_snapshot_checksums(&mut file);
    }

    let info = |source: &SnapshotReader| source.info().clone();
    let Some(source) = open_from_bytes(&file) else {
        return;
    };
    let info = info(&source);
    assert!(info.bytes <= file.len() as u64, "bytes that are not there");

    let mut state = 0;
    for number in 0..info.chunks() {
        match source.read_chunk(number) {
            Ok(chunk) => state += chunk.len() as u64,
            Err(_) => return,
        }
    }
    assert_eq!(state, info.bytes);
    assert!(source.read_chunk(info.chunks()).is_err());
    assert!(source.read_chunk(u64::MAX).is_err());

    // Encoding the header and the trailer again gives the same bytes.
    let header = format::encode_header(&info);
    let read = format::read_header(&header[12..]).map(|read| (read.meta, read.cluster, read.id));
    assert_eq!(read, Ok((info.meta.clone(), info.cluster, info.id)));
    assert_eq!(
        format::read_trailer(info.id, &format::encode_trailer(&info)),
        Ok(info.bytes)
    );
}

fn open_from_bytes(bytes: &[u8]) -> Option<SnapshotReader> {
    let mut file = crate::platform::anonymous_file().expect("a temporary file");
    std::io::Write::write_all(&mut file, bytes).expect("a write to a temporary file");
    SnapshotReader::from_file(file, Path::new("snapshot")).ok()
}

/// Corrects the checksums of a snapshot file with one chunk, as far as the file is long enough to contain them.
pub(crate) fn fix_snapshot_checksums(file: &mut [u8]) {
    let Some((start, rest)) = file.split_first_chunk_mut::<12>() else {
        return;
    };
    start[..8].copy_from_slice(format::MAGIC);
    let header_len = usize::from(u16::from_be_bytes([start[10], start[11]]));
    start[8..10].fill(0);

    let Some((header, rest)) = rest.split_at_mut_checked(header_len) else {
        return;
    };
    if header.len() < checksummed::HEADER_LEN {
        return;
    }
    checksummed::write_checksum(format::MAGIC, header);

    let Ok(info) = format::read_header(header) else {
        return;
    };
    let Some((chunk, trailer)) = rest.split_last_chunk_mut::<TRAILER_LEN>() else {
        return;
    };
    trailer[..4].fill(0xff);
    let sum = format::chunk_checksum(info.id, u64::MAX, &trailer[8..]);
    trailer[4..8].copy_from_slice(&sum.to_be_bytes());

    if let Some((header, data)) = chunk.split_first_chunk_mut::<CHUNK_HEADER_LEN>() {
        *header = format::chunk_header(info.id, 0, data);
    }
}

/// Returns a value as it is stored under `key`: the version, the checksum and the body.
fn with_checksum(key: &[u8], bytes: &[u8], fix_checksums: bool) -> Vec<u8> {
    let mut value = bytes.to_vec();
    if fix_checksums && value.len() >= checksummed::HEADER_LEN {
        checksummed::write_checksum(key, &mut value);
    }
    value
}

/// Fuzzes the scan of RocksDB's MANIFEST. Depending on `flags`, a record that fills most of a block is put before the
/// input.
fn fuzz_manifest(flags: u8, bytes: &[u8], fix_checksums: bool) {
    let mut list = Vec::new();
    if flags & 2 != 0 {
        let left = usize::from(flags >> 2);
        let data = vec![flags; manifest::BLOCK_LEN - manifest::RECORD_HEADER_LEN - left];
        list.extend_from_slice(&[0; 4]);
        list.extend_from_slice(&(data.len() as u16).to_le_bytes());
        list.push(manifest::FULL_RECORD);
        list.extend_from_slice(&data);
    }
    list.extend_from_slice(bytes);
    if fix_checksums {
        fix_manifest_checksums(&mut list);
    }

    let scanned = |list: &[u8]| scan(list).expect("memory can be read");
    let ScanResult {
        valid_len: end,
        invalid_at,
    } = scanned(&list);
    let len = list.len() as u64;
    assert!(end <= len && invalid_at.is_none_or(|invalid_at| (end..len).contains(&invalid_at)));

    // After the MANIFEST is truncated at its last complete record, it must contain no invalid data.
    let invalid_at = None;
    assert_eq!(
        scanned(&list[..end as usize]),
        ScanResult {
            valid_len: end,
            invalid_at
        }
    );
}

/// Corrects the checksums of the records, block by block.
fn fix_manifest_checksums(list: &mut [u8]) {
    for mut block in list.chunks_mut(manifest::BLOCK_LEN) {
        while let Some((header, rest)) =
            block.split_first_chunk_mut::<{ manifest::RECORD_HEADER_LEN }>()
        {
            let len = usize::from(u16::from_le_bytes([header[4], header[5]]));
            let Some((data, behind)) = rest.split_at_mut_checked(len) else {
                break;
            };
            let sum = manifest::masked_checksum(header[6], data);
            header[..4].copy_from_slice(&sum.to_le_bytes());
            block = behind;
        }
    }
}
