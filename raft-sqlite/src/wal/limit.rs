//! Chooses the size at which the WAL is copied. With a larger WAL, a pass writes more neighbouring pages
//! together, and the writer waits for fewer last passes.
//!
//! Invariant: the WAL exceeds its minimum only in space that neither a snapshot nor the log with its default settings
//! could use.

use std::path::Path;

pub(super) const MIN_COPY_BYTES: u64 = 16 << 20;
/// A stop, a start after a kill, and a restore copy the whole WAL.
const MAX_COPY_BYTES: u64 = 128 << 20;
/// The log keeps its default margin of 1 GiB only if it has three times that space.
const LOG_SPACE_BYTES: u64 = 3 << 30;
/// A snapshot needs at most this many times the size of the database and the WAL.
const SNAPSHOT_FACTOR: u64 = 3;

/// Returns the limit for the database in `file`. If a size is not known, it is the minimum.
pub(super) fn measure(file: &Path) -> u64 {
    let database_bytes = file.metadata().map_or(0, |it| it.len());
    let free_bytes = file.parent().and_then(raft_actor::free_bytes);
    copy_bytes(database_bytes, free_bytes.unwrap_or(0))
}

fn copy_bytes(database_bytes: u64, free_bytes: u64) -> u64 {
    let spare = free_bytes.saturating_sub(LOG_SPACE_BYTES + SNAPSHOT_FACTOR * database_bytes);
    // The WAL can reach twice its limit, and needs space for itself and in a snapshot.
    let bytes = (database_bytes / 2).min(spare / (2 * (1 + SNAPSHOT_FACTOR)));
    // With whole steps, the limit rarely changes.
    (bytes - bytes % MIN_COPY_BYTES).clamp(MIN_COPY_BYTES, MAX_COPY_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_limit_follows_the_database_and_the_spare_space() {
        for (database, free, expected) in [
            (0, 100_000, 16),
            (63, 100_000, 16),
            (64, 100_000, 32),
            (200, 100_000, 96),
            (10_000, 100_000, 128),
            (1000, 0, 16),
            (1000, 3000 + 3072 + 255, 16),
            (1000, 3000 + 3072 + 256, 32),
            (1000, 3000 + 3072 + 1024, 128),
        ] {
            let bytes = copy_bytes(database * MIB, free * MIB);
            assert_eq!(bytes, expected * MIB, "{database} MiB, {free} MiB free");
        }
    }

    /// The manual asks for four times the database, and 1.25 GiB for the log.
    #[test]
    fn the_wal_does_not_grow_on_a_disk_of_the_recommended_size() {
        for database in (20..42).map(|power| 1 << power) {
            let free = 3 * database + 1280 * MIB;
            assert_eq!(copy_bytes(database, free), MIN_COPY_BYTES);
        }
    }
}
