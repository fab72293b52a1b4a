//! The files with the node's [outcomes](crate::LogStore::save_outcomes).
//!
//! Large outcomes change little from one save to the next. So a save usually writes only a *patch*: the blocks that differ
//! from the file `outcomes`. Without the patch, that file has earlier outcomes, which are still true.
//!
//! Invariants:
//! - The checksum covers the cluster's id. A recovery and a restore change that id, so the file stops counting, whichever
//!   release of the tools has run.
//! - The checksum of a patch covers the outcomes to which it applies.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use bytes::Buf as _;
use raft_core::ClusterId;

use super::files::private_file_options;
use crate::format::checksummed;

const FILE: &str = "outcomes";
const PATCH_FILE: &str = "outcomes-patch";
const NEW_FILE: &str = "outcomes.new";
const BLOCK_BYTES: usize = 256;
/// Outcomes up to this size are always written whole, and so are those whose patch would be larger.
const MAX_PATCH_BYTES: usize = 4000;

/// Saves outcomes, and remembers those that it has last written whole.
#[derive(Default)]
pub(crate) struct OutcomesWriter {
    whole: Option<Whole>,
}

struct Whole {
    cluster: ClusterId,
    outcomes: Vec<u8>,
    patch_key: Vec<u8>,
}

impl OutcomesWriter {
    pub(super) fn save(
        &mut self,
        dir: &Path,
        cluster: ClusterId,
        outcomes: &[u8],
    ) -> io::Result<()> {
        if outcomes.len() > MAX_PATCH_BYTES
            && let Some(whole) = self.whole.as_ref().filter(|it| it.cluster == cluster)
            && let Some(patch) = create_patch(&whole.outcomes, outcomes)
        {
            return replace(dir, PATCH_FILE, &whole.patch_key, &patch);
        }

        self.whole = None;
        replace(dir, FILE, &cluster.0.to_be_bytes(), outcomes)?;
        // The old patch would apply again if the new outcomes were the same as the old whole ones.
        match fs::remove_file(dir.join(PATCH_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }

        self.whole = Some(Whole {
            cluster,
            outcomes: outcomes.to_vec(),
            patch_key: patch_key(cluster, outcomes),
        });
        Ok(())
    }
}

pub(super) fn load(dir: &Path, cluster: ClusterId) -> Option<Vec<u8>> {
    let whole = read(dir, FILE, &cluster.0.to_be_bytes())?;
    let patched = read(dir, PATCH_FILE, &patch_key(cluster, &whole))
        .and_then(|patch| apply_patch(&whole, &patch));
    Some(patched.unwrap_or(whole))
}

fn patch_key(cluster: ClusterId, whole: &[u8]) -> Vec<u8> {
    [
        &cluster.0.to_be_bytes()[..],
        &crc32c::crc32c(whole).to_be_bytes(),
    ]
    .concat()
}

fn replace(dir: &Path, name: &str, key: &[u8], content: &[u8]) -> io::Result<()> {
    let mut value = Vec::new();
    checksummed::begin_value(&mut value);
    value.extend_from_slice(content);
    checksummed::write_checksum(key, &mut value);

    let new = dir.join(NEW_FILE);
    let mut file = private_file_options()
        .create(true)
        .truncate(true)
        .open(&new)?;
    file.write_all(&value)?;
    fs::rename(new, dir.join(name))
}

fn read(dir: &Path, name: &str, key: &[u8]) -> Option<Vec<u8>> {
    let value = fs::read(dir.join(name)).ok()?;
    Some(checksummed::verify(key, &value).ok()?.to_vec())
}

/// Returns the length of `new`, followed by the offset and the bytes of each block that differs. Returns `None` if that
/// exceeds [`MAX_PATCH_BYTES`].
fn create_patch(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let mut patch = u32::try_from(new.len()).ok()?.to_be_bytes().to_vec();
    for (offset, block) in (0..).step_by(BLOCK_BYTES).zip(new.chunks(BLOCK_BYTES)) {
        if old.get(offset..offset + block.len()) != Some(block) {
            patch.extend((offset as u32).to_be_bytes());
            patch.extend(block);
        }
        if patch.len() > MAX_PATCH_BYTES {
            return None;
        }
    }
    Some(patch)
}

fn apply_patch(old: &[u8], mut patch: &[u8]) -> Option<Vec<u8>> {
    let len = patch.try_get_u32().ok()? as usize;
    if len > old.len() + patch.len() {
        return None;
    }

    let mut new = old.to_vec();
    new.resize(len, 0);
    while let Ok(offset) = patch.try_get_u32() {
        let block = new
            .get_mut(offset as usize..)?
            .chunks_mut(BLOCK_BYTES)
            .next()?;
        patch.try_copy_to_slice(block).ok()?;
    }
    Some(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_and_that_of_another_cluster_count_as_none() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        assert_eq!(load(dir, ClusterId(1)), None);

        let mut writer = OutcomesWriter::default();
        writer.save(dir, ClusterId(1), b"a longer value").unwrap();
        writer.save(dir, ClusterId(1), b"second").unwrap();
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

    #[test]
    fn a_patch_gives_back_every_change_and_counts_only_for_its_own_outcomes() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let mut writer = OutcomesWriter::default();
        let mut rng = fastrand::Rng::with_seed(1);
        let mut outcomes = vec![7; 20_000];

        let mut patch_count = 0;
        for _ in 0..300 {
            outcomes.resize_with(outcomes.len() + rng.usize(..500) - 220, || rng.u8(..));
            let position = rng.usize(..outcomes.len());
            outcomes[position] ^= 1;

            writer.save(dir, ClusterId(1), &outcomes).unwrap();
            assert!(load(dir, ClusterId(1)).unwrap() == outcomes);
            patch_count += usize::from(dir.join(PATCH_FILE).exists());
        }
        assert!((200..300).contains(&patch_count), "{patch_count}");

        // The previous release replaces only the whole outcomes.
        for last in [0, 1] {
            outcomes.push(last);
            writer.save(dir, ClusterId(1), &outcomes).unwrap();
        }
        let other = vec![8; outcomes.len()];
        replace(dir, FILE, &ClusterId(1).0.to_be_bytes(), &other).unwrap();
        assert!(load(dir, ClusterId(1)).unwrap() == other);
    }
}
