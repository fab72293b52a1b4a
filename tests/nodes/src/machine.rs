//! The state machine of each node: it counts the commands, responds to each with the count, and keeps deadlines.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use raft_actor::simulation::{DiskHook, Variants, spend};
use raft_actor::{
    ApplyError, BytesStateMachine, EntryContext, Fatal, FingerprintWriter, SnapshotWriter,
};

use crate::comparisons::Edit;
use crate::database::SharedDatabase;
use crate::events::Event;
use crate::history::{AppliedCommand, CommandId, SharedHistory, extend_digest};
use crate::timers::{DeadlineChange, Deadlines};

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

/// The replicated state.
#[derive(Clone, Copy, Default)]
pub(crate) struct State {
    active_version: u32,
    pub(crate) applied_count: u64,
    digest: u64,
    /// This value is 0 unless the state has a planted difference.
    pub(crate) edit: u64,
    pub(crate) deadlines: Deadlines,
}

impl State {
    fn encode(&self) -> Vec<u8> {
        [self.applied_count, self.digest]
            .into_iter()
            .chain(self.deadlines.to_numbers())
            .chain([self.edit])
            .flat_map(u64::to_be_bytes)
            .collect()
    }
}

/// A state machine that counts the commands and records them in the shared history.
pub(crate) struct CountingMachine {
    history: SharedHistory,
    apply_delay: Arc<ApplyDelay>,
    edit: Arc<Edit>,
    max_supported_version: u32,
    /// Whether the program has the variant [`NEW`].
    pub(crate) has_new_variant: bool,
    /// The version of the newer program. Before the switch to it, both programs refuse [`NEW`].
    pub(crate) new_variant_version: u32,
    pub(crate) state: State,
    /// Set if the state is in a database.
    pub(crate) database: Option<SharedDatabase>,
}

impl CountingMachine {
    pub(crate) fn new(
        history: SharedHistory,
        apply_delay: Arc<ApplyDelay>,
        edit: Arc<Edit>,
        max_version: u32,
        database: Option<SharedDatabase>,
    ) -> Self {
        Self {
            history,
            apply_delay,
            edit,
            max_supported_version: max_version,
            has_new_variant: false,
            new_variant_version: 0,
            state: State::default(),
            database,
        }
    }

    /// Returns the number of applied commands.
    pub(crate) fn applied_count(&self) -> u64 {
        self.state.applied_count
    }
}

/// A command of the simulated application.
#[derive(Clone, Copy, Default)]
pub(crate) struct Command {
    pub(crate) id: CommandId,
    /// The time that every node takes to apply the command.
    pub(crate) apply_ms: u64,
    /// Whether the state machine responds with an error. It still counts the command.
    pub(crate) is_refused: bool,
    pub(crate) change: Option<DeadlineChange>,
    /// Whether the command has the variant [`NEW`].
    pub(crate) is_new: bool,
}

/// The variants of a command, which begins like an enum in MessagePack. Only the newer program has the second.
const OLD: &str = "Old";
const NEW: &str = "New";
/// The first byte of a command that a node has made invalid.
const INVALID: u8 = 0xc1;
/// The beginning of a command at which a program waits if it lacks the variant.
const MARK: &[u8] = b"\x81\xdb\0\0\0\x03";

impl Command {
    pub(crate) fn encode(self) -> Bytes {
        let numbers = [self.id, self.apply_ms, self.is_refused.into()];
        let variant = if self.is_new { NEW } else { OLD };
        let mut bytes = [
            b"\x81\xa3",
            variant.as_bytes(),
            &numbers.map(u64::to_be_bytes).concat(),
        ]
        .concat();
        bytes.extend(self.change.into_iter().flat_map(DeadlineChange::encode));
        bytes.into()
    }

    /// Every program refuses an invalid command. It is decoded nevertheless, so that the history has that refusal.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let valid = bytes.strip_prefix(&[INVALID]);
        let named = valid.unwrap_or(bytes);
        let named = named
            .strip_prefix(b"\x81\xa3")
            .or(named.strip_prefix(MARK))?;
        let (variant, mut bytes) = named.split_at_checked(NEW.len())?;
        let [id, apply_ms, is_refused] = read_numbers(&mut bytes).ok()?;
        Some(Self {
            id,
            apply_ms,
            is_refused: is_refused != 0 || valid.is_some(),
            is_new: variant == NEW.as_bytes() && valid.is_none(),
            change: bytes.first_chunk().copied().map(DeadlineChange::decode),
        })
    }
}

pub(crate) fn read_numbers<const N: usize>(from: &mut dyn Read) -> io::Result<[u64; N]> {
    let mut bytes = [[0; 8]; N];
    from.read_exact(bytes.as_flattened_mut())?;
    Ok(bytes.map(u64::from_be_bytes))
}

/// Decodes the beginning of a snapshot: the number of commands, their digest, and the deadlines.
pub(crate) fn read_state(from: &mut dyn Read) -> io::Result<(u64, u64, Deadlines)> {
    let [count, digest] = read_numbers(from)?;
    Ok((count, digest, Deadlines::from_numbers(read_numbers(from)?)))
}

impl BytesStateMachine for CountingMachine {
    fn apply(&mut self, context: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        let is_marked = command.starts_with(MARK);
        let mut command = Command::decode(command).ok_or_else(ApplyError::unknown_command)?;
        let is_early = command.is_new && self.state.active_version < self.new_variant_version;
        command.is_refused |= is_early;

        let violation = if is_early && is_marked {
            Some("rollback-safe: an old program would wait at the refused")
        } else if !is_early && command.is_new && !(is_marked && self.has_new_variant) {
            Some("variant-known: an old program would refuse the accepted")
        } else {
            None
        };
        if let Some(text) = violation {
            let text = format!("{text} entry {}", context.index);
            self.history.lock().record_violation(text);
        }

        self.apply_delay.simulate_delay(command.apply_ms);
        let applied = AppliedCommand {
            command: command.id,
            context,
            machine_version: self.state.active_version,
            is_refused: command.is_refused,
            deadlines: self.state.deadlines,
        };
        let mut history = self.history.lock();
        let is_first_node = history.len() == self.state.applied_count;
        history.record_applied(self.state.applied_count, applied);
        history.counts.add_if(
            is_first_node && command.is_new && !is_early,
            Event::NewVariantApplied,
        );
        history.counts.add_if(
            is_early && !self.has_new_variant,
            Event::EarlyVariantRolledBack,
        );

        if let Some(change) = command.change {
            let event = self.state.deadlines.change(change, context.log_time_ms);
            if is_first_node {
                history
                    .timers
                    .record_deadlines(context.index, self.state.deadlines);
                if let Some(event) = event {
                    history.counts.add(event);
                }
            }
        }

        self.state.applied_count += 1;
        self.state.digest = extend_digest(self.state.digest, command.id);
        self.edit
            .apply(self.state.applied_count, &mut self.state.edit);

        if !command.is_refused {
            Ok(Bytes::copy_from_slice(
                &self.state.applied_count.to_be_bytes(),
            ))
        } else if self.state.edit > 0 {
            Err(ApplyError::new(format!("edit {}", self.state.edit)))
        } else {
            Err(ApplyError::new("refused on request"))
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        // A database reports its deadline only in a transaction.
        if self.database.is_some() {
            return None;
        }
        self.state.deadlines.next()
    }

    fn on_deadline(&mut self, at: EntryContext) {
        let before = self.state.deadlines;
        self.state.deadlines.fire(at.log_time_ms);
        self.history
            .lock()
            .record_timer(at, before, self.state.deadlines);
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.state.encode();
        let records = self.database.as_ref().map(|it| it.lock().snapshot());
        Box::new(move |to: &mut dyn Write| {
            to.write_all(&state)?;
            to.write_all(&records.transpose()?.unwrap_or_default())
        })
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let state = self.state.encode();
        Ok(Some(Box::new(move |to| to.add("state", &state))))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        (
            self.state.applied_count,
            self.state.digest,
            self.state.deadlines,
        ) = read_state(from)?;
        [self.state.edit] = read_numbers(from)?;
        self.edit.record_restored(self.state.edit);
        if let Some(database) = &self.database {
            database.lock().restore(self.state, from)?;
        }
        let mut history = self.history.lock();
        history.check_snapshot(self.state.applied_count, self.state.digest);
        let has_deadline = self.state.deadlines.next().is_some();
        history.counts.add_if(has_deadline, Event::DeadlineRestored);
        Ok(())
    }

    fn disk_hook(&mut self) -> Option<&mut dyn DiskHook> {
        self.database.is_some().then_some(self)
    }

    fn variants(&self) -> Option<Variants> {
        let names: &[&str] = if self.has_new_variant {
            &[OLD, NEW]
        } else {
            &[OLD]
        };
        Some(Variants {
            names,
            decodes: |_| false,
        })
    }

    fn supported_version(&self) -> u32 {
        self.max_supported_version
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.state.active_version = to;
        let mut history = self.history.lock();
        history.highest_version = history.highest_version.max(to);
        if to > self.max_supported_version {
            let text = format!("version-supported: version {to} in a program that is older");
            history.record_violation(text);
        }
    }
}
