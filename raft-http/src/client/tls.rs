//! `https` for the client.

use std::io;
use std::path::Path;
use std::sync::Arc;

use raft_net::CertificateProblem;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{ClientConfig, ClientError};
use crate::pem_files::{read_cas, read_identity};

#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
}

impl Tls {
    pub(super) fn load(ca: &Path, config: &ClientConfig) -> Result<Self, ClientError> {
        let cas = read_cas(ca).map_err(ClientError::permanent)?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(cas);

        // As in the server.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(ClientError::permanent)?
            .with_root_certificates(roots);

        let tls = match &config.certificate {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let identity = read_identity(chain, key).map_err(ClientError::permanent)?;
                let own = SingleCertAndKey::from(identity);
                builder.with_client_cert_resolver(Arc::new(own))
            }
        };
        Ok(Self {
            connector: Arc::new(tls).into(),
        })
    }

    pub(super) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connected = self.connector.connect(name, stream).await;
        connected.map_err(explain)
    }
}

/// Adds the cause to those errors about the server's certificate in which rustls gives only a code.
fn explain(error: io::Error) -> io::Error {
    let Some(cause @ rustls::Error::InvalidCertificate(_)) =
        error.get_ref().and_then(|it| it.downcast_ref())
    else {
        return error;
    };

    match CertificateProblem::from_tls_error(cause) {
        problem @ CertificateProblem::Unfit { .. } => {
            io::Error::new(error.kind(), format!("the server's certificate {problem}"))
        }
        _ => error,
    }
}
