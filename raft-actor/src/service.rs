//! What a supervisor such as systemd expects from a program: a settings file, signals, limits and exit codes.
//! Needs the feature `cli`.
//!
//! `raft_http::Service` does all of this in one call. Use these parts if your program owns its runtime, or has no HTTP
//! server:
//!
//! ```no_run
//! use std::process::ExitCode;
//! use raft_actor::service::{Signals, exit_code, parse_args, raise_open_files_limit};
//! use raft_actor::{ConfigArgs, Fatal, Raft};
//!
//! #[derive(clap::Parser)]
//! struct Args {
//!     #[command(flatten)]
//!     node: ConfigArgs,
//! }
//!
//! async fn run() -> Result<(), Fatal> {
//!     raise_open_files_limit();
//!     let mut signals = Signals::listen()?;
//!     let config = parse_args::<Args>()?.node.config()?;
//!     let raft = tokio::select! {
//!         raft = Raft::start(config) => raft?,
//!         () = signals.wait_for_shutdown(|| ()) => return Ok(()),
//!     };
//!     tokio::select! {
//!         ended = raft.ended() => Ok(ended?),
//!         () = signals.wait_for_shutdown(|| ()) => Ok(raft.shutdown().await?),
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> ExitCode {
//!     let Err(error) = run().await else { return ExitCode::SUCCESS };
//!     eprintln!("Error: {error}");
//!     exit_code(error.as_ref())
//! }
//! ```

use std::error::Error;
use std::process::ExitCode;
use std::{fmt, io};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};

pub use crate::config::args::program::{parse_args, parse_args_from};
#[doc(hidden)]
pub use crate::config::args::secrets::exit_without_secrets;
#[doc(hidden)]
pub use crate::error::storage::is_out_of_space;
use crate::platform::ReloadSignal;
#[doc(hidden)]
pub use crate::platform::shutdown_signal;
use crate::settings::ConfigArgsError;
pub use crate::tools::extraction::{ExtractError, Extracted, Extraction};
#[doc(hidden)]
pub use crate::tools::interrupt::with_cleanup;
pub use crate::tools::times::Before;
use crate::{NodeFailure, StartError};

/// The signals with which an operator or a supervisor stops a program, or makes it reload its files.
///
/// Needs the feature `cli`.
pub struct Signals {
    shutdown: Shared<BoxFuture<'static, ()>>,
    reload: ReloadSignal,
}

impl Signals {
    /// Catches SIGTERM, SIGINT and SIGHUP, so that they no longer end the process. On Windows, it catches ctrl-c,
    /// ctrl-break, the closing of the console and the shutdown of the system.
    ///
    /// # Errors
    /// The error of the operating system.
    ///
    /// # Panics
    /// If it is called outside a tokio runtime.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            shutdown: shutdown_signal()?.boxed().shared(),
            reload: ReloadSignal::listen()?,
        })
    }

    /// Waits until the program is asked to stop, and calls `reload` for each SIGHUP until then. Afterwards, call
    /// [`Raft::shutdown`](crate::Raft::shutdown), so that a leader hands over. Dropping the future loses no signal.
    pub async fn wait_for_shutdown(&mut self, mut reload: impl FnMut()) {
        loop {
            tokio::select! {
                () = self.shutdown.clone() => return,
                () = self.reload.recv() => {
                    tracing::info!("received SIGHUP");
                    reload();
                }
            }
        }
    }
}

impl fmt::Debug for Signals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signals").finish_non_exhaustive()
    }
}

/// Raises this process's soft limit of open files to its hard limit. Call it before you start a node or a server, which
/// divide that limit among their files and connections. Child processes inherit the limit.
///
/// Needs the feature `cli`.
pub fn raise_open_files_limit() {
    raft_storage::offline::raise_files_limit();
}

/// Returns the exit code for a program that ends with `error`. It also looks at the sources of the error. A program
/// with an HTTP server calls `raft_http::exit_code` instead.
///
/// Needs the feature `cli`.
///
/// | code | meaning |
/// |---|---|
/// | 1 | The node or the program has failed, and a restart can help. That includes a full disk, an address that the machine does not have yet, a host name that does not resolve yet, and a certificate that is not valid yet. |
/// | 2 | The node cannot start, the cluster refuses it, or the other nodes have lost committed entries. Correct the cause before a restart. |
/// | 3 | The node was removed from the cluster. |
pub fn exit_code(error: &(dyn Error + 'static)) -> ExitCode {
    use NodeFailure::{LostAcknowledged, OldCopy, Refused, Removed, Violation};
    use raft_core::Violation::CommittedConflict;

    let start = error
        .downcast_ref::<StartError>()
        .or(error.downcast_ref::<Box<StartError>>().map(Box::as_ref));
    let failure = error.downcast_ref::<NodeFailure>();

    match (start, failure) {
        (Some(StartError::Departed { .. } | StartError::Node(Removed { .. })), _) => 3.into(),
        (_, Some(Removed { .. })) => 3.into(),
        (Some(error), _) if error.is_temporary() => ExitCode::FAILURE,
        (Some(_), _) | (_, Some(Refused { .. } | LostAcknowledged { .. } | OldCopy { .. })) => {
            2.into()
        }
        (_, Some(Violation(CommittedConflict { .. }))) => 2.into(),
        _ if error.is::<ConfigArgsError>() => 2.into(),
        _ => error.source().map_or(ExitCode::FAILURE, exit_code),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use raft_net::{CertificateProblem, TlsFile, TlsFileError, TlsFileProblem};

    use super::*;

    #[actix::test]
    async fn a_restart_helps_if_the_own_host_name_does_not_resolve_yet() {
        // The resolver rejects a label of this length without asking a name server.
        let address = format!("{}.invalid:7001", "a".repeat(64));
        let config = crate::Config::at(&address)
            .cluster([&address])
            .memory(crate::MemoryDisk::new());

        let error = crate::RaftActor::start(config).await.unwrap_err();
        assert!(error.to_string().contains("cannot look up"), "{error}");
        assert_eq!(exit_code(&error), ExitCode::FAILURE);
    }

    #[test]
    #[cfg(unix)]
    fn a_restart_helps_if_a_disk_or_a_quota_is_full() {
        use rustix::io::Errno;

        for (errno, code) in [(Errno::NOSPC, 1), (Errno::DQUOT, 1), (Errno::ACCESS, 2)] {
            let text = io::Error::from(errno).to_string();
            for error in [
                StartError::Node(NodeFailure::Storage(text.clone())),
                StartError::FirstState(text.clone()),
                StartError::PersistedState(text),
            ] {
                assert_eq!(exit_code(&error), ExitCode::from(code), "{error}");
            }
        }
    }

    #[test]
    fn a_restart_helps_if_a_certificate_is_not_valid_yet() {
        let early = CertificateProblem::NotYetValid {
            not_before: UNIX_EPOCH,
        };
        let expired = CertificateProblem::Expired {
            not_after: UNIX_EPOCH,
        };

        for (problem, code) in [(early, 1), (expired, 2)] {
            let problem = TlsFileProblem::Certificate(problem);
            let error = StartError::Tls(TlsFileError::new(TlsFile::Cert, "node.pem", problem));
            assert_eq!(exit_code(&error), ExitCode::from(code));
        }
    }
}
