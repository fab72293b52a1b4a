//! HTTP access to a raft-actor cluster: clients in any language, health checks, metrics,
//! administration and a dashboard.
//!
//! One line adds it to a program that has a `Raft`, a `TypedRaft` or an `Addr<RaftActor>`. The package
//! `raft-actor-http` is imported as `raft_http`:
//!
//! ```no_run
//! # #[cfg(feature = "server")]
//! # async fn example(raft: raft_actor::Raft) -> Result<(), raft_http::ServeError> {
//! raft_http::serve("127.0.0.1:8001", &raft, raft_http::Api::new()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! On a node without a state machine, clients can then send commands and follow the log. With a state machine, offer
//! its commands with [`Api::of`].
//!
//! ```sh
//! curl --json '{"text": "hello"}' 127.0.0.1:8001/v1/commands
//! curl -N -H 'Accept: text/event-stream' '127.0.0.1:8001/v1/log?after=start'
//! ```
//!
//! | task | items |
//! |---|---|
//! | run a node as a service, with its settings, log, signals and exit codes | `Service` (feature `cli`) |
//! | run actors or actix-web in such a service | `Service::run_actors` |
//! | choose the exit code in your own `main` | `exit_code` (feature `cli`) |
//! | serve a running node | [`serve`] |
//! | answer `/livez` while the node starts | [`Server::bind`], [`Server::attach`] |
//! | add the routes to an axum application | [`router`] |
//! | offer your commands, answer queries, close routes | [`Api`] |
//! | extend or turn off the dashboard at `/` | [`Api::dashboard_panel`], [`Api::without_dashboard`] |
//! | listen on other addresses than loopback | [`HttpConfig`], [`Access`] |
//! | use a cluster from a program that is not a node | [`Client`] |
//!
//! The module [`wire`] has the JSON of requests and responses. Each server describes its routes at `/v1/openapi.json`.
//!
//! # Features
//! - `server` (on by default): the server and the router. They do not need RocksDB.
//! - `client` (on by default): the client. Without `server`, it does not depend on raft-actor.
//! - `tls`: `https` for the client. `server` includes it.
//! - `cli`: `Service`, `exit_code`, and `HttpArgs`, which reads the settings of a server from flags.
#![cfg_attr(test, allow(clippy::unwrap_used))]

#[cfg(feature = "client")]
mod client;
#[cfg(any(feature = "server", all(feature = "client", feature = "tls")))]
mod pem_files;
#[cfg(feature = "server")]
mod server;
pub mod wire;

#[cfg(feature = "client")]
pub use client::*;
#[cfg(feature = "server")]
pub use server::*;
