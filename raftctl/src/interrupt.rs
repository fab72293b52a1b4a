//! Deletes the unfinished output of a command on local files when a signal ends the program.

use std::path::Path;
use std::sync::Mutex;

use raft_storage::offline;

use crate::out::Exit;

/// This mutex is locked when a signal arrives, and stays locked until the process exits.
static ENDING: Mutex<()> = Mutex::new(());

/// Runs `command`, which creates the file or folder `target`.
pub(crate) fn with_cleanup(
    target: &Path,
    command: impl FnOnce() -> anyhow::Result<Exit>,
) -> anyhow::Result<Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let signal = runtime.block_on(async { crate::platform::end_signal() })?;
    let target = target.to_owned();
    std::thread::Builder::new().spawn(move || {
        runtime.block_on(signal);
        let _ending = ENDING.lock();
        eprintln!("raftctl: the command was interrupted");
        if let Err(error) = offline::remove_unfinished(&target) {
            eprintln!("raftctl: {error}");
        }
        std::process::exit(Exit::Bad as i32);
    })?;
    let result = command();
    // The cleanup makes the command fail. That failure must not end the process before the cleanup is complete.
    drop(ENDING.lock());
    result
}
