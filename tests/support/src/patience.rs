//! The limits on time that let the tests pass on a slow or busy machine.

use std::time::Duration;

/// How long a test waits for something that must happen. The fixtures also use it as the timeout of a node's requests.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The minimum election timeout of the fixtures' clusters. It is longer than the delays on a busy machine, so a leader
/// does not change by itself. A leader that is killed or stopped is still replaced at once.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the maximum election timeout for a minimum.
#[must_use]
pub fn max_election_timeout(min: Duration) -> Duration {
    min * 4 / 3
}
