//! Injects leader faults while clients use the cluster: the leader is killed, paused or cut off.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use processes::Signal;

use super::cluster::Replicas;
use crate::random::Random;

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL, and a start.
    Kill,
    /// SIGSTOP, and SIGCONT when another node leads.
    Pause,
    /// No packets in either direction until another node leads.
    CutOff,
}

impl Fault {
    /// One after the other.
    #[must_use]
    pub fn number(n: u64) -> Self {
        match n % 3 {
            0 => Self::Kill,
            1 => Self::Pause,
            _ => Self::CutOff,
        }
    }
}

/// Injects a fault into the leader, waits until another node leads, and repairs it. Returns how long the cluster had no leader.
pub fn fail_leader(replicas: &Replicas, fault: Fault, random: &mut Random) -> Result<Duration> {
    let leader = replicas.wait_leader()?;
    // Not always right behind an election.
    thread::sleep(Duration::from_millis(random.below(150)));
    let failed = Instant::now();
    match fault {
        Fault::Kill => leader.kill()?,
        Fault::Pause => leader.signal(Signal::STOP)?,
        Fault::CutOff => replicas.cut_off(leader.number),
    }
    let next = replicas.wait("another leader", || {
        let next = replicas.leader(Some(leader.number))?;
        (next.number != leader.number).then_some(())
    });
    let without = failed.elapsed();
    // What the old leader does when it is back, while clients go on, is of interest too.
    thread::sleep(Duration::from_millis(random.below(300)));
    match fault {
        Fault::Kill => replicas.start(&leader, &[])?,
        Fault::Pause => leader.signal(Signal::CONT)?,
        Fault::CutOff => replicas.reconnect(),
    }
    next.map(|()| without)
}
