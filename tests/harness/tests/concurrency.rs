//! Limits the number of tests that run clusters at the same time.
//!
//! Without optimisation, even an idle node needs a tenth of a slow core. A node that gets less than that takes seconds
//! to answer its peers.

use std::sync::{Condvar, Mutex};
use std::thread;

const MAX_TESTS_PER_CORE: usize = 2;

static RUNNING_COUNT: Mutex<usize> = Mutex::new(0);
static TEST_ENDED: Condvar = Condvar::new();

/// Waits until this test may start nodes. The permission lasts until the test's thread ends. The wait is limited by the
/// timeouts of the running tests.
pub(crate) fn wait_for_turn() {
    thread_local! {
        static PERMIT: Permit = Permit::acquire();
    }
    PERMIT.with(|_| ());
}

struct Permit;

impl Permit {
    fn acquire() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let mut running = RUNNING_COUNT.lock().unwrap();
        while *running >= MAX_TESTS_PER_CORE * cores {
            running = TEST_ENDED.wait(running).unwrap();
        }
        *running += 1;
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING_COUNT.lock().unwrap() -= 1;
        TEST_ENDED.notify_one();
    }
}
