//! The server: a listener with threads of its own, or a router for an existing axum application.
//!
//! The folders are layers. Each uses only those below it, and `error.rs` and `platform.rs`:
//!
//! 1. `service` runs a whole program around a [`Server`].
//! 2. `listener` accepts connections, and passes their requests to the routes.
//! 3. `routes` checks the permission that a request needs, and calls its handler.
//! 4. `node` has the state that the handlers share.
//! 5. `api` has what the program offers: its commands, queries and own routes.
//! 6. `access` decides what a client may do.
//! 7. `protocol` reads requests and writes responses, within limits.
//!
//! Invariants:
//! - The server uses only the public API of raft-actor, and sends the node nothing while it is idle.
//! - Every error response is a [`Problem`](crate::wire::Problem), except to a request that is not valid HTTP.
//! - No log line and no response contains a token or a query string.

mod access;
mod api;
mod error;
mod listener;
mod node;
mod platform;
mod protocol;
mod routes;
#[cfg(feature = "cli")]
mod service;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;

pub use access::{Access, Right};
pub use api::{Api, Codec};
/// The version of axum that [`router`] and [`Api::routes`] use.
///
/// Needs the feature `server`.
pub use axum;
pub use error::ServeError;
pub use listener::config::HttpConfig;
pub use node::NodeHandle;
use node::Shared;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use service::StderrQueue;
#[cfg(feature = "cli")]
pub use service::{ActorProgram, HttpArgs, Service, exit_code};

/// Serves `node` at an address, or with an [`HttpConfig`]. This is [`Server::bind`] followed by [`Server::attach`].
///
/// Needs the feature `server`.
///
/// # Errors
/// The same errors as those two methods.
pub async fn serve(
    config: impl Into<HttpConfig>,
    node: impl Into<NodeHandle>,
    api: Api,
) -> Result<Server, ServeError> {
    let server = Server::bind(config)?;
    server.attach(node, api).await?;
    Ok(server)
}

/// Returns the routes of `node`, for an existing axum application. They also work below a prefix. They include the
/// dashboard at `/`: if you merge them with a `/` of your own, use [`Api::without_dashboard`].
///
/// Needs the feature `server`.
///
/// ```no_run
/// # async fn example(raft: raft_actor::Raft, token: &str) -> Result<(), raft_http::ServeError> {
/// use raft_http::{Access, Api, Right, axum::Router};
///
/// let access = Access::new().token(token, [Right::Read, Right::Write]);
/// let app: Router = Router::new().nest("/raft", raft_http::router(&raft, Api::new(), access).await?);
/// # Ok(())
/// # }
/// ```
///
/// A router does not see the connections, so your application must provide TLS, limit the number of connections, and
/// close those that send their headers or read their responses too slowly. It also cannot tell the host or the user of a
/// client, so `access` needs tokens. If your application checks every request itself, use [`Access::insecure`] instead.
/// Event streams end when the node stops, so stop the node before a graceful shutdown of the application.
///
/// # Errors
/// [`ServeError`] if `access` is invalid or has no protection, or the node has ended.
pub async fn router(
    node: impl Into<NodeHandle>,
    api: Api,
    access: Access,
) -> Result<Router, ServeError> {
    access.check()?;
    if access.is_local_only() {
        return Err(ServeError::UnprotectedRouter);
    }

    let shared = Shared::new(access, None, None);
    attach(&shared, node.into(), api).await
}

/// Stores the node in `shared`, and returns all routes.
async fn attach(
    shared: &Arc<Shared>,
    node: NodeHandle,
    mut api: Api,
) -> Result<Router, ServeError> {
    let raft = shared.connect(node).await?;
    api.restrict_to(&raft);
    let router = routes::router(shared, Some(&mut api));

    shared.set_node(raft, api).await?;
    Ok(router)
}

/// An HTTP server with threads of its own, so it works with any executor.
///
/// Needs the feature `server`.
///
/// Once a node is attached, the server runs until that node is shut down or has left its cluster, even if you drop this
/// value. It keeps the node running meanwhile. It continues to answer for a node that has failed.
///
/// ```no_run
/// # async fn example(config: raft_actor::Config) -> anyhow::Result<()> {
/// use raft_http::{Api, Server};
///
/// // `/livez` answers from here on. Opening a large log or joining a cluster can take a minute.
/// let server = Server::bind("127.0.0.1:8001")?;
/// let raft = raft_actor::Raft::start(config).await?;
/// server.attach(&raft, Api::new()).await?;
///
/// // Running requests still need the node, so the server stops first.
/// server.shutdown().await;
/// raft.shutdown().await?;
/// # Ok(())
/// # }
/// ```
pub struct Server {
    shared: Arc<Shared>,
    running: listener::Running,
}

impl Server {
    /// Listens at an address, or with an [`HttpConfig`]. Until a node is [attached](Self::attach), `/livez` answers 200
    /// and the routes that need the node answer 503.
    ///
    /// # Errors
    /// [`ServeError`] if the address or a file cannot be used, or other hosts could reach the server unprotected.
    pub fn bind(config: impl Into<HttpConfig>) -> Result<Self, ServeError> {
        let (shared, running) = listener::start(config.into())?;
        Ok(Self { shared, running })
    }

    /// Starts to serve `node`, which is a `Raft`, a `TypedRaft` or an `Addr<RaftActor>`.
    ///
    /// # Errors
    /// [`ServeError::Node`] if the node has ended, or the server already has a node. [`ServeError::File`] if the node
    /// would accept the certificates of the [clients](HttpConfig::client_ca).
    pub async fn attach(&self, node: impl Into<NodeHandle>, api: Api) -> Result<(), ServeError> {
        let router = attach(&self.shared, node.into(), api).await?;
        let _ = self.running.router.set(router);

        let shared = Arc::clone(&self.shared);
        self.running.runtime.spawn(async move {
            if let Ok(node) = shared.node() {
                node.ended().await;
            }
            shared.stop.send_replace(true);
        });
        Ok(())
    }

    /// Reads the file of the tokens again and logs the result, for example on SIGHUP. The server also notices changed
    /// tokens and certificates by itself.
    pub fn reload(&self) {
        if let Some(file) = &self.shared.access.token_file {
            file.tokens(true);
        }
    }

    /// Returns the addresses on which the server listens. There are several if a host name has several.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.running.addresses
    }

    /// Returns the URL of the server, such as `http://127.0.0.1:8001`.
    #[must_use]
    pub fn url(&self) -> &str {
        self.shared.url.as_deref().unwrap_or_default()
    }

    /// Stops the server, but not its node, and waits until the address is free. Event streams receive a last event, and
    /// running requests have one second to finish. After that, they are answered with 503 if they only read, and otherwise
    /// with 504. Call this before your program exits.
    pub async fn shutdown(self) {
        self.shared.stop.send_replace(true);
        let mut finished = self.running.finished.clone();
        let _ = finished.changed().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.shared.node().is_err() {
            self.shared.stop.send_replace(true);
        }
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Server").field(&self.url()).finish()
    }
}
