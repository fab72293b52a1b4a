//! Certificates for nodes that use TLS.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::PathBuf;

use raft_actor::Config;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

/// A test certificate authority, and the folder that holds its files.
pub(crate) struct TestCa(TempDir, Issuer<'static, KeyPair>);

impl TestCa {
    pub(crate) fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).unwrap();
        fs::write(dir.path().join("ca.pem"), ca.pem()).unwrap();
        Self(dir, Issuer::new(params, key))
    }

    /// Creates a certificate for `name` that expires on 1 January 2100. Returns the paths of the CA certificate, the
    /// new certificate and its key.
    pub(crate) fn issue_certificate(&self, name: &str) -> [PathBuf; 3] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = date_time_ymd(2100, 1, 1);
        let cert = params.signed_by(&key, &self.1).unwrap();
        let path = |end: &str| self.0.path().join(format!("{name}{end}"));
        fs::write(path(".pem"), cert.pem()).unwrap();
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.open(path(".key")).unwrap();
        file.write_all(key.serialize_pem().as_bytes()).unwrap();
        [self.file(), path(".pem"), path(".key")]
    }

    /// The path of the CA's own certificate.
    pub(crate) fn file(&self) -> PathBuf {
        self.0.path().join("ca.pem")
    }

    pub(crate) fn enable_tls(&self, config: Config) -> Config {
        let [ca, cert, key] = self.issue_certificate(&format!("node-{}", config.id().unwrap()));
        config.tls(ca, cert, key)
    }
}
