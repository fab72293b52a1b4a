//! The actors that write and read a log, each on a thread of its own.

mod log_reads;
mod log_storage;
mod periodic;

pub use log_reads::{LogReads, ReadEntries};
pub use log_storage::{
    Close, DurableWrites, LogStorage, LogStorageHandle, SaveOutcomes, Write, WriteListener,
    WriteResult,
};
pub use periodic::run_periodically;
