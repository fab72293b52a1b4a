//! Reads the certificates and keys of a server or a client, by the same rules as those of the nodes.
//!
//! Invariant: no error quotes a file, even if its content was given in place of its path.

use std::path::{Path, PathBuf};

use raft_net::{TlsFile, TlsFileProblem, pem, text_file};
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {why}", path.display())]
pub(crate) struct FileError {
    pub(crate) path: PathBuf,
    pub(crate) why: String,
}

impl FileError {
    fn new(path: &Path, why: String) -> Self {
        let path = pem::redact_path(path).to_owned();
        Self { path, why }
    }
}

pub(crate) fn read_cas(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    pem::parse_cas(&read(path)?).map_err(|problem| FileError::new(path, describe(&problem)))
}

pub(crate) fn read_identity(chain: &Path, key: &Path) -> Result<CertifiedKey, FileError> {
    pem::parse_identity(&read(chain)?, &read(key)?).map_err(|(file, problem)| {
        let why = describe(&problem);
        if file == TlsFile::Key {
            FileError::new(
                key,
                format!("it is not the PEM key of {}: {why}", chain.display()),
            )
        } else {
            FileError::new(chain, why)
        }
    })
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    pem::check_path(path)
        .and_then(|()| text_file::read_bytes(path))
        .map_err(|error| FileError::new(path, error.to_string()))
}

fn describe(problem: &TlsFileProblem) -> String {
    match problem {
        TlsFileProblem::NoCertificate => "it contains no PEM certificate".to_owned(),
        TlsFileProblem::NotPem(why) => why.clone(),
        TlsFileProblem::Certificate(_) => problem.to_string(),
        _ => format!("it {problem}"),
    }
}
