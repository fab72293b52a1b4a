//! Measures how a comparison of the replicas affects the latency of writes, and the memory of the nodes.

use std::fs;
use std::time::{Duration, Instant};

use actix::Addr;
use anyhow::{Result, bail, ensure};
use bench_common::{ClientLocation, Row, Workload, read_proc_field};
use raft_actor::RaftActor;
use raft_actor::comparison::{Compare, Verdict};

use super::Cluster;
use crate::protocol::{Request, Response};

const MAX_P99_FACTOR: f64 = 2.0;
const MAX_GROWTH_MIB: u64 = 100;
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs one comparison after another during the measurement of `workload`. This runs in a node's process.
pub(crate) async fn compare_during(raft: Addr<RaftActor>, workload: Workload) -> Result<Response> {
    let end = Instant::now() + workload.duration();
    let mut seconds = Vec::new();
    tokio::time::sleep(Duration::from_millis(workload.warm_up_ms)).await;
    while Instant::now() < end {
        let began = Instant::now();
        let found = raft.send(Compare::default()).await??;
        ensure!(
            found.verdict == Verdict::Equal && found.covers_state,
            "the states are not known to be equal: {found:?}"
        );
        if Instant::now() < end {
            seconds.push(began.elapsed().as_secs_f64());
        }
    }
    ensure!(
        !seconds.is_empty(),
        "no comparison has ended during the measurement: raise --secs"
    );
    Ok(Response::Compared { seconds })
}

impl Cluster {
    /// Repeats the measurement `before` during comparisons, and prints the result. Returns whether the result is within
    /// the limits.
    pub(crate) fn measure_comparing(&mut self, workload: Workload, before: &Row) -> Result<bool> {
        let state = self
            .folder
            .path()
            .join(&self.children[0].name)
            .join("state");
        if let Ok(bytes) = folder_size(&state) {
            println!("           the database has {} MiB", bytes >> 20);
        }

        for child in &self.children {
            // This resets the peak of the resident memory to the current value.
            fs::write(format!("/proc/{}/clear_refs", child.pid()), "5")?;
        }
        let memory_before = self.peak_memory_kib()?;

        self.children[0].call(Request::StartComparing { load: workload }, TIMEOUT)?;
        let row = self.measure(ClientLocation::Leader, workload)?;
        println!("{row}");
        let Response::Compared { seconds } =
            self.children[0].call(Request::FinishComparing, TIMEOUT)?
        else {
            bail!("no result of the comparisons was received")
        };

        let peaks = self.peak_memory_kib()?.into_iter().zip(memory_before);
        let growth_mib = peaks
            .map(|(peak, before)| peak.saturating_sub(before) / 1024)
            .max()
            .unwrap_or(0);
        let factor = row.measured.p99_us as f64 / before.measured.p99_us as f64;
        println!(
            "           during comparisons of {seconds:.1?} s, the p99 is {factor:.2} times as high (limit \
             {MAX_P99_FACTOR}), and a node's memory grows by {growth_mib} MiB (limit {MAX_GROWTH_MIB})"
        );
        Ok(factor <= MAX_P99_FACTOR && growth_mib < MAX_GROWTH_MIB && row.measured.errors == 0)
    }

    fn peak_memory_kib(&self) -> Result<Vec<u64>> {
        let files = self
            .children
            .iter()
            .map(|child| format!("/proc/{}/status", child.pid()));
        files.map(|file| read_proc_field(&file, "VmHWM:")).collect()
    }
}

/// Returns the total size of the files in a folder and its subfolders.
fn folder_size(folder: &std::path::Path) -> Result<u64> {
    let mut bytes = 0;
    for file in fs::read_dir(folder)? {
        let file = file?;
        bytes += if file.file_type()?.is_dir() {
            folder_size(&file.path())?
        } else {
            file.metadata()?.len()
        };
    }
    Ok(bytes)
}
