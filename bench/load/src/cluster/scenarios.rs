//! Events in a running cluster: a disk becomes slow, the nodes take a snapshot, or a follower returns under load.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use bench_common::{ClientLocation, Workload};
use serde::Serialize;

use super::Cluster;
use crate::child::Child;
use crate::commands::PAYLOAD_BYTES;
use crate::protocol::{Dataset, Request, Response};

const SLOW_SYNC_MS: u64 = 20;
/// A leader with a slow disk hands the leadership over within this time under load.
const HANDOVER_MS: u64 = 5_000;
const TIMEOUT: Duration = Duration::from_secs(120);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// While a follower returns, the load is interrupted this often to read the leader's applied index.
const STEP_MS: u64 = 500;

/// The role that the node with the slow disk has at the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SlowDisk {
    Leader,
    Follower,
}

/// What a returning follower needed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct CatchUp {
    pub(crate) snapshots: f64,
    /// The time from the follower's start until it had caught up, or until the benchmark gave up.
    pub(crate) seconds: f64,
    pub(crate) caught_up: bool,
}

impl fmt::Display for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            snapshots,
            seconds,
            caught_up,
        } = self;
        let outcome = if *caught_up {
            "caught up"
        } else {
            "was still behind"
        };
        write!(
            f,
            "           the returning follower {outcome} after {seconds:.1} s; snapshots received: {snapshots}"
        )
    }
}

impl Cluster {
    /// Slows one disk down, and proposes until a slow leader has had time to hand the leadership over.
    pub(super) fn slow_down(&mut self, disk: SlowDisk) -> Result<()> {
        let states = self.wait_for_leader()?;
        let at = match disk {
            SlowDisk::Leader => ClientLocation::Leader,
            SlowDisk::Follower => ClientLocation::Follower,
        };
        let (slow, _) = self.find_node(at, &states)?;
        self.children[slow].call(Request::SlowDisk { ms: SLOW_SYNC_MS }, TIMEOUT)?;
        let workload = Workload {
            warm_up_ms: 0,
            ..Workload::proposals(64, PAYLOAD_BYTES, HANDOVER_MS)
        };
        let error = self
            .measure(ClientLocation::Leader, workload)?
            .measured
            .first_error;
        error.map_or(Ok(()), |error| Err(anyhow!("a request failed: {error}")))
    }

    /// Makes every voter take a snapshot just after the warm-up of `workload`, which must start next.
    pub(super) fn schedule_snapshots(&mut self, workload: Workload) -> Result<()> {
        let voters = &mut self.children[..self.setup.nodes];
        // A snapshot that is still being written would delay the scheduled snapshot, so first let all running snapshots
        // finish.
        voters
            .iter_mut()
            .try_for_each(|child| child.send(Request::Snapshot))?;
        voters
            .iter()
            .try_for_each(|child| child.receive(TIMEOUT).map(drop))?;
        let request = Request::ScheduleSnapshot {
            after_ms: workload.warm_up_ms + 300,
        };
        voters
            .iter_mut()
            .try_for_each(|child| child.call(request, TIMEOUT).map(drop))
    }

    /// Kills a follower, and waits until the other voters have removed the entries that the follower lacks. Then starts
    /// the follower again while `workload` runs at the leader.
    pub(crate) fn measure_catch_up(&mut self, workload: Workload) -> Result<CatchUp> {
        let states = self.wait_until_applied()?;
        let (leader, _) = self.find_node(ClientLocation::Leader, &states)?;
        let (follower, _) = self.find_node(ClientLocation::Follower, &states)?;
        let data = self.setup.dataset();
        let stopped_at = states[follower][0].applied;
        self.children[follower].kill()?;

        let deadline = Instant::now() + TIMEOUT;
        // The leadership can move, so it is not enough that the leader compacts its log.
        for voter in (0..self.setup.nodes).filter(|voter| *voter != follower) {
            loop {
                for _ in 0..4 {
                    run_step(
                        &mut self.children[leader],
                        Workload::proposals(1_024, PAYLOAD_BYTES, STEP_MS),
                        data,
                    )?;
                }

                self.children[voter].call(Request::Snapshot, TIMEOUT)?;
                let state = self.children[voter].node_states()?[0];
                if state.applied.saturating_sub(state.log_entries) > stopped_at {
                    break;
                }
                ensure!(
                    Instant::now() < deadline,
                    "node {} does not compact its log",
                    state.id
                );
            }
        }

        let [leader, follower] = self.children.get_disjoint_mut([leader, follower])?;
        let applied = AtomicU64::new(leader.node_states()?[0].applied);
        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            let load = scope.spawn(|| {
                while !done.load(Relaxed) {
                    run_step(leader, workload, data)?;
                    applied.store(leader.node_states()?[0].applied, Relaxed);
                }
                anyhow::Ok(())
            });

            let catch_up = wait_for_catch_up(follower, &applied);
            done.store(true, Relaxed);
            load.join().map_err(|_| anyhow!("the clients panicked"))??;
            catch_up
        })
    }
}

/// Runs `workload` for [`STEP_MS`] in one process, without asking the others for anything.
fn run_step(child: &mut Child, workload: Workload, data: Dataset) -> Result<()> {
    let load = Workload {
        warm_up_ms: 0,
        window_ms: STEP_MS,
        ..workload
    };
    child.send(Request::Measure {
        node: 0,
        load,
        data,
    })?;
    loop {
        if let Response::Measured(measured) = child.receive(TIMEOUT)? {
            return measured
                .first_error
                .map_or(Ok(()), |error| Err(anyhow!("a request failed: {error}")));
        }
    }
}

fn wait_for_catch_up(follower: &mut Child, leader_applied: &AtomicU64) -> Result<CatchUp> {
    let start = Instant::now();
    follower.start_again()?;
    loop {
        let state = follower.node_states()?[0];
        let caught_up = state.ready && state.applied >= leader_applied.load(Relaxed);
        if caught_up || start.elapsed() > CATCH_UP_TIMEOUT {
            let seconds = start.elapsed().as_secs_f64();
            follower.send(Request::WriteCounts)?;
            let snapshots = follower.receive_write_counts()?.snapshots_received;
            return Ok(CatchUp {
                snapshots,
                seconds,
                caught_up,
            });
        }
        thread::sleep(Duration::from_millis(50));
    }
}
