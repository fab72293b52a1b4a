//! The settings of a server as flags.

use std::path::PathBuf;
use std::time::Duration;

use raft_net::pem;

use super::{Access, HttpConfig, Right, ServeError, tokens};

/// The flag `--http` and those that protect the server. Add them to your own with `#[command(flatten)]`.
///
/// Needs the feature `cli`.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None, next_help_heading = "HTTP")]
pub struct HttpArgs {
    /// Serves clients, health checks, metrics and administration at this address, for example 127.0.0.1:8001.
    #[arg(long, value_name = "ADDRESS")]
    http: Option<String>,
    /// A file with lines such as `read,write TOKEN` or, with a name, `backups: admin TOKEN`. Changes apply at once.
    #[arg(long, value_name = "FILE", requires = "http")]
    #[arg(hide_short_help = true)]
    http_tokens: Option<PathBuf>,
    /// The certificate chain for https, in PEM format.
    #[arg(long, value_name = "FILE", requires_all = ["http", "http_key"])]
    #[arg(hide_short_help = true)]
    http_cert: Option<PathBuf>,
    /// The key of --http-cert, in PEM format.
    #[arg(long, value_name = "FILE", requires = "http_cert")]
    // PEM begins with hyphens. If it is given in place of a path, clap would print it as an unknown flag.
    #[arg(allow_hyphen_values = true)]
    #[arg(hide_short_help = true)]
    http_key: Option<PathBuf>,
    /// Accepts clients with a certificate from this CA. It must not be the CA of the nodes.
    #[arg(long, value_name = "FILE", requires = "http_cert")]
    #[arg(hide_short_help = true)]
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
    http_client_rights: Vec<Right>,
    /// Further host names under which clients reach the server, for example that of a proxy.
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        requires = "http"
    )]
    #[arg(hide_short_help = true)]
    http_host: Vec<String>,
    /// The origins of web applications that may use the server, for example https://app.example.com.
    #[allow(rustdoc::bare_urls)]
    #[arg(long, value_name = "URL,...", value_delimiter = ',', requires = "http")]
    #[arg(hide_short_help = true)]
    http_origin: Vec<String>,
    /// How long a connection stays open between requests. Use a longer time than your load balancer does. The default
    /// is 2m.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, requires = "http")]
    #[arg(hide_short_help = true)]
    http_keep_alive: Option<Duration>,
    /// Trusts the network: other hosts can connect without TLS, and have all permissions if there are no tokens.
    #[arg(long, requires = "http")]
    #[arg(hide_short_help = true)]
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

    /// Returns a warning for each variable that is named after a flag which is not given.
    fn ignored_variables(&self) -> Vec<String> {
        let flags = [
            ("http", self.http.is_some()),
            ("http-tokens", self.http_tokens.is_some()),
            ("http-cert", self.http_cert.is_some()),
            ("http-key", self.http_key.is_some()),
            ("http-client-ca", self.http_client_ca.is_some()),
            (
                "http-client-rights",
                self.http_client_rights != [Right::Read, Right::Write],
            ),
            ("http-host", !self.http_host.is_empty()),
            ("http-origin", !self.http_origin.is_empty()),
            ("http-keep-alive", self.http_keep_alive.is_some()),
            ("http-insecure", self.http_insecure),
        ];
        flags
            .into_iter()
            .filter(|(_, is_given)| !is_given)
            .filter_map(|(flag, _)| ignored_variable(flag))
            .collect()
    }

    /// Returns the settings, or `None` without `--http`.
    ///
    /// # Errors
    /// [`ServeError::File`] if the file of tokens cannot be read or is invalid, and [`ServeError::Origin`].
    pub fn config(&self) -> Result<Option<HttpConfig>, ServeError> {
        let Some(address) = &self.http else {
            for warning in self.ignored_variables() {
                tracing::warn!("{warning}");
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
        config.warnings = self.ignored_variables();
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

/// Returns a warning if a variable is named after `flag`, as those for the settings of a node are. Obeying the variable
/// could change what a released program does.
pub(super) fn ignored_variable(flag: &str) -> Option<String> {
    let key = flag.replace('-', "_");
    let exact = format!("RAFT_{}", key.to_uppercase());
    let singular = exact.trim_end_matches('S');
    let variable = [&exact, singular]
        .into_iter()
        .flat_map(|name| [name.to_owned(), format!("{name}_FILE")])
        .find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))?;

    Some(format!(
        "ignoring {variable}, because the HTTP settings have no environment variables: give --{flag}, or set {key} in the \
         settings file"
    ))
}
