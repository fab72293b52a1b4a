//! A state machine that can fail or block on request.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, LogIndex, Propose, SnapshotWriter,
    StateMachine, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};
use test_support::TIMEOUT;

/// Lets a test block a state machine, and count its calls. Clones share the state.
#[derive(Clone, Default)]
pub struct Gate {
    is_blocked: Arc<(Mutex<bool>, Condvar)>,
    calls: Arc<AtomicU64>,
}

impl Gate {
    /// Blocks the gate, or lets all waiting calls continue.
    pub fn set_blocked(&self, is_blocked: bool) {
        *self.is_blocked.0.lock().unwrap() = is_blocked;
        self.is_blocked.1.notify_all();
    }

    /// Counts a call, and waits while the gate is blocked. The wait has a limit, in case the test has failed.
    pub fn pass(&self) {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let (is_blocked, changed) = &*self.is_blocked;
        drop(changed.wait_timeout_while(is_blocked.lock().unwrap(), 2 * TIMEOUT, |it| *it));
    }

    /// The number of calls of [`pass`](Self::pass), including a call that is waiting.
    pub fn calls(&self) -> u64 {
        self.calls.load(Ordering::SeqCst)
    }
}

/// A command of [`Adder`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Adds a number to the sum.
    Add(u64),
    /// Is refused.
    Refuse,
    /// Makes `apply` panic.
    Panic,
    /// Requests a response of the given length, in bytes.
    Long(usize),
    /// Takes this many milliseconds.
    Sleep(u64),
}

/// Returns the proposal of a [`Command::Add`].
pub fn add_command(n: u64) -> Propose {
    Propose::of(&Command::Add(n)).unwrap()
}

/// The state of an [`Adder`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdderState {
    /// The sum of the added numbers.
    pub sum: u64,
    /// How many commands were applied.
    pub count: u64,
    /// The library's encoded record of sessions and proposal outcomes. It is stored here only if the state machine
    /// persists its state in a file.
    #[serde(with = "serde_bytes")]
    ledger: Vec<u8>,
}

/// A state machine that adds numbers. Each response is the running sum, which shows whether a command was applied
/// twice.
#[derive(Clone, Default)]
pub struct Adder {
    /// What a snapshot contains.
    pub state: AdderState,
    /// If set, the state machine returns wrong responses, to simulate a replica that has diverged.
    pub is_faulty: Arc<AtomicBool>,
    /// The file that contains the state, if there is one.
    pub state_file: Option<PathBuf>,
    /// How many more times the state file can be written.
    pub writes_left: Option<Arc<AtomicU64>>,
    /// Every call of `apply` passes this gate.
    pub gate: Gate,
}

impl StateMachine for Adder {
    type Command = Command;
    type Response = (u64, serde_bytes::ByteBuf);

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Self::Response, ApplyError> {
        self.gate.pass();
        let mut long = 0;
        match command {
            Command::Add(n) => self.state.sum += n,
            Command::Refuse => return Err(ApplyError::new("not this")),
            Command::Panic => panic!("what was that"),
            Command::Long(len) => long = len,
            Command::Sleep(ms) => std::thread::sleep(Duration::from_millis(ms)),
        }
        self.state.count += 1;
        let error = u64::from(self.is_faulty.load(Ordering::SeqCst));
        Ok((self.state.sum + error, vec![7; long].into()))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.state)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.state = read_snapshot(from)?;
        Ok(())
    }

    fn is_persistent(&self) -> bool {
        self.state_file.is_some()
    }

    fn load_persisted(&mut self) -> io::Result<Option<Bytes>> {
        let Some(file) = &self.state_file else {
            return Ok(None);
        };
        match std::fs::File::open(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(mut file) => {
                self.state = read_snapshot(&mut file)?;
                Ok(Some(self.state.ledger.clone().into()))
            }
        }
    }

    fn persist(&mut self, _: LogIndex, ledger: &[u8]) -> io::Result<()> {
        let Some(file) = &self.state_file else {
            return Ok(());
        };
        self.state.ledger = ledger.to_vec();
        if let Some(left) = &self.writes_left
            && left
                .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                    left.checked_sub(1)
                })
                .is_err()
        {
            return Ok(()); // Lost in a crash, which is allowed.
        }
        let new = file.with_extension("new");
        let mut writing = std::fs::File::create(&new)?;
        StateMachine::snapshot(self)(&mut writing)?;
        std::fs::rename(&new, file)
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}
