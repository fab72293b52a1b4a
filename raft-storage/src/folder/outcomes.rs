//! The file with the node's [outcomes](crate::LogStore::save_outcomes).
//!
//! Invariant: the checksum covers the cluster's id. A recovery and a restore change that id, so the file stops counting,
//! whichever release of the tools has run.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use raft_core::ClusterId;

use super::files::private_file_options;
use crate::format::checksummed;

const FILE: &str = "outcomes";
const NEW_FILE: &str = "outcomes.new";

pub(super) fn save(dir: &Path, cluster: ClusterId, outcomes: &[u8]) -> io::Result<()> {
    let mut value = Vec::new();
    checksummed::begin_value(&mut value);
    value.extend_from_slice(outcomes);
    checksummed::write_checksum(&cluster.0.to_be_bytes(), &mut value);

    let new = dir.join(NEW_FILE);
    let mut file = private_file_options()
        .create(true)
        .truncate(true)
        .open(&new)?;
    file.write_all(&value)?;
    fs::rename(new, dir.join(FILE))
}

pub(super) fn load(dir: &Path, cluster: ClusterId) -> Option<Vec<u8>> {
    let value = fs::read(dir.join(FILE)).ok()?;
    let outcomes = checksummed::verify(&cluster.0.to_be_bytes(), &value).ok()?;
    Some(outcomes.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_and_that_of_another_cluster_count_as_none() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        assert_eq!(load(dir, ClusterId(1)), None);

        save(dir, ClusterId(1), b"a longer value").unwrap();
        save(dir, ClusterId(1), b"second").unwrap();
        assert_eq!(load(dir, ClusterId(1)).unwrap(), b"second");
        assert_eq!(load(dir, ClusterId(2)), None);

        let intact = fs::read(dir.join(FILE)).unwrap();
        for position in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[position] ^= 1;
            for damaged in [&flipped[..], &intact[..position]] {
                fs::write(dir.join(FILE), damaged).unwrap();
                assert_eq!(load(dir, ClusterId(1)), None);
            }
        }
    }
}
