//! The settings of a server as flags and environment variables.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use raft_net::pem;

use crate::server::access::{Access, Right, tokens};
use crate::server::{HttpConfig, ServeError};

/// The flag `--http` and those that protect the server. Add them to your own with `#[command(flatten)]`.
///
/// Needs the feature `cli`.
///
/// Each flag also has a variable, such as `RAFT_HTTP_TOKENS` for `--http-tokens`. The flag takes precedence. An empty
/// variable counts as not set, but [prevents the start](ServeError::EmptyVariable) if the server is then less protected.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None, next_help_heading = "HTTP")]
pub struct HttpArgs {
    /// Serves clients, health checks, metrics and administration at this address, for example 127.0.0.1:8001.
    #[arg(long, value_name = "ADDRESS")]
    #[arg(env = variable("RAFT_HTTP"), hide_env_values = true)]
    http: Option<String>,
    /// A file with lines such as `read,write TOKEN` or, with a name, `backups: admin TOKEN`. Changes apply at once.
    #[arg(long, value_name = "FILE")]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_TOKENS"), hide_env_values = true)]
    http_tokens: Option<PathBuf>,
    /// The certificate chain for https, in PEM format.
    #[arg(long, value_name = "FILE", requires = "http_key")]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_CERT"), hide_env_values = true)]
    http_cert: Option<PathBuf>,
    /// The key of --http-cert, in PEM format.
    #[arg(long, value_name = "FILE", requires = "http_cert")]
    // PEM begins with hyphens. If it is given in place of a path, clap would print it as an unknown flag.
    #[arg(allow_hyphen_values = true)]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_KEY"), hide_env_values = true)]
    http_key: Option<PathBuf>,
    /// Accepts clients with a certificate from this CA. It must not be the CA of the nodes.
    #[arg(long, value_name = "FILE", requires = "http_cert")]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_CLIENT_CA"), hide_env_values = true)]
    http_client_ca: Option<PathBuf>,
    /// The permissions of clients with a certificate.
    #[arg(
        long,
        value_name = "PERMISSION,...",
        value_delimiter = ',',
        default_value = "read,write"
    )]
    #[arg(requires = "http_client_ca")]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_CLIENT_RIGHTS"), hide_env_values = true)]
    http_client_rights: Vec<Right>,
    /// Further host names under which clients reach the server, for example that of a proxy.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_HOST"), hide_env_values = true)]
    http_host: Vec<String>,
    /// The origins of web applications that may use the server, for example https://app.example.com.
    #[allow(rustdoc::bare_urls)]
    #[arg(long, value_name = "URL,...", value_delimiter = ',')]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_ORIGIN"), hide_env_values = true)]
    http_origin: Vec<String>,
    /// How long a connection stays open between requests. Use a longer time than your load balancer does. The default
    /// is 2m.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_KEEP_ALIVE"), hide_env_values = true)]
    http_keep_alive: Option<Duration>,
    /// Trusts the network: other hosts can connect without TLS. Without tokens, they and all users have all permissions.
    #[arg(long, value_parser = BoolishValueParser::new())]
    #[arg(hide_short_help = true)]
    #[arg(env = variable("RAFT_HTTP_INSECURE"), hide_env_values = true)]
    http_insecure: bool,
}

impl HttpArgs {
    /// Returns the flag whose value has caused `error`.
    pub(super) fn flag_of(&self, error: &ServeError) -> Option<&'static str> {
        let files = [
            (
                self.http_tokens.as_deref().map(tokens::redact_path),
                "http-tokens",
            ),
            (self.http_cert.as_deref().map(pem::redact_path), "http-cert"),
            (self.http_key.as_deref().map(pem::redact_path), "http-key"),
            (
                self.http_client_ca.as_deref().map(pem::redact_path),
                "http-client-ca",
            ),
        ];

        match error {
            ServeError::Listen { .. } | ServeError::Unprotected(_) => Some("http"),
            ServeError::Origin(_) => Some("http-origin"),
            ServeError::File { path, .. } => files
                .iter()
                .find(|(file, _)| *file == Some(path))
                .map(|(_, flag)| *flag),
            _ => None,
        }
    }

    /// Whether a setting is given besides the address. Those that are not listed need `--http-cert`.
    fn has_settings(&self) -> bool {
        self.http_tokens.is_some()
            || self.http_cert.is_some()
            || !self.http_host.is_empty()
            || !self.http_origin.is_empty()
            || self.http_keep_alive.is_some()
            || self.http_insecure
    }

    /// Returns the settings, or `None` without `--http`.
    ///
    /// # Errors
    /// [`ServeError::File`] if the file of tokens cannot be read or is invalid, [`ServeError::Origin`], and
    /// [`ServeError::NoAddress`].
    pub fn config(&self) -> Result<Option<HttpConfig>, ServeError> {
        // clap does not check this, because a tool such as --extract needs no server, but can inherit its variables.
        let Some(address) = &self.http else {
            if self.has_settings() {
                return Err(ServeError::NoAddress);
            }
            return Ok(None);
        };

        let mut access = Access::new().insecure(self.http_insecure);
        for host in &self.http_host {
            access = access.allow_host(host);
        }
        for origin in &self.http_origin {
            access = access.allow_origin(origin);
        }
        if let Some(path) = &self.http_tokens {
            access = access.token_file(path);
        }
        access.check()?;

        let mut config = HttpConfig::new(address).access(access);
        let find_empty =
            |names: [&'static str; 2]| names.into_iter().find(|name| variable(name).is_none());
        config.empty_credential_variable = find_empty(["RAFT_HTTP_TOKENS", "RAFT_HTTP_CLIENT_CA"]);
        config.empty_tls_variable = find_empty(["RAFT_HTTP_CERT", "RAFT_HTTP_KEY"]);

        if let Some(time) = self.http_keep_alive {
            config = config.keep_alive(time);
        }
        if let Some(certificate) = &self.http_cert
            && let Some(key) = &self.http_key
        {
            config = config.tls(certificate, key);
        }
        if let Some(ca) = &self.http_client_ca {
            config = config.client_ca(ca, self.http_client_rights.clone());
        }
        Ok(Some(config))
    }
}

/// Returns the name of a flag's variable, for clap. An empty variable counts as not set, as for the settings of a node.
pub(super) fn variable(name: &'static str) -> Option<&'static str> {
    let is_empty = std::env::var_os(name).is_some_and(|value| value.is_empty());
    (!is_empty).then_some(name)
}
