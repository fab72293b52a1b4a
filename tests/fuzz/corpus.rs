//! Runs a fuzz target on its committed corpus, without a fuzzer.
//!
//! The tests of `sim` include this file for the target `step`. `scripts/fuzz` packs a target's inputs into
//! the tar archive `corpus/TARGET.tar`. The archive is not compressed, because git already compresses it.

/// Runs `target` on every file of the archive.
pub(super) fn replay_corpus(archive: &[u8], target: fn(&[u8])) {
    let inputs = files_in_tar(archive);
    assert!(!inputs.is_empty());
    inputs.into_iter().for_each(target);
}

fn files_in_tar(mut archive: &[u8]) -> Vec<&[u8]> {
    const TAR_BLOCK_BYTES: usize = 512;
    let mut files = Vec::new();
    // Each file has one header block, followed by its contents padded to whole blocks. Zero blocks end the archive.
    while let Some((header, rest)) = archive.split_first_chunk::<TAR_BLOCK_BYTES>()
        && header[0] != 0
    {
        let size = std::str::from_utf8(&header[124..135]).expect("octal digits");
        let size = usize::from_str_radix(size, 8).expect("the size of a file");
        let (blocks, behind) = rest.split_at(size.next_multiple_of(TAR_BLOCK_BYTES));
        files.push(&blocks[..size]);
        archive = behind;
    }
    files
}
