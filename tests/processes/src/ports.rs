//! Ports for processes that are about to be started.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};

/// Below 32768, where Linux's range of source ports begins. From that range the kernel also takes port 0: while a node is down,
/// another that dials it could be given the very port that it dials. It would be connected with itself (TCP's simultaneous
/// open), and the node could not come back.
const FIRST: u64 = 10_000;
const RANGE: u64 = 22_000;

/// `count` ports in a row that nobody listens on. No call returns what an earlier call of this process returned, until all ports
/// have had their turn.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    static NEXT: OnceLock<AtomicU64> = OnceLock::new();
    // At random, so that processes that look at the same time rarely meet.
    let next = NEXT.get_or_init(|| AtomicU64::new(RandomState::new().hash_one(0) % RANGE));
    let count = count as u64;
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    (0..RANGE)
        .map(|_| next.fetch_add(count.max(1), Ordering::Relaxed) % RANGE)
        .filter(|start| start + count <= RANGE)
        .map(|start| (FIRST + start..FIRST + start + count).map(|port| port as u16))
        .find(|ports| ports.clone().all(|port| is_free(&port)))
        .map(Iterator::collect)
        .with_context(|| format!("no {count} consecutive free ports at or above {FIRST}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_free_and_in_a_row_and_below_the_kernels() {
        let held = free_ports(1).unwrap()[0];
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, held)).unwrap();
        for _ in 0..100 {
            let ports = free_ports(40).unwrap();
            assert_eq!(ports.len(), 40);
            assert!(ports.windows(2).all(|pair| pair[0] + 1 == pair[1]));
            assert!(!ports.contains(&held), "{held} is taken");
            assert!(ports.iter().all(|port| (10_000..32_768).contains(port)));
        }
    }
}
