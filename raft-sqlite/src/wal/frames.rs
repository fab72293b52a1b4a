//! Verifies the frames of the WAL. A frame is a page with a header. SQLite verifies its checksums of the frames only when it
//! recovers the WAL, and then silently drops everything from the first damaged frame on.
//!
//! The [VFS](crate::ffi) remembers a hash of each page that it writes to the WAL, and compares each read with that hash. A frame
//! from an earlier process or from another program is verified with SQLite's checksum, which needs further reads.
//!
//! Dropping frames is harmless, because the node applies their commands again. But if some of them were already copied, the
//! database would mix two states. So the file `db-copied` records how many frames a copy may have moved into the database.
//!
//! Invariants:
//! - A copy writes nothing if a frame that it needs is damaged.
//! - A database does not open if its WAL has lost a frame that may have been copied.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::sync::{PoisonError, RwLock};

use raft_actor::Damage;
use twox_hash::XxHash3_64;

use crate::checksum::MIN_PAGE_BYTES;

const FILE_HEADER_BYTES: usize = 32;
const FRAME_HEADER_BYTES: usize = 24;
/// Both kinds of header end with SQLite's checksum of the WAL up to that point.
const CHECKSUM_BYTES: usize = 8;
/// Before a copy, neighbouring frames are read together, up to this size.
const MAX_READ_BYTES: usize = 128 << 10;
/// The salt, the number of frames, and a hash of both.
const RECORD_BYTES: usize = 24;

/// Fills a buffer from an offset in the WAL. Fails with [`ErrorKind::UnexpectedEof`] beyond the end.
pub(crate) type ReadAt<'a> = &'a dyn Fn(&mut [u8], u64) -> io::Result<()>;
/// The random bytes that all frames have from one restart of the WAL to the next.
pub(crate) type Salt = [u8; 8];

/// What all connections of a node know about the frames in its WAL.
pub(crate) struct Frames {
    /// For each frame, the hash of the page that this process has last written there, or 0.
    hashes: RwLock<Vec<u64>>,
    /// The file `db-copied`.
    record: File,
}

/// The frames that SQLite is about to copy into the database. The first frame of the WAL has the number 0.
pub(crate) struct PlannedCopy {
    pub(crate) salt: Salt,
    pub(crate) page_bytes: usize,
    pub(crate) first_frame: usize,
    /// The number of the page in each frame.
    pub(crate) page_numbers: Vec<u32>,
}

impl Frames {
    /// Checks the WAL that an earlier process has left. Call this before SQLite opens the database.
    pub(crate) fn open(database: &Path, wal: &Path) -> io::Result<Self> {
        let mut path = database.as_os_str().to_owned();
        path.push("-copied");
        let mut record = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;

        let mut bytes = Vec::new();
        record.read_to_end(&mut bytes)?;
        if bytes.is_empty() {
            // A copy then needs no free space for its record.
            record.write_all(&[0; RECORD_BYTES])?;
        }

        if let Some((salt, count)) = decode_record(&bytes)
            && wal.try_exists()?
            && has_lost_frames(&File::open(wal)?, salt, count)?
        {
            let wal = wal.display();
            return Err(Damage::File.error(format_args!(
                "{wal} is damaged, and the database has only some of its pages"
            )));
        }

        Ok(Self {
            hashes: RwLock::default(),
            record,
        })
    }

    /// Receives each write to the WAL.
    pub(crate) fn on_write(&self, bytes: &[u8], offset: u64) {
        let Some(frame) = frame_of_page(bytes.len(), offset) else {
            return;
        };

        let hash = XxHash3_64::oneshot(bytes);
        let mut hashes = self.hashes.write().unwrap_or_else(PoisonError::into_inner);
        if hashes.len() <= frame {
            hashes.resize(frame + 1, 0);
        }
        hashes[frame] = hash;
    }

    /// Whether the result of a read from the WAL may be used.
    pub(crate) fn is_intact(&self, bytes: &[u8], offset: u64, wal: ReadAt<'_>) -> io::Result<bool> {
        if let Some(frame) = frame_of_page(bytes.len(), offset) {
            return self.has_page(frame, bytes, wal);
        }

        // SQLite reads whole frames to sign them again after it has overwritten one. A recovery also does that, but it reads
        // unknown frames, and must get to see those that a crash has left incomplete.
        if let Some(page) = bytes.get(FRAME_HEADER_BYTES..)
            && let Some(frame) = frame_of_page(page.len(), offset + FRAME_HEADER_BYTES as u64)
            && self.hash_of(frame).is_some()
        {
            return self.has_page(frame, page, wal);
        }
        Ok(true)
    }

    fn hash_of(&self, frame: usize) -> Option<u64> {
        let hashes = self.hashes.read().unwrap_or_else(PoisonError::into_inner);
        hashes.get(frame).copied().filter(|hash| *hash != 0)
    }

    fn has_page(&self, frame: usize, page: &[u8], wal: ReadAt<'_>) -> io::Result<bool> {
        if self.hash_of(frame) == Some(XxHash3_64::oneshot(page)) {
            return Ok(true);
        }

        Ok(match FileHeader::read(wal)? {
            // Before SQLite knows the size of the pages, it reads the start of the first one.
            Some(header) if header.page_bytes != page.len() => true,
            Some(header) => header.has_signed(frame as u64, page, wal)?,
            None => false,
        })
    }

    /// Returns whether the copy may begin, and records it if so. The WAL must be synced.
    pub(crate) fn prepare_copy(&self, copy: &PlannedCopy, wal: ReadAt<'_>) -> io::Result<bool> {
        let end = copy.first_frame + copy.page_numbers.len();

        // Only the last frame of each page is copied, so an earlier one may be damaged.
        let last_frames: BTreeMap<_, _> =
            copy.page_numbers.iter().zip(copy.first_frame..).collect();
        let mut needed: Vec<_> = last_frames.into_values().collect();
        needed.sort_unstable();

        let frame_bytes = FRAME_HEADER_BYTES + copy.page_bytes;
        let mut buffer = vec![0; MAX_READ_BYTES];
        let runs = needed.chunk_by(|frame, next| frame + 1 == *next);
        for run in runs.flat_map(|run| run.chunks(MAX_READ_BYTES / frame_bytes)) {
            let bytes = &mut buffer[..run.len() * frame_bytes];
            wal(bytes, frame_offset(run[0] as u64, copy.page_bytes))?;

            for (frame, bytes) in run.iter().zip(bytes.chunks(frame_bytes)) {
                if !self.has_page(*frame, &bytes[FRAME_HEADER_BYTES..], wal)? {
                    return Ok(false);
                }
            }
        }

        let mut record = &self.record;
        record.rewind()?;
        record.write_all(&encode_record(copy.salt, end as u64))?;
        record.sync_data()?;
        Ok(true)
    }
}

fn encode_record(salt: Salt, frames: u64) -> Vec<u8> {
    let mut record = [salt, frames.to_be_bytes()].concat();
    record.extend(XxHash3_64::oneshot(&record).to_be_bytes());
    record
}

fn decode_record(record: &[u8]) -> Option<(Salt, u64)> {
    let (&[salt, frames, _], []) = record.as_chunks() else {
        return None;
    };
    let frames = u64::from_be_bytes(frames);
    (record == encode_record(salt, frames)).then_some((salt, frames))
}

/// Whether the WAL still has the frames with this salt, and one of the first `count` is damaged or missing.
fn has_lost_frames(file: &File, salt: Salt, count: u64) -> io::Result<bool> {
    let wal = |buffer: &mut [u8], offset| {
        let mut file = file;
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(buffer)
    };

    let file_bytes = file.metadata()?.len();
    if file_bytes < (FILE_HEADER_BYTES + FRAME_HEADER_BYTES) as u64 {
        return Ok(false);
    }

    let Some(header) = FileHeader::read(&wal)? else {
        let mut first = [0; FRAME_HEADER_BYTES];
        wal(&mut first, FILE_HEADER_BYTES as u64)?;
        return Ok(first[8..16] == salt);
    };
    if header.salt != salt {
        return Ok(false);
    }
    if file_bytes < frame_offset(count, header.page_bytes) {
        return Ok(true);
    }

    let mut page = vec![0; header.page_bytes];
    for frame in 0..count {
        wal(&mut page, page_offset(frame, header.page_bytes))?;
        if !header.has_signed(frame, &page, &wal)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn frame_offset(frame: u64, page_bytes: usize) -> u64 {
    FILE_HEADER_BYTES as u64 + frame * (FRAME_HEADER_BYTES + page_bytes) as u64
}

pub(crate) fn page_offset(frame: u64, page_bytes: usize) -> u64 {
    frame_offset(frame, page_bytes) + FRAME_HEADER_BYTES as u64
}

/// Returns the frame whose page has this length and offset, or `None` if no page can have them.
fn frame_of_page(len: usize, offset: u64) -> Option<usize> {
    if len < MIN_PAGE_BYTES || !len.is_power_of_two() {
        return None;
    }

    let start = offset.checked_sub((FILE_HEADER_BYTES + FRAME_HEADER_BYTES) as u64)?;
    let frame_bytes = (FRAME_HEADER_BYTES + len) as u64;
    start
        .is_multiple_of(frame_bytes)
        .then_some((start / frame_bytes) as usize)
}

fn number_at(bytes: &[u8], offset: usize) -> u32 {
    let (numbers, _) = bytes[offset..].as_chunks();
    u32::from_be_bytes(numbers[0])
}

/// The header of the WAL, as <https://sqlite.org/fileformat2.html#wal_file_format> describes it.
struct FileHeader {
    is_big_endian: bool,
    page_bytes: usize,
    salt: Salt,
}

impl FileHeader {
    /// Returns `None` if the header is damaged.
    fn read(wal: ReadAt<'_>) -> io::Result<Option<Self>> {
        let mut fields = [[0; 8]; FILE_HEADER_BYTES / 8];
        match wal(fields.as_flattened_mut(), 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }

        let [magic, sizes, salt, checksum] = fields;
        let header = Self {
            is_big_endian: number_at(&magic, 0) & 1 == 1,
            page_bytes: number_at(&sizes, 0) as usize,
            salt,
        };
        let computed = header.add_to_checksum([0; CHECKSUM_BYTES], fields[..3].as_flattened());
        Ok((computed == checksum && header.page_bytes >= MIN_PAGE_BYTES).then_some(header))
    }

    /// Whether the header of `frame` has SQLite's checksum for `page`. That checksum continues the one in the previous header.
    fn has_signed(&self, frame: u64, page: &[u8], wal: ReadAt<'_>) -> io::Result<bool> {
        let end_of_previous_header = match frame.checked_sub(1) {
            Some(previous) => page_offset(previous, self.page_bytes),
            None => FILE_HEADER_BYTES as u64,
        };
        let mut previous = [0; CHECKSUM_BYTES];
        wal(
            &mut previous,
            end_of_previous_header - CHECKSUM_BYTES as u64,
        )?;

        let mut fields = [[0; 8]; FRAME_HEADER_BYTES / 8];
        wal(
            fields.as_flattened_mut(),
            frame_offset(frame, self.page_bytes),
        )?;
        let [numbers, salt, checksum] = fields;

        let computed = self.add_to_checksum(self.add_to_checksum(previous, &numbers), page);
        Ok(salt == self.salt && computed == checksum)
    }

    fn add_to_checksum(
        &self,
        checksum: [u8; CHECKSUM_BYTES],
        bytes: &[u8],
    ) -> [u8; CHECKSUM_BYTES] {
        let decode = if self.is_big_endian {
            u32::from_be_bytes
        } else {
            u32::from_le_bytes
        };
        let mut first = number_at(&checksum, 0);
        let mut second = number_at(&checksum, 4);

        let (words, _) = bytes.as_chunks();
        let (pairs, _) = words.as_chunks();
        for &[a, b] in pairs {
            first = first.wrapping_add(decode(a)).wrapping_add(second);
            second = second.wrapping_add(decode(b)).wrapping_add(first);
        }
        (u64::from(first) << 32 | u64::from(second)).to_be_bytes()
    }
}
