//! Runs one seed from start to finish.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use crate::events::Counts;
use crate::simulation::World;
use crate::violation::{Check, Violation, fail};

/// The result of running one seed.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The seed that repeats this run.
    pub seed: u64,
    /// The total number of steps of all nodes.
    pub step_count: u64,
    /// A hash of all inputs and effects. Every run of the same seed has the same digest.
    pub digest: u64,
    /// How often each event happened.
    pub counts: Counts,
    /// The violation that ended the run, if there was one.
    pub violation: Option<Violation>,
}

thread_local! {
    static PANIC_MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that stores the message for the report instead of printing it.
fn install_panic_hook() {
    static PANIC_HOOK_INSTALLED: Once = Once::new();
    PANIC_HOOK_INSTALLED.call_once(|| {
        std::panic::set_hook(Box::new(|info| {
            PANIC_MESSAGE.with(|panic| *panic.borrow_mut() = Some(info.to_string()));
        }));
    });
}

/// Runs the simulation with one seed, and returns the outcome.
#[must_use]
pub fn run_seed(seed: u64) -> Outcome {
    run_simulation(seed, false)
}

/// Runs the simulation with one seed, and prints every step.
#[must_use]
pub fn run_traced(seed: u64) -> Outcome {
    run_simulation(seed, true)
}

fn run_simulation(seed: u64, trace: bool) -> Outcome {
    install_panic_hook();
    let mut outcome = Outcome {
        seed,
        ..Outcome::default()
    };
    let result = catch_panic(|| {
        let mut world = World::new(seed, trace)?;
        // Catch a panic here too, so that the outcome includes the event counts up to the panic.
        let result = catch_panic(|| world.run_to_end());
        outcome.step_count = world.step_count;
        outcome.digest = world.run_digest;
        outcome.counts = world.counts;
        result
    });
    outcome.violation = result.err();
    outcome
}

/// Runs `check`, and reports a panic as a violation of the `no-panic` invariant.
fn catch_panic(check: impl FnOnce() -> Check) -> Check {
    catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|_| {
        let message = PANIC_MESSAGE.take().unwrap_or_default();
        fail!("no-panic", "{}", message.replace('\n', " "))
    })
}
