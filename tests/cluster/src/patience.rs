//! The timeouts of the nodes.

use std::time::Duration;

use raft_actor::Config;
use test_support::{ELECTION_TIMEOUT, TIMEOUT, max_election_timeout};

/// An election timeout that expires in no test.
pub const NEVER: Duration = Duration::from_hours(1);

/// How long a shutdown waits for each of its three steps with the state machine and the subscribers. A handle waits 30 s in all.
const STOP_TIMEOUT: Duration = Duration::from_secs(9);

/// Without optimisation, a node that wakes up every 10 ms needs almost a tenth of a slow core while a test waits.
const WAKE_INTERVAL: Duration = Duration::from_millis(33);

/// Returns a change of the configuration that sets the minimum election timeout, and a maximum in proportion.
pub fn election_timeout(min: Duration) -> impl Fn(Config) -> Config {
    move |config| config.election_timeout(min, max_election_timeout(min))
}

/// Sets the default timeouts, for tests that tolerate an election at any time. With shorter ones, a busy machine needs
/// many attempts to elect a leader.
#[must_use]
pub fn quick_elections(config: Config) -> Config {
    config.election_timeout(Duration::from_millis(500), Duration::from_secs(1))
}

/// Sets timeouts with which a busy machine neither causes an election nor fails a request or a shutdown.
#[must_use]
pub fn patient(config: Config) -> Config {
    election_timeout(ELECTION_TIMEOUT)(patient_requests(config))
}

fn patient_requests(config: Config) -> Config {
    config
        .propose_timeout(TIMEOUT)
        .min_stop_timeout(STOP_TIMEOUT)
        .wake_interval(WAKE_INTERVAL)
}

/// Sets the default timeouts of a shutdown, for a test that lets them expire.
#[must_use]
pub fn quick_stops(config: Config) -> Config {
    config.min_stop_timeout(Duration::ZERO)
}

/// Makes a node [`patient`], except that a single node keeps the default election timeouts, because it waits for two of
/// them at each restart. A test that holds the disk of a single node, or counts its terms, calls `patient` itself.
#[must_use]
pub fn patient_unless_alone(config: Config, size: usize) -> Config {
    if size == 1 {
        patient_requests(config)
    } else {
        patient(config)
    }
}
