//! Authentication and permissions of clients, and the checks of `Origin` and `Host`.
//!
//! Invariants:
//! - A request from a foreign web page is rejected, even if it has credentials, unless its origin is allowed.
//! - Without credentials, the `Host` must be one that an attacker cannot point at this server (DNS rebinding).
//! - Without credentials, a client must run as this process's user or as root, unless the network is trusted.
//! - Tokens are compared in constant time, and never appear in text.

pub(super) mod client_ca;
pub(super) mod tokens;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, Request};
use http::header::{AUTHORIZATION, HOST, ORIGIN, RETRY_AFTER};
use http::uri::Authority;
use raft_net::Untrusted;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer};

use self::tokens::{Token, TokenFile, TokenSet};
use crate::server::error::ServeError;
use crate::wire::{Code, Problem};

/// What a client may do. No permission includes another one.
///
/// Needs the feature `server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[non_exhaustive]
pub enum Right {
    /// Run queries, and read the log, the status and the metrics.
    Read,
    /// Propose commands, and manage sessions and proposals.
    Write,
    /// Change the members and the leader, take snapshots, allow upgrades, download backups and run SQL queries. With
    /// the permission to write, also run SQL that writes.
    Admin,
}

impl Right {
    const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// Which clients a server accepts.
///
/// Needs the feature `server`.
///
/// By default, the programs of this process's user and of root on the same host have all permissions. Its other users can
/// read only the metrics, but only Linux can tell them apart. Other hosts have no permissions.
///
/// As soon as there is a token or a [client CA](crate::HttpConfig::client_ca), every client needs credentials. The health
/// checks, the OpenAPI description and the dashboard's page, which contains no data, never need any.
#[derive(Clone, Default)]
pub struct Access {
    tokens: TokenSet,
    pub(super) token_file: Option<Arc<TokenFile>>,
    hosts: Vec<String>,
    origins: Vec<String>,
    /// The host on which the server listens. Web pages at its other ports are foreign.
    pub(super) own_host: String,
    pub(super) is_insecure: bool,
    pub(super) allows_sql: bool,
    /// The permissions of clients with a certificate, or `None` if there is no client CA.
    pub(super) certificate_rights: Option<Vec<Right>>,
}

/// What the listener knows about the connection of a request.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    /// Why the client's user is not trusted. It is checked only if the server is [local](Access::is_local_only).
    pub(super) untrusted_user: Option<Untrusted>,
    /// The subject of the client's certificate.
    pub(super) certificate: Option<Arc<str>>,
    /// Whether the connection was accepted although the limit was reached.
    pub(super) is_over_limit: bool,
}

impl Peer {
    /// Refuses a client whose user is not trusted.
    pub(super) fn check_user(&self) -> Result<(), Problem> {
        let Some(why) = self.untrusted_user else {
            return Ok(());
        };

        Err(Problem::new(
            Code::Forbidden,
            format_args!(
                "this server has no tokens, so it serves only its own user and root, but the client {why}: run the client \
                 or its proxy as one of these, or give the server tokens (--http-tokens). If every user of this machine is \
                 trusted, use --http-insecure"
            ),
        ))
    }
}

/// What a client has sent to prove who it is.
pub(super) struct Credentials {
    token: String,
    is_token_in_url: bool,
    certificate: Option<Arc<str>>,
}

impl Credentials {
    pub(super) fn of(request: &Request) -> Self {
        #[derive(serde::Deserialize)]
        struct InUrl {
            access_token: String,
        }

        let bearer = request
            .headers()
            .get(AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let in_url = || {
            if request.uri().path() != "/v1/log" {
                return None;
            }
            let Query(query) = Query::<InUrl>::try_from_uri(request.uri()).ok()?;
            Some(query.access_token)
        };

        Self {
            token: bearer
                .map(|(_, token)| token.trim().to_owned())
                .or_else(in_url)
                .unwrap_or_default(),
            is_token_in_url: bearer.is_none(),
            certificate: request
                .extensions()
                .get::<Peer>()
                .and_then(|peer| peer.certificate.clone()),
        }
    }
}

/// The name of the token or the subject of the certificate that a client has used, for the log.
#[derive(Clone)]
pub(super) struct ClientName(pub(super) Arc<str>);

impl Access {
    /// Returns the default: all permissions for the programs of this process's user and of root on the same host.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Gives `rights` to requests with the header `Authorization: Bearer TOKEN`. A token has at least 16 printable ASCII
    /// characters without spaces, and should be random.
    #[must_use]
    pub fn token(self, token: impl Into<String>, rights: impl IntoIterator<Item = Right>) -> Self {
        let name = format!("token {}", self.tokens.len() + 1);
        self.named_token(&name, token, rights)
    }

    /// Like [`token`](Self::token), with the name that the log shows for its requests.
    #[must_use]
    pub fn named_token(
        mut self,
        name: &str,
        token: impl Into<String>,
        rights: impl IntoIterator<Item = Right>,
    ) -> Self {
        self.tokens.push(Token {
            name: name.into(),
            secret: token.into(),
            rights: rights.into_iter().collect(),
        });
        self
    }

    /// Accepts the tokens in a file with lines such as `backup job: read,admin TOKEN`. The name is optional, and a word
    /// that begins with `#` starts a comment. A change applies at once, and ends the streams of revoked tokens. If the file
    /// becomes unreadable or invalid, the server logs a warning and keeps the previous tokens. The server does not start if
    /// every user can read the file.
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token_file = Some(Arc::new(TokenFile::new(path.into())));
        self
    }

    /// Lets the web application at `origin`, such as `https://app.example.com`, use the API from a browser (CORS). The
    /// application needs the same credentials as other clients.
    #[must_use]
    pub fn allow_origin(mut self, origin: impl Into<String>) -> Self {
        // Browsers send an origin in lower case, and without its default port.
        let origin = origin
            .into()
            .trim()
            .trim_end_matches('/')
            .to_ascii_lowercase();
        let port = if origin.starts_with("https:") {
            ":443"
        } else {
            ":80"
        };
        self.origins.push(origin.trim_end_matches(port).to_owned());
        self
    }

    /// Trusts a host name under which clients reach the server, for example through a proxy, and the web pages of that
    /// host. Without credentials, a request must otherwise name an IP address, `localhost` or the host on which the
    /// server listens.
    #[must_use]
    pub fn allow_host(mut self, name: impl Into<String>) -> Self {
        self.hosts.push(name.into().trim().to_owned());
        self
    }

    /// Declares the network trusted, so that other hosts can connect without TLS and credentials. Without tokens,
    /// anyone on the network then has all permissions, and so has every user of this host.
    #[must_use]
    pub fn insecure(mut self, on: bool) -> Self {
        self.is_insecure = on;
        self
    }

    /// Offers the routes of `raftctl sql` although the server requires no credentials. Every client that the server
    /// accepts can then read and change the whole database.
    #[must_use]
    pub fn allow_sql(mut self, on: bool) -> Self {
        self.allows_sql = on;
        self
    }

    pub(super) fn check(&self) -> Result<(), ServeError> {
        let is_valid = |origin: &str| {
            origin
                .split_once("://")
                .and_then(|(_, authority)| host_name(authority))
                .is_some_and(|host| !host.contains('*'))
        };
        if let Some(origin) = self.origins.iter().find(|origin| !is_valid(origin)) {
            return Err(ServeError::Origin(origin.clone()));
        }

        self.tokens.check()?;
        if let Some(file) = &self.token_file {
            file.load()?;
        }
        Ok(())
    }

    pub(super) fn needs_credentials(&self) -> bool {
        !self.tokens.is_empty() || self.token_file.is_some() || self.certificate_rights.is_some()
    }

    /// Whether only the host and the user of a client decide about its permissions.
    pub(super) fn is_local_only(&self) -> bool {
        !self.needs_credentials() && !self.is_insecure
    }

    /// Returns the layer that tells browsers about the allowed origins, if there are any.
    pub(super) fn cors(&self) -> Option<CorsLayer> {
        if self.origins.is_empty() {
            return None;
        }

        let origins = self.origins.iter().filter_map(|origin| origin.parse().ok());
        let layer = CorsLayer::new()
            .allow_origin(AllowOrigin::list(origins))
            .allow_methods(AllowMethods::mirror_request())
            .allow_headers(AllowHeaders::mirror_request())
            .allow_credentials(true)
            .allow_private_network(true)
            .expose_headers([RETRY_AFTER])
            .max_age(Duration::from_secs(600));
        Some(layer)
    }

    /// Checks that the client of `request` has the permission `right`. Sets `name` if the credentials are valid.
    pub(super) fn authorize(
        &self,
        request: &Request,
        right: Right,
        name: &mut Option<ClientName>,
    ) -> Result<(), Problem> {
        let header = |name| Some(request.headers().get(name)?.to_str().unwrap_or_default());
        let host = header(HOST.as_str()).or(request.uri().authority().map(Authority::as_str));
        let origin = header(ORIGIN.as_str());
        let is_allowed_origin =
            origin.is_some_and(|origin| self.origins.iter().any(|allowed| allowed == origin));
        if !is_allowed_origin {
            self.check_origin(origin, header("sec-fetch-site"), host)?;
        }

        if self.needs_credentials() {
            return self.check_credentials(&Credentials::of(request), right, name);
        }

        let is_loopback = request
            .extensions()
            .get::<Peer>()
            .is_some_and(|peer| peer.address.ip().to_canonical().is_loopback());
        if !(is_loopback || self.is_insecure) {
            let detail = "this server accepts other hosts only if it has TLS and credentials, or trusts the network";
            return Err(Problem::new(Code::Forbidden, detail));
        }

        if let Some(host) = host
            && !self.is_safe_host(host)
        {
            return Err(Problem::new(
                Code::ForeignHost,
                "the header Host must name an IP address, localhost, or a host that the server allows (--http-host)",
            ));
        }
        Ok(())
    }

    /// Refuses a request that a browser sends for another site. `Sec-Fetch-Site` remains correct behind a proxy that
    /// changes the `Host`, but browsers send it only to `https` and loopback addresses.
    fn check_origin(
        &self,
        origin: Option<&str>,
        site: Option<&str>,
        host: Option<&str>,
    ) -> Result<(), Problem> {
        let origin = origin.map(|origin| {
            origin
                .split_once("://")
                .map_or("", |(_, authority)| authority)
        });
        let is_own = match (site, origin) {
            (Some(site), _) => matches!(site, "same-origin" | "none"),
            (None, Some(origin)) => {
                host.is_some_and(|host| !origin.is_empty() && host.eq_ignore_ascii_case(origin))
            }
            (None, None) => true,
        };
        if is_own {
            return Ok(());
        }

        if let Some(name) = origin.and_then(host_name)
            && self.is_listed(&name)
        {
            return Ok(());
        }

        Err(Problem::new(
            Code::ForeignOrigin,
            "a web page of another site sent this request: allow its origin (--http-origin), or the name of the \
             proxy that serves both (--http-host)",
        ))
    }

    pub(super) fn check_credentials(
        &self,
        given: &Credentials,
        right: Right,
        name: &mut Option<ClientName>,
    ) -> Result<(), Problem> {
        let in_file = self.token_file.as_ref().map(|file| file.tokens(false));
        let tokens = std::iter::once(&self.tokens)
            .chain(in_file.as_deref())
            .flat_map(|tokens| tokens.matching(&given.token))
            // Proxies log URLs, so a token that can change anything must not be sent in a URL.
            .filter(|token| !given.is_token_in_url || token.rights == [Right::Read])
            .map(|token| (&token.name, &token.rights));
        let certificate = given
            .certificate
            .as_ref()
            .zip(self.certificate_rights.as_ref());

        for (client, rights) in tokens.chain(certificate) {
            *name = Some(ClientName(Arc::clone(client)));
            if rights.contains(&right) {
                return Ok(());
            }
        }

        Err(match name {
            Some(_) => Problem::new(
                Code::Forbidden,
                format_args!("this request needs the permission `{right}`"),
            ),
            None => Problem::new(
                Code::Unauthenticated,
                "send a valid token in the header `Authorization: Bearer TOKEN`, or a client certificate. For /v1/log, a \
                 token with only the permission `read` can be the parameter `access_token`",
            ),
        })
    }

    /// Returns the permissions of a client that [`authorize`](Self::authorize) has accepted.
    pub(super) fn rights(&self, given: &Credentials) -> impl Iterator<Item = Right> {
        Right::ALL.into_iter().filter(move |&right| {
            !self.needs_credentials() || self.check_credentials(given, right, &mut None).is_ok()
        })
    }

    fn is_listed(&self, name: &str) -> bool {
        self.hosts
            .iter()
            .any(|host| host.eq_ignore_ascii_case(name))
    }

    fn is_safe_host(&self, host: &str) -> bool {
        if host.parse::<SocketAddr>().is_ok() {
            return true;
        }
        let Some(name) = host_name(host) else {
            return false;
        };

        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_own =
            name.eq_ignore_ascii_case("localhost") || name.eq_ignore_ascii_case(&self.own_host);
        is_address || is_own || self.is_listed(&name)
    }
}

/// Returns the host of `host[:port]`.
pub(super) fn host_name(authority: &str) -> Option<String> {
    if authority.contains('@') {
        return None;
    }

    let authority: Authority = authority.parse().ok()?;
    Some(authority.host().to_owned())
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("tokens", &self.tokens.len())
            .field("hosts", &self.hosts)
            .field("origins", &self.origins)
            .field("insecure", &self.is_insecure)
            .finish_non_exhaustive()
    }
}
