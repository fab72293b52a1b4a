//! Runs the real storage actor on a simulated thread.

use std::sync::mpsc::{Receiver, Sender, channel};

use actix::Addr;
use futures_util::FutureExt;
use raft_core::Persist;
use raft_storage::{
    Close, LogStorage, LogStore, MetadataUpdate, SaveOutcomes, StorageError, Write, WriteListener,
    WriteResult,
};

use super::thread::SimThread;

/// The disk of a simulated node: the real storage actor on a simulated thread.
pub(super) struct SimDisk {
    storage: Addr<LogStorage>,
    write_results: Receiver<WriteResult>,
    thread: SimThread,
}

struct Listener(Sender<WriteResult>);

impl WriteListener for Listener {
    fn hear(&mut self, written: WriteResult) {
        // Sending fails only if the node has crashed.
        let _ = self.0.send(written);
    }

    fn is_there(&self) -> bool {
        true
    }
}

impl SimDisk {
    pub(super) fn new(store: Box<dyn LogStore>) -> Self {
        let thread = SimThread::default();
        let (sender, write_results) = channel();
        let storage = thread.start(|| LogStorage::start_on_current_thread(store, Listener(sender)));
        Self {
            storage: storage.addr,
            write_results,
            thread,
        }
    }

    /// Writes and syncs a batch.
    pub(super) fn write(&mut self, writes: Vec<Persist>) {
        self.storage.do_send(Write(writes));
        self.thread.run_until_idle();
    }

    /// Returns the next write result that the storage actor has reported, if there is one.
    pub(super) fn next_write_result(&self) -> Option<WriteResult> {
        self.write_results.try_recv().ok()
    }

    pub(super) fn write_metadata(&mut self, record: MetadataUpdate) -> Result<(), StorageError> {
        self.run_request(self.storage.send(record))
    }

    pub(super) fn save_outcomes(&mut self, outcomes: SaveOutcomes) {
        self.storage.do_send(outcomes);
        self.thread.run_until_idle();
    }

    pub(super) fn close(&mut self) -> Result<(), StorageError> {
        self.run_request(self.storage.send(Close))
    }

    fn run_request<E>(
        &mut self,
        sent: impl Future<Output = Result<Result<(), StorageError>, E>>,
    ) -> Result<(), StorageError> {
        self.thread.run_until_idle();
        let answer = sent.now_or_never().and_then(Result::ok);
        answer.unwrap_or(Err(StorageError::Closed))
    }
}
