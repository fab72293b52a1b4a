//! TLS with a secret that all nodes of a cluster share.
//!
//! Each node [derives](key) the same key pair from the secret, and presents it as a raw public key (RFC 7250). So there
//! are no certificates, names or dates. A node can have a second secret, which it accepts but does not present. That
//! lets an operator replace the secret while the cluster runs.
//!
//! Invariants:
//! - TLS shows only that the other side has a secret. The [handshake](crate::handshake) then checks which node it is.
//! - No error, log line or `Debug` output contains a secret, even if it was given in place of a path.

mod key;
mod text;
mod verify;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::server::AlwaysResolvesServerRawPublicKeys;

use super::files::{self, Credentials, LoadedFiles, crypto_provider};
use super::{TlsFile, TlsFileError, TlsFileProblem};
use crate::{exposure, text_file};
pub(crate) use key::{PublicKey, SecretKey};
use text::MIN_SECRET_CHARS;
pub(crate) use verify::KeyVerifier;

/// How to get a secret. Errors end with it.
const CREATE_ADVICE: &str = "copy the secret of the other nodes. For a new cluster, create a random one with \
                             `raftctl secret --out cluster.secret`";

/// Where a node finds its secrets. For internal use only.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterSecret {
    /// A file, which the node loads again when it has changed.
    File(PathBuf),
    /// A text with the same form as such a file.
    Text(String),
}

/// Why a node cannot use its cluster secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretProblem {
    /// The file is missing, unreadable or too large.
    #[error("{0}")]
    File(Box<TlsFileProblem>),
    /// The text has another encoding than UTF-8 or UTF-16 with a byte order mark, or has control characters.
    #[error("it is not plain text: save it as UTF-8")]
    NotText,
    /// There are only empty lines and comments.
    #[error("it contains no secret, and a line that begins with # is a comment: {CREATE_ADVICE}")]
    Empty,
    /// A secret has fewer than 32 characters.
    #[error(
        "the secret in line {line} has fewer than {MIN_SECRET_CHARS} characters, so anyone who can connect could guess \
         it: {CREATE_ADVICE}"
    )]
    #[non_exhaustive]
    TooShort {
        /// The number of the line, from 1 on.
        line: usize,
    },
    /// A line is a message of `raftctl secret`, whose output was saved instead of the file that it has created.
    #[error(
        "line {line} is a message of `raftctl secret`, which anyone can guess: use the file from `--out`"
    )]
    #[non_exhaustive]
    PrintedText {
        /// The number of the line, from 1 on.
        line: usize,
    },
    /// Every user of the machine can read or change the file. Only a start reports this problem.
    #[error("{}", exposure::Exposed)]
    Exposed,
    /// There are more than two secrets.
    #[error("it has more than two secrets: keep one, or two while you replace the secret")]
    TooMany,
    /// A changed file has a loaded secret and another one in the same line.
    #[error(
        "a line break is missing: a line has the previous secret and another one, which would count as a new secret"
    )]
    JoinedLines,
    /// The node also has a certificate.
    #[error(
        "it cannot be used together with certificates: remove either the secret, or tls_ca, tls_cert and tls_key"
    )]
    WithCertificates,
    /// The TLS library cannot use the derived key.
    #[error("no key can be derived from it: {0}")]
    NoKey(String),
}

impl ClusterSecret {
    /// Returns a new secret with 256 random bits.
    ///
    /// # Errors
    /// The operating system provides no random numbers.
    pub fn generate() -> io::Result<String> {
        let mut bytes = [0; 32];
        crypto_provider()
            .secure_random
            .fill(&mut bytes)
            .map_err(|_| io::Error::other("the system provides no random numbers"))?;
        Ok(hex::encode(bytes))
    }

    /// Returns the fingerprint of each secret, beginning with the one that a node presents.
    ///
    /// # Errors
    /// A node could not use the secrets.
    pub fn fingerprints(&self) -> Result<Vec<String>, TlsFileError> {
        Ok(self.read()?.fingerprints())
    }

    /// Whether `text` seems to be a path, and not a secret.
    #[must_use]
    pub fn looks_like_path(text: &Path) -> bool {
        // The root folder does not count, because a secret can begin with a slash.
        let partly_exists = text
            .ancestors()
            .any(|part| part.parent().is_some() && part.exists());
        partly_exists || text.extension().is_some_and(|it| it == "secret")
    }

    /// Returns the error for `problem`, which names the file.
    #[must_use]
    pub fn error(&self, problem: SecretProblem) -> TlsFileError {
        let path = match self {
            Self::File(path) => redact_path(path).to_owned(),
            Self::Text(_) => PathBuf::new(),
        };
        TlsFileError {
            file: TlsFile::Key,
            path,
            problem: TlsFileProblem::Secret(problem),
        }
    }

    /// Checks that not every user can read the secrets.
    pub(super) fn check_private(&self) -> Result<(), TlsFileError> {
        match self {
            Self::File(path) => {
                exposure::check(path).map_err(|_| self.error(SecretProblem::Exposed))
            }
            Self::Text(_) => Ok(()),
        }
    }

    pub(super) fn read(&self) -> Result<Secrets, TlsFileError> {
        let secrets = match self {
            Self::File(path) => files::read_file(path, None)
                .map_err(|problem| SecretProblem::File(Box::new(problem)))
                .and_then(|bytes| Secrets::decode(&bytes)),
            Self::Text(text) => Secrets::parse(text),
        };
        secrets.map_err(|problem| self.error(problem))
    }

    /// Creates the TLS configurations for `secrets`, and logs which secrets they are.
    pub(super) fn load(&self, secrets: Secrets) -> Result<LoadedFiles, TlsFileError> {
        let failed = |error: rustls::Error| self.error(SecretProblem::NoKey(error.to_string()));
        let provider = Arc::new(crypto_provider());
        let verifier = Arc::new(KeyVerifier::new(secrets.public_keys(), &provider));
        let own = &secrets.presented.key_pair;

        let resolver = Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(own)));
        let mut client =
            files::client(&provider, Arc::clone(&verifier) as _, resolver).map_err(failed)?;
        client.enable_sni = false;
        let client = Arc::new(client);

        let resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(Arc::clone(own)));
        let server =
            files::server(&provider, Arc::clone(&verifier) as _, resolver).map_err(failed)?;

        self.log(&secrets);
        Ok(LoadedFiles {
            client_config: Arc::clone(&client),
            any_name_client_config: client,
            server_config: Arc::new(server),
            verifier,
            credentials: Credentials::Secrets(secrets),
        })
    }

    fn log(&self, secrets: &Secrets) {
        let presented = secrets.presented.public.fingerprint();
        match &secrets.also_accepted {
            None => tracing::info!("using the cluster secret {presented}"),
            Some(second) => tracing::info!(
                "using the cluster secret {presented}, and also accepting {}",
                second.fingerprint()
            ),
        }

        if secrets.lines.iter().any(|it| text::may_have_comment(it)) {
            tracing::warn!(
                "a cluster secret has a # after a space, and all of that line is the secret: put a comment into a line \
                 of its own"
            );
        }
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => f.debug_tuple("File").field(&redact_path(path)).finish(),
            Self::Text(_) => f.write_str("Text(..)"),
        }
    }
}

/// Returns the path to show, which is a placeholder if a secret may have been given in place of the path.
fn redact_path(path: &Path) -> &Path {
    let is_short = path.as_os_str().len() < MIN_SECRET_CHARS;
    if is_short || ClusterSecret::looks_like_path(path) {
        path
    } else {
        Path::new("(its path is not shown, in case it is the secret itself)")
    }
}

/// A node's one or two secrets, with their keys.
pub(super) struct Secrets {
    pub(super) presented: SecretKey,
    also_accepted: Option<PublicKey>,
    lines: Vec<String>,
}

impl Secrets {
    fn decode(file: &[u8]) -> Result<Self, SecretProblem> {
        let text = text_file::decode(file).map_err(|_| SecretProblem::NotText)?;
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, SecretProblem> {
        let lines = text::secret_lines(text)?;
        let (first, second) = match lines[..] {
            [] => return Err(SecretProblem::Empty),
            [first] => (first, None),
            [first, second] => (first, Some(second)),
            _ => return Err(SecretProblem::TooMany),
        };

        let second = second.map(SecretKey::derive).transpose()?;
        Ok(Self {
            presented: SecretKey::derive(first)?,
            also_accepted: second.map(|key| key.public),
            lines: lines.into_iter().map(str::to_owned).collect(),
        })
    }

    /// Whether a line has one of the `previous` secrets and a further one. `cat` and `>>` cause that if a file lacks its
    /// last line break.
    pub(super) fn has_joined_line(&self, previous: &Self) -> bool {
        let is_joined = |line: &String| {
            previous.lines.iter().any(|secret| {
                line.contains(secret) && line.len() >= secret.len() + MIN_SECRET_CHARS
            })
        };
        self.lines.iter().any(is_joined)
    }

    /// Returns the accepted keys, beginning with the presented one.
    pub(super) fn public_keys(&self) -> Vec<PublicKey> {
        let presented = std::iter::once(&self.presented.public);
        presented.chain(&self.also_accepted).cloned().collect()
    }

    pub(super) fn fingerprints(&self) -> Vec<String> {
        self.public_keys()
            .iter()
            .map(PublicKey::fingerprint)
            .collect()
    }
}
