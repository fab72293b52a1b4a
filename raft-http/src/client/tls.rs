//! `https` for the client.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{ClientConfig, ClientError};

#[derive(Clone)]
pub(super) struct Tls(TlsConnector);

impl Tls {
    pub(super) fn load(ca: &Path, config: &ClientConfig) -> Result<Self, ClientError> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(read_certificates(ca)?);

        // As in the server.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(ClientError::permanent)?
            .with_root_certificates(roots);

        let tls = match &config.certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, path)) => {
                let key =
                    PrivateKeyDer::from_pem_file(path).map_err(|error| unusable(path, error))?;
                builder
                    .with_client_auth_cert(read_certificates(certificate)?, key)
                    .map_err(|error| unusable(path, error))?
            }
        };
        Ok(Self(Arc::new(tls).into()))
    }

    pub(super) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.0.connect(name, stream).await
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ClientError> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if certificates.is_empty() => {
            Err(unusable(path, "it contains no PEM certificate"))
        }
        read => read.map_err(|error| unusable(path, error)),
    }
}

fn unusable(path: &Path, why: impl Display) -> ClientError {
    ClientError::permanent(format_args!("cannot use {}: {why}", path.display()))
}
