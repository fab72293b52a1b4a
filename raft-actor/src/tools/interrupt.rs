//! Deletes the unfinished output of a command on local files when a signal ends the program.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Mutex;

use raft_storage::offline;

/// This mutex is locked when a signal arrives, and stays locked until the process exits.
static ENDING: Mutex<()> = Mutex::new(());

/// Runs `command`, which creates the file or folder `target`. After SIGINT or SIGTERM, the process exits with 1.
/// SIGHUP is not caught, because that would undo `nohup`.
///
/// # Errors
/// The signals cannot be caught, or `command` fails.
pub fn with_cleanup<T, E: From<io::Error>>(
    target: &Path,
    command: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let signal = runtime.block_on(async { crate::platform::shutdown_signal() })?;

    let target = target.to_owned();
    std::thread::Builder::new().spawn(move || {
        runtime.block_on(signal);
        let _ending = ENDING.lock();

        // The command is still running, and can create its folder again during the first removal.
        let _ = offline::remove_unfinished(&target);
        let _ = match offline::remove_unfinished(&target) {
            Ok(()) => writeln!(io::stderr(), "the command was interrupted"),
            Err(error) => writeln!(
                io::stderr(),
                "the command was interrupted, and files remain: {error}"
            ),
        };

        // `std::process::exit` would destroy RocksDB's global objects, and the running command would then abort.
        signal_hook::low_level::exit(1);
    })?;

    let result = command();
    // The cleanup makes the command fail. That failure must not end the process before the cleanup is complete.
    drop(ENDING.lock());
    result
}
