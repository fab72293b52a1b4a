//! The limits for accepted connections.
//!
//! Invariants:
//! - There are three limits: total connections, connections per address, and concurrent handshakes.
//! - When a limit is reached, a new connection replaces one that is still in its handshake. An established connection
//!   is never closed for another one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::Limits;
use crate::transport::close::{CloseHandle, CloseReason};
use crate::util::lock;

/// Counts the accepted connections of a listener. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionLimiter(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The connections in their handshake, the oldest first.
    handshakes: BTreeMap<u64, CloseHandle>,
    /// All connections that were not evicted, with the address of the other side.
    connections: BTreeMap<u64, IpAddr>,
    /// The number of entries in `connections` for each address.
    count_per_address: BTreeMap<IpAddr, usize>,
    next_id: u64,
}

impl ConnectionLimiter {
    /// Makes room for a connection from `address`, when `connections` connections already exist. If necessary, this
    /// closes the oldest handshake of the address with the most handshakes. Returns `false` if all connections are
    /// established.
    pub(crate) fn make_room(&self, address: IpAddr, connections: usize, limits: &Limits) -> bool {
        let state = &mut *self.lock_state();

        let of_address = state.count_per_address.get(&address).copied().unwrap_or(0);
        if of_address >= limits.connections_per_address_max {
            let oldest = state
                .handshakes
                .keys()
                .find(|id| state.connections.get(id) == Some(&address));
            return match oldest {
                Some(&id) => state.evict(id),
                None => false,
            };
        }

        let is_full = connections >= limits.connections_max;
        if !is_full && state.handshakes.len() < limits.handshakes_max {
            return true;
        }

        let has_evicted = match state.handshake_to_evict(address) {
            Some(id) => state.evict(id),
            None => false,
        };
        has_evicted || !is_full
    }

    /// Counts a connection until the permit is dropped.
    pub(crate) fn register(&self, address: IpAddr, closer: CloseHandle) -> ConnectionPermit {
        let mut state = self.lock_state();
        let id = state.next_id;
        state.next_id += 1;

        state.handshakes.insert(id, closer);
        state.connections.insert(id, address);
        *state.count_per_address.entry(address).or_default() += 1;

        ConnectionPermit {
            limiter: self.clone(),
            id,
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl State {
    /// Returns the oldest handshake of the address with the most handshakes, counting the new one from `address`.
    fn handshake_to_evict(&self, address: IpAddr) -> Option<u64> {
        let mut counts = BTreeMap::from([(address, 1_usize)]);
        let address_of = |id: &u64| self.connections.get(id).copied();
        for address in self.handshakes.keys().filter_map(address_of) {
            *counts.entry(address).or_default() += 1;
        }

        let count_of = |id: &&u64| address_of(id).map_or(0, |address| counts[&address]);
        // `max_by_key` returns the last of several equal elements, so iterating in reverse selects the oldest.
        self.handshakes.keys().rev().max_by_key(count_of).copied()
    }

    fn evict(&mut self, id: u64) -> bool {
        let closer = self.handshakes.remove(&id);
        self.remove(id);

        let Some(closer) = closer else {
            return false;
        };
        closer.close(CloseReason::Evicted);
        true
    }

    fn remove(&mut self, id: u64) {
        self.handshakes.remove(&id);
        let Some(address) = self.connections.remove(&id) else {
            return;
        };

        if let Some(count) = self.count_per_address.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                self.count_per_address.remove(&address);
            }
        }
    }
}

/// A permit for one connection. It counts against the connection limits until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limiter: ConnectionLimiter,
    id: u64,
}

impl ConnectionPermit {
    /// Protects the connection from eviction after its handshake. Returns `false` if it was evicted before.
    pub(crate) fn mark_established(&self) -> bool {
        let mut state = self.limiter.lock_state();
        state.handshakes.remove(&self.id).is_some()
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.lock_state().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio_util::sync::CancellationToken;

    use super::*;

    struct Connection {
        permit: ConnectionPermit,
        closer: CloseHandle,
    }

    fn test_ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn connect(limiter: &ConnectionLimiter, last: u8) -> Connection {
        let closer = CloseHandle::child_of(&CancellationToken::new());
        let permit = limiter.register(test_ip(last), closer.clone());
        Connection { permit, closer }
    }

    fn is_closed(connection: &Connection) -> bool {
        connection.closer.closed().now_or_never().is_some()
    }

    #[test]
    fn an_address_at_its_limit_evicts_only_its_own_handshakes() {
        let limits = Limits {
            connections_per_address_max: 3,
            ..Limits::default()
        };
        let limiter = ConnectionLimiter::default();
        let other = connect(&limiter, 2);
        let own: Vec<_> = (0..3).map(|_| connect(&limiter, 1)).collect();
        assert!(own[0].permit.mark_established());

        assert!(limiter.make_room(test_ip(1), 4, &limits));
        let closed: Vec<_> = own.iter().map(is_closed).collect();
        assert_eq!(closed, [false, true, false]);
        assert!(!own[1].permit.mark_established(), "it was evicted");

        let newer = connect(&limiter, 1);
        assert!(newer.permit.mark_established() && own[2].permit.mark_established());
        assert!(
            !limiter.make_room(test_ip(1), 5, &limits),
            "all are established"
        );
        assert!(limiter.make_room(test_ip(2), 5, &limits) && !is_closed(&other));

        drop(newer);
        assert!(limiter.make_room(test_ip(1), 4, &limits));

        drop((own, other));
        assert!(
            limiter.lock_state().count_per_address.is_empty()
                && limiter.lock_state().connections.is_empty()
        );
    }

    #[test]
    fn the_busiest_address_loses_its_oldest_handshake() {
        let limits = Limits {
            handshakes_max: 4,
            ..Limits::default()
        };
        let limiter = ConnectionLimiter::default();
        let single = connect(&limiter, 9);
        let many: Vec<_> = (0..3).map(|_| connect(&limiter, 1)).collect();
        assert!(limiter.make_room(test_ip(7), 4, &limits));
        assert!(is_closed(&many[0]) && !is_closed(&many[1]) && !is_closed(&single));
    }
}
