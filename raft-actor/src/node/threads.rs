//! Starts the threads of a node, so that the node can shut down cleanly after `System::stop`.
//!
//! `System::stop` ends all arbiters that are registered with that system. An arbiter registers with the system that is
//! current when it is built. So the node builds its arbiters under another system.
//!
//! Invariant: on all of these threads, `System::current` returns the application's system, because state machines and
//! custom stores may use it. This relies on `System::set_current`, which actix-rt hides from its documentation.

use std::io;

use actix::{Arbiter, ArbiterHandle, System};

use crate::Config;
use crate::delivery::SystemWatch;

/// See the [module](self).
pub(crate) struct Threads {
    /// A system that nothing stops. `None` if the node's threads end with the application's system.
    private_system: Option<System>,
}

impl Threads {
    pub(crate) fn new(config: &Config) -> io::Result<Self> {
        // A node cannot outlive a thread of the application on which it runs.
        let shares_thread = config.current_thread || config.delivery_arbiter.is_some();
        let private_system = if config.has_own_system || shares_thread {
            None
        } else {
            Some(create_private_system()?)
        };
        Ok(Self { private_system })
    }

    pub(crate) fn start(&self, name: &'static str) -> io::Result<ArbiterHandle> {
        let builder = Arbiter::builder().name(move |_, _| name.into());
        let Some(private_system) = &self.private_system else {
            return Ok(builder.try_build()?.handle());
        };

        let application_system = System::current();
        System::set_current(private_system.clone());
        let built = builder.try_build();
        System::set_current(application_system.clone());

        let arbiter = built?.handle();
        arbiter.spawn_fn(|| System::set_current(application_system));
        Ok(arbiter)
    }

    /// Returns `None` if the node's threads end with the application's system.
    pub(crate) fn watch_system(&self) -> io::Result<Option<SystemWatch>> {
        if self.private_system.is_none() {
            return Ok(None);
        }

        SystemWatch::new(System::current()).map(Some)
    }
}

/// Creates a system that never runs. This needs another thread, because runtimes cannot be nested.
fn create_private_system() -> io::Result<System> {
    let thread = std::thread::Builder::new().spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let runner = System::with_tokio_rt(|| runtime);
        Ok(runner.block_on(async { System::current() }))
    })?;
    thread
        .join()
        .map_err(|_| io::Error::other("its thread has panicked"))?
}
