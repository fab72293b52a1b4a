//! How a program reports that it has failed.

use std::error::Error;
use std::io::{self, Write as _};
use std::process::ExitCode;

use raft_actor::Fatal;

use crate::server::error::ServeError;

/// The exit code that tells a supervisor not to restart the program.
const CANNOT_START: u8 = 2;

/// Returns the exit code for a program that has its own `main` and an HTTP server, and that ends with `error`. It also looks
/// at the sources of the error.
///
/// Needs the feature `cli`.
///
/// The codes are those of [`raft_actor::service::exit_code`], which does not know the errors of this crate. Wrong HTTP
/// settings give 2, because a restart does not help. An address or a host name that the machine does not have yet gives 1.
///
/// ```no_run
/// # async fn run() -> Result<(), raft_actor::Fatal> { Ok(()) }
/// #[tokio::main]
/// async fn main() -> std::process::ExitCode {
///     let Err(error) = run().await else {
///         return std::process::ExitCode::SUCCESS;
///     };
///     eprintln!("Error: {error}");
///     raft_http::exit_code(error.as_ref())
/// }
/// ```
pub fn exit_code(error: &(dyn Error + 'static)) -> ExitCode {
    let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
    let Some(serve_error) = causes.find_map(|cause| cause.downcast_ref::<ServeError>()) else {
        return raft_actor::service::exit_code(error);
    };

    // A node that has ended before it was attached is no mistake in the settings.
    if serve_error.is_temporary() || matches!(serve_error, ServeError::Node(_)) {
        ExitCode::FAILURE
    } else {
        CANNOT_START.into()
    }
}

/// The exit code of a service, and its reason.
pub(super) struct Failure(pub(super) ExitCode, pub(super) Fatal);

impl Failure {
    pub(super) fn of(error: impl Error + Send + Sync + 'static) -> Self {
        Self(exit_code(&error), error.into())
    }

    pub(super) fn at_start(error: Fatal) -> Self {
        // The program's own code can fail at a full disk too.
        if raft_actor::service::is_out_of_space(error.as_ref()) {
            return Self(ExitCode::FAILURE, error);
        }
        Self(CANNOT_START.into(), error)
    }

    pub(super) fn while_running(error: Fatal) -> Self {
        Self(ExitCode::FAILURE, error)
    }
}

pub(super) fn exit_at_start(error: &dyn Error) -> ! {
    let _ = io::stderr().write_all(error_line(error).as_bytes());
    std::process::exit(CANNOT_START.into())
}

pub(super) fn error_line(error: &dyn Error) -> String {
    format!("Error: {}\n", text_with_causes(error))
}

pub(super) fn text_with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        if !text.contains(&cause.to_string()) {
            text += &format!(": {cause}");
        }
    }
    text
}
