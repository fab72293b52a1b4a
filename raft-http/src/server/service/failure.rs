//! How a service reports that it has failed.

use std::error::Error;
use std::io::{self, Write as _};
use std::process::ExitCode;

use raft_actor::Fatal;
use raft_actor::service::exit_code;

/// The exit code that tells a supervisor not to restart the program.
const CANNOT_START: u8 = 2;

/// The exit code of a service, and its reason.
pub(super) struct Failure(pub(super) ExitCode, pub(super) Fatal);

impl Failure {
    pub(super) fn of(error: impl Error + Send + Sync + 'static) -> Self {
        Self(exit_code(&error), error.into())
    }

    pub(super) fn at_start(error: Fatal) -> Self {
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
