//! Names that resolve slowly, for the tests of raft-actor. Only the feature `slow-names` compiles this module.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crate::util::lock;

static SLOW_NAMES: Mutex<BTreeMap<String, (SocketAddr, Duration)>> = Mutex::new(BTreeMap::new());

/// Makes each lookup of `name` (`host:port`) in this process return `address` after `delay`.
pub fn set_slow_name(name: &str, address: SocketAddr, delay: Duration) {
    lock(&SLOW_NAMES).insert(name.to_owned(), (address, delay));
}

/// Returns the address of `name` after its delay, or `None` at once if no test has set the name.
pub(super) fn look_up(name: &str) -> Option<SocketAddr> {
    let (address, delay) = lock(&SLOW_NAMES).get(name).copied()?;
    thread::sleep(delay);
    Some(address)
}
