//! Injects leader faults while clients use the cluster: the leader is killed, paused or partitioned.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use processes::Signal;

use super::cluster::Replicas;
use crate::random::Random;

/// A way to make a node fail, and to repair it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// Kills the node with SIGKILL, and restarts it once another node is the leader.
    Kill,
    /// Pauses the node with SIGSTOP, and resumes it once another node is the leader.
    Pause,
    /// Blocks the node's traffic in both directions until another node is the leader.
    Partition,
}

impl NodeFault {
    /// The fault for round `n`. Consecutive rounds cycle through all faults.
    #[must_use]
    pub fn for_round(n: u64) -> Self {
        match n % 3 {
            0 => Self::Kill,
            1 => Self::Pause,
            _ => Self::Partition,
        }
    }
}

/// Injects a fault into the leader, waits until another node leads, and repairs the fault. Returns how long the cluster
/// had no leader.
pub fn fail_leader(replicas: &Replicas, fault: NodeFault, random: &mut Random) -> Result<Duration> {
    let leader = replicas.wait_leader()?;
    // Vary the time between the election and the fault.
    thread::sleep(Duration::from_millis(random.below(150)));
    let failed = Instant::now();
    match fault {
        NodeFault::Kill => leader.kill()?,
        NodeFault::Pause => leader.signal(Signal::STOP)?,
        NodeFault::Partition => replicas.isolate_node(leader.number),
    }
    let next = replicas.wait_until("another leader", || {
        let next = replicas.leader(Some(leader.number))?;
        (next.number != leader.number).then_some(())
    });
    let leaderless = failed.elapsed();
    // Let clients use the new leader for a while, so that the old one returns with outdated state.
    thread::sleep(Duration::from_millis(random.below(300)));
    match fault {
        NodeFault::Kill => replicas.start(&leader, &[])?,
        NodeFault::Pause => leader.signal(Signal::CONT)?,
        NodeFault::Partition => replicas.heal_partition(),
    }
    next.map(|()| leaderless)
}
