//! The checksums of a database's pages. The [VFS](crate::ffi) writes and verifies them.
//!
//! SQLite can reserve some bytes at the end of each page, and then ignores them. The last 8 hold the XXH3 hash of the rest
//! of the page plus the page's offset in the file, in little-endian order. So any SQLite can still read the file.
//!
//! Invariants:
//! - A node's database has checksums if and only if its marker, the empty file `db-checksums`, exists. The header cannot
//!   decide that, because it can be damaged, and because other programs write pages without updating their checksums.
//! - Only a new file gets checksums. In a file without reserved bytes, they would overwrite data.
//! - The pages in the WAL are never changed, because SQLite has its own checksums for them. A page gets its checksum when it
//!   is copied into the database.
//! - A copy of a damaged page never gets a valid checksum, unless the page is not in use.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use twox_hash::XxHash3_64;

use crate::wal::SYNC_BYTES;

pub(crate) const CHECKSUM_BYTES: usize = 8;
/// SQLite reads and writes whole pages, except for the header of the file, which is shorter than any page.
pub(crate) const MIN_PAGE_BYTES: usize = 512;
/// Replaces the checksum of a damaged page on its way into a copy, and stays there.
const DAMAGED: [u8; CHECKSUM_BYTES] = *b"damaged!";
/// Replaces the checksum of the first page in a copy whose checksums are not maintained.
const ABSENT: [u8; CHECKSUM_BYTES] = [0; CHECKSUM_BYTES];

fn marker(database: &Path) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push("-checksums");
    path.into()
}

/// Whether the marker of `database` exists.
pub(crate) fn is_on(database: &Path) -> io::Result<bool> {
    marker(database).try_exists()
}

/// Creates the marker of a new database, whose pages must already have their checksums.
pub(crate) fn turn_on(database: &Path) -> io::Result<()> {
    File::create(marker(database)).map(drop)
}

/// Deletes a marker whose database is lost. SQLite would create a new one, without reserved bytes.
pub(crate) fn remove_stray_marker(database: &Path) -> io::Result<()> {
    let is_lost = !database.try_exists()? || database.metadata()?.len() == 0;
    if is_lost && is_on(database)? {
        std::fs::remove_file(marker(database))?;
    }
    Ok(())
}

fn compute(content: &[u8], offset: u64) -> [u8; CHECKSUM_BYTES] {
    XxHash3_64::oneshot(content)
        .wrapping_add(offset)
        .to_le_bytes()
}

fn split(page: &mut [u8]) -> (&mut [u8], &mut [u8]) {
    page.split_at_mut(page.len() - CHECKSUM_BYTES)
}

pub(crate) fn is_intact(page: &[u8], offset: u64) -> bool {
    let (content, checksum) = page.split_at(page.len() - CHECKSUM_BYTES);
    checksum == compute(content, offset)
}

pub(crate) fn mark_as_damaged(page: &mut [u8]) {
    let (_, checksum) = split(page);
    checksum.copy_from_slice(&DAMAGED);
}

/// Updates the checksum of a page, unless it is [marked as damaged](mark_as_damaged).
pub(crate) fn update(page: &mut [u8], offset: u64) {
    if !page.ends_with(&DAMAGED) {
        overwrite(page, offset);
    }
}

fn overwrite(page: &mut [u8], offset: u64) {
    let (content, checksum) = split(page);
    checksum.copy_from_slice(&compute(content, offset));
}

/// Reads the first page of a file. Returns `None` if its pages have no room for checksums.
fn read_first_page(mut file: &File) -> io::Result<Option<Vec<u8>>> {
    let mut header = [0; 21];
    file.rewind()?;
    file.read_exact(&mut header)?;

    let page_bytes = match u16::from_be_bytes([header[16], header[17]]) {
        1 => 1 << 16,
        bytes => usize::from(bytes),
    };
    let reserved_bytes = usize::from(header[20]);
    if reserved_bytes < CHECKSUM_BYTES || page_bytes < MIN_PAGE_BYTES {
        return Ok(None);
    }

    let mut page = vec![0; page_bytes];
    file.rewind()?;
    file.read_exact(&mut page)?;
    Ok(Some(page))
}

/// Notes in a closed copy that its checksums are not maintained. An imported file can have outdated ones.
pub(crate) fn mark_as_absent(mut copy: &File) -> io::Result<()> {
    if let Some(page) = read_first_page(copy)? {
        copy.seek(SeekFrom::Start((page.len() - CHECKSUM_BYTES) as u64))?;
        copy.write_all(&ABSENT)?;
    }
    Ok(())
}

/// Whether a snapshot of library version 4 or later has checksums. Its own checksum has protected the header.
pub(crate) fn is_in_snapshot(snapshot: &File) -> io::Result<bool> {
    Ok(read_first_page(snapshot)?.is_some_and(|page| !page.ends_with(&ABSENT)))
}

/// Writes the checksums of all pages of a closed file that has passed its checks. `between_steps` can cancel that.
pub(crate) fn write_all(
    mut file: &File,
    between_steps: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    let page_bytes = read_first_page(file)?
        .ok_or_else(|| io::Error::other("the pages have no room for checksums"))?
        .len();

    let mut pages = Vec::new();
    let mut offset = 0;
    loop {
        pages.clear();
        file.seek(SeekFrom::Start(offset))?;
        if file.take(SYNC_BYTES).read_to_end(&mut pages)? == 0 {
            return Ok(());
        }

        file.seek(SeekFrom::Start(offset))?;
        for page in pages.chunks_exact_mut(page_bytes) {
            overwrite(page, offset);
            offset += page_bytes as u64;
        }
        if !pages.len().is_multiple_of(page_bytes) {
            return Err(io::Error::other("the file ends inside a page"));
        }

        file.write_all(&pages)?;
        file.sync_data()?;
        between_steps()?;
    }
}
