//! The state machine of each node: it counts the commands, and responds to each with the count.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use raft_actor::simulation::spend;
use raft_actor::{ApplyError, BytesStateMachine, EntryContext, SnapshotWriter};

use crate::history::{AppliedCommand, SharedHistory, extend_digest};

/// The time in milliseconds that the state machine of one host takes to apply a command.
#[derive(Default)]
pub(crate) struct ApplyDelay {
    per_command_ms: AtomicU64,
    next_command_ms: AtomicU64,
}

impl ApplyDelay {
    /// Makes every command take `ms` milliseconds to apply.
    pub(crate) fn set_per_command(&self, ms: u64) {
        self.per_command_ms.store(ms, Relaxed);
    }

    /// Makes only the next command block for `ms` milliseconds.
    pub(crate) fn delay_next_command(&self, ms: u64) {
        self.next_command_ms.store(ms, Relaxed);
    }

    fn simulate_delay(&self, extra_ms: u64) {
        let ms =
            self.per_command_ms.load(Relaxed) + self.next_command_ms.swap(0, Relaxed) + extra_ms;
        spend(Duration::from_millis(ms));
    }
}

/// A state machine that counts the commands and records them in the shared history.
pub(crate) struct CountingMachine {
    history: SharedHistory,
    apply_delay: Arc<ApplyDelay>,
    max_supported_version: u32,
    active_version: u32,
    applied_count: u64,
    digest: u64,
}

impl CountingMachine {
    pub(crate) fn new(
        history: SharedHistory,
        apply_delay: Arc<ApplyDelay>,
        max_version: u32,
    ) -> Self {
        Self {
            history,
            apply_delay,
            max_supported_version: max_version,
            active_version: 0,
            applied_count: 0,
            digest: 0,
        }
    }

    /// Returns the number of applied commands.
    pub(crate) fn applied_count(&self) -> u64 {
        self.applied_count
    }
}

/// Decodes a command or a snapshot, each of which consists of two numbers.
pub(crate) fn read_two_numbers(from: &mut dyn Read) -> io::Result<[u64; 2]> {
    let mut bytes = [[0; 8]; 2];
    from.read_exact(bytes.as_flattened_mut())?;
    Ok(bytes.map(u64::from_be_bytes))
}

impl BytesStateMachine for CountingMachine {
    fn apply(&mut self, context: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        let numbers = read_two_numbers(&mut &command[..]);
        let [command, apply_ms] = numbers.map_err(|_| ApplyError::unknown_command())?;
        self.apply_delay.simulate_delay(apply_ms);
        let applied = AppliedCommand {
            command,
            context,
            machine_version: self.active_version,
        };
        self.history
            .lock()
            .record_applied(self.applied_count, applied);
        self.applied_count += 1;
        self.digest = extend_digest(self.digest, command);
        Ok(Bytes::copy_from_slice(&self.applied_count.to_be_bytes()))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = [self.applied_count, self.digest].map(u64::to_be_bytes);
        Box::new(move |to: &mut dyn Write| to.write_all(&state.concat()))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        [self.applied_count, self.digest] = read_two_numbers(from)?;
        self.history
            .lock()
            .check_snapshot(self.applied_count, self.digest);
        Ok(())
    }

    fn supported_version(&self) -> u32 {
        self.max_supported_version
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.active_version = to;
        let mut history = self.history.lock();
        history.highest_version = history.highest_version.max(to);
        if to > self.max_supported_version {
            let text = format!("version-supported: version {to} in a program that is older");
            history.record_violation(text);
        }
    }
}
