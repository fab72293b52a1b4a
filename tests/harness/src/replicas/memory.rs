//! The memory usage of a process, as reported by the kernel.

use std::fs;

use anyhow::{Context as _, Result};

/// The memory usage of a process, in KiB.
#[derive(Clone, Copy, Debug)]
pub struct MemoryUsage {
    /// Resident memory that is not backed by a file, such as the heap.
    pub anonymous_kib: u64,
    /// The peak resident memory since the process started or [`reset_peak_memory`] was called.
    pub peak: u64,
    /// The current resident memory.
    pub resident_kib: u64,
}

/// Reads the memory usage of process `pid`.
pub fn read_usage(pid: u32) -> Result<MemoryUsage> {
    let file = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&file).with_context(|| format!("read {file}"))?;
    let field = |name: &str| -> Result<u64> {
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let words = line.with_context(|| format!("{file} has no {name}"))?;
        let number = words.trim_start_matches(':').trim().trim_end_matches(" kB");
        number.parse().with_context(|| format!("{name}: {words}"))
    };
    Ok(MemoryUsage {
        anonymous_kib: field("RssAnon")?,
        peak: field("VmHWM")?,
        resident_kib: field("VmRSS")?,
    })
}

/// Resets the peak memory of process `pid` to its current usage.
pub fn reset_peak_memory(pid: u32) -> Result<()> {
    let file = format!("/proc/{pid}/clear_refs");
    fs::write(&file, "5").with_context(|| format!("write {file}"))
}
