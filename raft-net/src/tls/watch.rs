//! Loads changed TLS files while the node is running.
//!
//! Invariants:
//! - The contents of the files are compared, not their dates or inodes.
//! - Three files cannot be replaced at the same time. So invalid files are reported only if they are still invalid at
//!   the next check, and only once. They are checked again until they are valid.
//! - A file that all users can read is [still loaded](crate::exposure).
//! - The files are read on another thread, because the disk can hang.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use humantime::format_rfc3339_seconds;
use tokio::time::MissedTickBehavior;

use super::files::{FileContents, LoadedFiles};
use super::validity::ValidityPeriod;
use super::{CertificateKind, SecretProblem, Source, Tls, TlsFileError};
use crate::util::unpoisoned;

/// How often the TLS files are checked for changes.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(3);
const DAY: Duration = Duration::from_hours(24);
/// A warning is logged daily once the certificate expires within this period.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);

/// The results of the periodic checks of the TLS files.
#[derive(Debug, Default)]
pub(super) struct WatchState {
    pub(super) reload_count: u64,
    pub(super) failed_reload_count: u64,
    /// The error message from the last check of the TLS files.
    last_error: Option<String>,
    /// The last error that two consecutive checks have found, until the files are valid again.
    reported_error: Option<String>,
    /// The file of the secret or the key, if all users could read it at the last check.
    exposed_file: Option<PathBuf>,
    expiry_warned_at: Option<Instant>,
}

impl WatchState {
    /// Records the error of a check, and returns whether it must be reported now.
    fn record_error(&mut self, text: String) -> bool {
        let previous = self.last_error.replace(text);
        let is_new = self.last_error == previous && self.last_error != self.reported_error;
        if is_new {
            self.reported_error = previous;
        }
        is_new
    }
}

impl Tls {
    /// Checks the files now, and loads them if they have changed. Returns whether they have changed. This can block.
    ///
    /// # Errors
    /// The changed files are invalid. The previous ones stay in use.
    pub fn reload(&self) -> Result<bool, TlsFileError> {
        let changed = self
            .load_if_changed()
            .inspect_err(|error| self.report_failure(error))?;
        let Some(loaded) = changed else {
            return Ok(false);
        };

        self.replace_files(loaded);
        Ok(true)
    }

    /// Checks the TLS files for changes at a regular interval, and reloads them. Never returns.
    pub(crate) async fn watch_files(&self) -> Infallible {
        let mut ticks = tokio::time::interval(FILE_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;
            let tls = self.clone();
            // A panic in the check is ignored, because the next periodic check tries again.
            let _ = tokio::task::spawn_blocking(move || tls.check_files()).await;
        }
    }

    pub(crate) fn check_files(&self) {
        match self.load_if_changed() {
            Ok(changed) => {
                self.watch_state().last_error = None;
                self.watch_state().reported_error = None;
                if let Some(loaded) = changed {
                    self.replace_files(loaded);
                }
            }
            Err(error) => {
                let is_new = self.watch_state().record_error(error.to_string());
                if is_new {
                    self.report_failure(&error);
                }
            }
        }

        let private = match &self.0.source {
            Source::Certificates { files, .. } => files.check_private(),
            Source::Secret(secret) => secret.check_private(),
        };
        self.watch_state().exposed_file = private.err().map(|error| error.path);

        self.warn_about_expiry();
    }

    pub(crate) fn exposed_file(&self) -> Option<PathBuf> {
        self.watch_state().exposed_file.clone()
    }

    pub(crate) fn reload_error(&self) -> Option<String> {
        self.watch_state().reported_error.clone()
    }

    /// Reads the TLS files, and returns their parsed content if it differs from the content in use.
    fn load_if_changed(&self) -> Result<Option<LoadedFiles>, TlsFileError> {
        let current = self.loaded_files();
        match &self.0.source {
            Source::Certificates {
                files,
                required_name,
            } => {
                let content = FileContents::read(files)?;
                if current
                    .certificates()
                    .is_some_and(|it| it.content == content)
                {
                    return Ok(None);
                }
                LoadedFiles::parse(content, files, required_name.as_ref()).map(Some)
            }
            Source::Secret(source) => {
                let secrets = source.read()?;
                match current.secrets() {
                    Some(loaded) if loaded.public_keys() == secrets.public_keys() => Ok(None),
                    Some(loaded) if secrets.has_joined_line(loaded) => {
                        Err(source.error(SecretProblem::JoinedLines))
                    }
                    _ => source.load(secrets).map(Some),
                }
            }
        }
    }

    fn replace_files(&self, loaded: LoadedFiles) {
        let loaded = Arc::new(loaded);
        *unpoisoned(self.0.loaded_files.write()) = Arc::clone(&loaded);

        let mut watch_state = self.watch_state();
        watch_state.reload_count += 1;
        watch_state.expiry_warned_at = None;

        // A secret is logged when it is loaded.
        if let Source::Certificates { files, .. } = &self.0.source
            && let Some(certificates) = loaded.certificates()
        {
            let until = format_rfc3339_seconds(certificates.validity.not_after);
            tracing::info!(cert = %files.cert.display(), %until, "TLS: loaded the new certificate files");
        }
    }

    fn report_failure(&self, error: &TlsFileError) {
        self.watch_state().failed_reload_count += 1;
        if self.has_certificates() {
            tracing::error!(%error, "TLS: cannot use the new certificate files, so the previous ones stay in use");
        } else {
            tracing::error!(%error, "cannot use the changed cluster secret, so the previous one stays in use");
        }
    }

    pub(super) fn warn_about_expiry(&self) {
        let loaded = self.loaded_files();
        let Source::Certificates { files, .. } = &self.0.source else {
            return;
        };
        let Some(certificates) = loaded.certificates() else {
            return;
        };

        let ValidityPeriod {
            not_after,
            first_to_expire,
            ..
        } = certificates.validity;
        let left = not_after
            .duration_since(SystemTime::now())
            .unwrap_or_default();

        let mut watch_state = self.watch_state();
        if left > EXPIRY_WARNING_PERIOD {
            return;
        }
        if let Some(last) = watch_state.expiry_warned_at
            && last.elapsed() < DAY
        {
            return;
        }
        watch_state.expiry_warned_at = Some(Instant::now());

        let until = format_rfc3339_seconds(not_after);
        let which = match first_to_expire.kind {
            CertificateKind::Intermediate => {
                "an intermediate certificate in this node's certificate file"
            }
            _ => "this node's certificate",
        };
        if left.is_zero() {
            tracing::error!(cert = %files.cert.display(), %until, "TLS: {which} has expired: other nodes refuse new connections");
        } else {
            let days = left.as_secs() / DAY.as_secs();
            tracing::warn!(cert = %files.cert.display(), %until, days, "TLS: {which} expires soon: replace the file");
        }
    }
}

// On Windows, an `Instant` cannot lie before the start of the machine.
#[cfg(all(test, unix))]
mod tests {
    use super::*;

    impl Tls {
        /// Checks the files as if `elapsed` had passed since the last check. Returns whether that logs the expiry.
        pub(crate) fn logs_expiry_after(&self, elapsed: Duration) -> bool {
            let previous = self.watch_state().expiry_warned_at.map(|at| at - elapsed);
            self.watch_state().expiry_warned_at = previous;

            self.check_files();
            self.watch_state().expiry_warned_at != previous
        }
    }
}
