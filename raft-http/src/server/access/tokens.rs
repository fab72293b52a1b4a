//! Tokens, the file that lists them, and the end of a response whose token is revoked.
//!
//! Invariant: no error and no log line quotes the file, except for the names of tokens.

mod line;
mod set;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use axum::BoxError;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use raft_actor::monitoring::HealthWarning;
use raft_net::{exposure, lock};
use tokio::time::timeout;

use self::line::Line;
pub(crate) use self::set::{Token, TokenSet};
use crate::server::error::ServeError;
use crate::server::platform::FileVersion;
use crate::server::protocol::events;
use crate::wire::Problem;

/// Shorter tokens could be guessed.
const MIN_TOKEN_LEN: usize = 16;
/// How often a stream without events checks its token, and how often a file that seems unchanged is checked. For the same
/// time after a change, an empty token file is assumed to be in the middle of a write.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn unquote(token: &str) -> &[u8] {
    match token.as_bytes() {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        whole => whole,
    }
}

/// The tokens of a file, which is read again whenever it has changed.
pub(crate) struct TokenFile {
    configured_path: PathBuf,
    /// Set when the server starts, so that the program can change its working directory afterwards.
    absolute_path: OnceLock<PathBuf>,
    loaded: Mutex<Loaded>,
    /// The warnings about the file, which the node reports among its own.
    pub(crate) warnings: Arc<Mutex<Vec<HealthWarning>>>,
}

#[derive(Default)]
struct Loaded {
    version: Option<FileVersion>,
    checked_at: Option<Instant>,
    tokens: Arc<TokenSet>,
    /// Why the file could not be reloaded. While this is set, the tokens come from an earlier version of the file.
    error: Option<String>,
    /// When the file was first found empty, although the time of its last change was still that of `version`.
    truncated_at: Option<SystemTime>,
}

impl Loaded {
    /// Whether the file has become empty so recently that a program is probably rewriting it.
    fn is_being_written(&mut self, current: Option<FileVersion>) -> bool {
        let Some(FileVersion {
            modified: mut changed_at,
            len: 0,
            ..
        }) = current
        else {
            return false;
        };

        // A file system can report the new length before the new time.
        if self.version.is_some_and(|it| it.modified == changed_at) {
            changed_at = *self.truncated_at.get_or_insert_with(SystemTime::now);
        }
        changed_at.elapsed().is_ok_and(|age| age < CHECK_INTERVAL)
    }
}

impl TokenFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            configured_path: path,
            absolute_path: OnceLock::new(),
            loaded: Mutex::default(),
            warnings: Arc::default(),
        }
    }

    fn path(&self) -> &Path {
        self.absolute_path.get().unwrap_or(&self.configured_path)
    }

    /// Reads the file when the server starts. An error is returned, because there are no earlier tokens to fall back
    /// on.
    pub(super) fn load(&self) -> Result<(), ServeError> {
        let version = FileVersion::of(self.path());
        let tokens = self.read()?;
        if tokens.is_empty() {
            return Err(self.no_token_error());
        }
        exposure::check(self.path()).map_err(|why| ServeError::file(self.path(), why))?;

        self.absolute_path
            .get_or_init(|| raft_net::absolute_if_exists(&self.configured_path));

        let mut loaded = lock(&self.loaded);
        loaded.version = version;
        loaded.tokens = tokens;
        Ok(())
    }

    /// Returns the current tokens. With `force`, the file is read even if it seems unchanged.
    pub(crate) fn tokens(&self, force: bool) -> Arc<TokenSet> {
        let mut loaded = lock(&self.loaded);
        let version = FileVersion::of(self.path());
        let is_being_written = loaded.is_being_written(version);

        // The version does not show the permissions of the file's folders, nor on Windows those of the file.
        let is_check_due = loaded
            .checked_at
            .is_none_or(|at| at.elapsed() >= CHECK_INTERVAL);
        let may_have_changed =
            version != loaded.version || (is_check_due && loaded.error.is_some());
        let must_read = force || (may_have_changed && !is_being_written);

        if must_read {
            loaded.version = version;
            loaded.truncated_at = None;
            match self.read() {
                Ok(tokens) => {
                    tracing::info!(
                        "read {} tokens from {}",
                        tokens.len(),
                        self.path().display()
                    );
                    loaded.tokens = tokens;
                    loaded.error = None;
                }
                Err(error) => {
                    let previous = loaded.error.replace(error.to_string());
                    if force || previous != loaded.error {
                        tracing::warn!("the HTTP server keeps its previous tokens: {error}");
                    }
                }
            }
        }

        if must_read || is_check_due {
            loaded.checked_at = Some(Instant::now());
            self.publish_warnings(&loaded);
        }

        Arc::clone(&loaded.tokens)
    }

    fn no_token_error(&self) -> ServeError {
        ServeError::file(self.path(), "it contains no token")
    }

    fn publish_warnings(&self, loaded: &Loaded) {
        let content = match &loaded.error {
            Some(error) => Some(HealthWarning::tokens_not_reloaded(error)),
            None if loaded.tokens.is_empty() => Some(HealthWarning::unusable_file(
                &self.no_token_error().to_string(),
            )),
            None => None,
        };
        let exposed = exposure::check(self.path())
            .err()
            .map(|_| HealthWarning::exposed_file(self.path()));

        *lock(&self.warnings) = content.into_iter().chain(exposed).collect();
    }

    fn read(&self) -> Result<Arc<TokenSet>, ServeError> {
        let failed = |why: String| ServeError::file(redact_path(self.path()), why);
        let text =
            raft_net::text_file::read(self.path()).map_err(|error| failed(error.to_string()))?;

        // After `cat`, any line can begin with a byte order mark, which must not hide a `#`.
        let lines = text
            .lines()
            .map(|line| line.trim_start_matches('\u{feff}').trim())
            .zip(1..)
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
            .map(|(line, number)| {
                Line::parse(line, number).map_err(|why| failed(format!("line {number} {why}")))
            })
            .collect::<Result<Vec<_>, _>>()?;

        let mut tokens = TokenSet::default();
        for line in &lines {
            tokens.push(line.token.clone());
        }
        tokens.check().map_err(|error| failed(error.to_string()))?;

        self.log_warnings(&lines, &tokens);
        Ok(Arc::new(tokens))
    }

    /// Logs the mistakes in the file that do not prevent its use.
    fn log_warnings(&self, lines: &[Line], tokens: &TokenSet) {
        let path = self.path().display();
        if lines.is_empty() {
            tracing::warn!(
                "{path} contains no token: the server accepts none from it, and cannot start with it"
            );
        }

        for line in lines {
            for doubt in &line.doubts {
                tracing::warn!("in {path}, line {} {doubt}", line.number);
            }

            let token = &line.token;
            if let Some(first) = tokens.matching(&token.secret).next()
                && !Arc::ptr_eq(&first.name, &token.name)
            {
                tracing::warn!(
                    "in {path}, {} is the same as {}, so it has the permissions of both: give each its own token",
                    token.name,
                    first.name
                );
            }
        }
    }
}

/// Returns the path to put into an error. It is a placeholder if a token may have been given in place of the path.
pub(crate) fn redact_path(path: &Path) -> &Path {
    let is_short = path.as_os_str().len() < MIN_TOKEN_LEN;
    // The root folder does not count, because a token can begin with a slash.
    let partly_exists = path
        .ancestors()
        .any(|part| part.parent().is_some() && part.exists());
    let text = path.to_string_lossy();
    let has_usual_name =
        (text.ends_with("tokens") || text.ends_with(".txt")) && !text.contains(char::is_whitespace);

    if is_short || partly_exists || has_usual_name {
        path
    } else {
        Path::new("the path of the token file, which is not shown in case it is a token")
    }
}

/// Sends a streamed response only as long as `authorize` succeeds. Between two events, the error becomes the event
/// `end`. Anywhere else, the error breaks the connection, so that the client sees that the response is incomplete.
pub(crate) fn end_when_revoked(
    response: Response,
    authorize: impl Fn() -> Result<(), Problem> + Send + 'static,
) -> Response {
    if let Err(problem) = authorize() {
        return problem.into_response();
    }

    let has_events = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|it| it == events::EVENT_STREAM);
    response.map(|body| {
        let state = Some((body.into_data_stream(), authorize, has_events));
        Body::from_stream(stream::unfold(state, move |state| async move {
            let (mut chunks, authorize, is_between_events) = state?;
            loop {
                let next = timeout(CHECK_INTERVAL, chunks.next()).await;
                match (authorize(), next) {
                    (Err(problem), _) if is_between_events => {
                        return Some((Ok(events::event("end", None, &problem)), None));
                    }
                    (Err(problem), _) => return Some((Err(BoxError::from(problem)), None)),
                    (Ok(()), Ok(next)) => {
                        let chunk = next?.map_err(BoxError::from);
                        let is_end =
                            has_events && chunk.as_ref().is_ok_and(|it| it.ends_with(b"\n\n"));
                        return Some((chunk, Some((chunks, authorize, is_end))));
                    }
                    (Ok(()), Err(_)) => {}
                }
            }
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_file_is_read_again_only_after_a_change_or_a_second() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "not a token").unwrap();
        let tokens = TokenFile::new(file.path().to_owned());
        tokens.tokens(false);

        // Only reading the file would replace this error.
        let is_read_with = |checked_at| {
            lock(&tokens.loaded).error = Some(String::new());
            lock(&tokens.loaded).checked_at = checked_at;
            tokens.tokens(false);
            lock(&tokens.loaded).error != Some(String::new())
        };
        assert!(!is_read_with(Some(Instant::now() + test_support::TIMEOUT)));
        assert!(is_read_with(Instant::now().checked_sub(CHECK_INTERVAL)));
    }

    #[test]
    fn an_empty_file_with_its_old_time_revokes_the_tokens_only_if_it_stays_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |text: &str| {
            std::fs::write(&file, text).unwrap();
            file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        };
        let tokens = TokenFile::new(file.path().to_owned());

        for _ in 0..2 {
            write("read a-token-that-is-long-enough");
            assert_eq!(tokens.tokens(false).len(), 1);

            write("");
            assert_eq!(tokens.tokens(false).len(), 1);
            test_support::wait_until("the revocation", || tokens.tokens(false).is_empty());
        }
    }
}
