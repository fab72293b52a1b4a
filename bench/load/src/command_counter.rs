//! A minimal state machine that counts commands and their total size.

use std::io;

use bytes::Bytes;
use raft_actor::{
    ApplyError, BytesStateMachine, EntryContext, SnapshotWriter, read_snapshot, write_snapshot,
};

#[derive(Debug, Default)]
pub(crate) struct CommandCounter {
    command_count: u64,
    total_bytes: u64,
}

impl BytesStateMachine for CommandCounter {
    fn apply(&mut self, _: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        self.command_count += 1;
        self.total_bytes += command.len() as u64;
        Ok(Bytes::new())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot((self.command_count, self.total_bytes))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        (self.command_count, self.total_bytes) = read_snapshot(from)?;
        Ok(())
    }
}
