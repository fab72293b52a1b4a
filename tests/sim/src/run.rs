//! Runs one seed from start to finish.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use crate::broken::{Broken, Check, fail};
use crate::events::Counts;
use crate::world::World;

/// What came of a seed.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Which seed.
    pub seed: u64,
    /// Steps of all cores together.
    pub steps: u64,
    /// One number for all that happened: the same in each run of the seed.
    pub digest: u64,
    /// How often each event happened.
    pub counts: Counts,
    /// The first invariant that did not hold.
    pub broken: Option<Broken>,
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Keeps what a panic says for the report, in place of printing it.
fn keep_panics_quiet() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        std::panic::set_hook(Box::new(|info| {
            PANIC.with(|panic| *panic.borrow_mut() = Some(info.to_string()));
        }));
    });
}

/// Runs a seed.
#[must_use]
pub fn run(seed: u64) -> Outcome {
    run_one(seed, false)
}

/// Runs a seed and prints every step.
#[must_use]
pub fn run_traced(seed: u64) -> Outcome {
    run_one(seed, true)
}

fn run_one(seed: u64, trace: bool) -> Outcome {
    keep_panics_quiet();
    let mut outcome = Outcome {
        seed,
        ..Outcome::default()
    };
    let result = catch_panic(|| {
        let mut world = World::new(seed, trace)?;
        // Catch a panic here too, so that the outcome includes the counts up to the panic.
        let result = catch_panic(|| world.live());
        (outcome.steps, outcome.digest) = (world.steps, world.digest);
        outcome.counts = world.counts;
        result
    });
    outcome.broken = result.err();
    outcome
}

/// Turns a panic into a violation of `no-panic`.
fn catch_panic(check: impl FnOnce() -> Check) -> Check {
    catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|_| {
        let message = PANIC.take().unwrap_or_default();
        fail!("no-panic", "{}", message.replace('\n', " "))
    })
}
