//! The server's settings, threads, connections and TLS. `axum::serve` has no limit on connections, and no timeouts.
//!
//! Invariant: the connections never use up the files that the process may open.

pub(super) mod config;
mod connection;
mod connection_tasks;
mod overdue;
mod tls;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use axum::Router;
use futures_util::future::select_all;
use raft_actor::monitoring::HealthWarning;
use raft_net::OwnerCheck;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use self::config::HttpConfig;
use self::connection::Connections;
use self::connection_tasks::{ConnectionTasks, RESERVE_CONNECTIONS};
use self::tls::Tls;
use crate::server::access::{Peer, host_name};
use crate::server::error::ServeError;
use crate::server::node::Shared;
use crate::server::protocol::Activity;
use crate::server::{platform, routes};

/// How often the files are checked. The metrics and the warnings are updated at least as often.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long running requests may take when the server stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the connections then have to send the errors of the remaining requests.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// A server whose threads run.
pub(super) struct Running {
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) runtime: Handle,
    /// All routes, once a node is attached.
    pub(super) router: Arc<OnceLock<Router>>,
    /// Closes when the server has stopped.
    pub(super) finished: watch::Receiver<()>,
}

pub(super) fn start(config: HttpConfig) -> Result<(Arc<Shared>, Running), ServeError> {
    let failed = |error| ServeError::Listen {
        address: config.address.clone(),
        error,
    };

    let mut access = config.access.clone();
    access.check()?;
    access.certificate_rights = config.client_ca.as_ref().map(|(_, rights)| rights.clone());
    if !access.needs_credentials()
        && let Some(variable) = config.empty_credential_variable
    {
        return Err(ServeError::EmptyVariable(variable));
    }
    let tls = Tls::load(&config)?;

    let mut addresses = look_up(&config.address).map_err(failed)?;
    let is_protected = tls.is_some() && access.needs_credentials();
    if let Some(public) = addresses
        .iter()
        .find(|address| !address.ip().to_canonical().is_loopback())
    {
        if tls.is_none()
            && let Some(variable) = config.empty_tls_variable
        {
            return Err(ServeError::EmptyVariable(variable));
        }
        if !(is_protected || access.is_insecure) {
            return Err(ServeError::Unprotected(*public));
        }
    }

    addresses.sort();
    addresses.dedup();
    let sockets = bind(&addresses).map_err(failed)?;
    let addresses: Vec<_> = sockets.iter().flat_map(TcpSocket::local_addr).collect();

    let host = host_name(&config.address).unwrap_or_default();
    if addresses
        .iter()
        .all(|it| raft_net::is_unexpected_loopback(&config.address, *it))
    {
        tracing::warn!(
            "the HTTP server listens only on loopback, because {host} has no other address on this machine. If other \
             hosts must reach it, listen on 0.0.0.0 (--http), or correct /etc/hosts"
        );
    }

    let scheme = if tls.is_some() { "https" } else { "http" };
    let port = addresses.first().map_or(0, SocketAddr::port);
    let url = format!("{scheme}://{host}:{port}");
    access.own_host = host;
    let owner_check = if access.is_local_only() {
        OwnerCheck::if_supported()
    } else {
        None
    };

    let client_ca = tls.as_ref().and_then(Tls::client_ca);
    let shared = Shared::new(access, Some(url), client_ca);
    shared.set_listener_warnings(tls.as_ref().map(Tls::warnings).unwrap_or_default());

    let router = Arc::new(OnceLock::new());
    let connections = Arc::new(Connections {
        starting_router: routes::router(&shared, None),
        shared: Arc::clone(&shared),
        router: Arc::clone(&router),
        owner_check,
        idle_timeout: config.idle_timeout,
        keep_alive: config.keep_alive,
        log_limiter: Mutex::default(),
        overdue: watch::Sender::new(false),
    });
    let limit = connection_limit(config.max_connections);
    let threads = config.threads;

    // The thread creates the runtime, because tokio does not allow dropping one in an async function of the caller.
    let (started, start) = std::sync::mpsc::channel();
    let (finish, finished) = watch::channel(());
    let run = move || -> io::Result<()> {
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("raft-http")
            .enable_all()
            .build()?;
        let _context = runtime.enter();

        let listeners = sockets
            .into_iter()
            .map(|socket| socket.listen(4096))
            .collect::<io::Result<_>>()?;
        let accepting = runtime.spawn(accept(listeners, tls, limit, connections));
        let _ = started.send(runtime.handle().clone());

        let _ = runtime.block_on(accepting);
        drop(finish);
        Ok(())
    };

    let thread = std::thread::Builder::new()
        .name("raft-http".to_owned())
        .spawn(run)
        .map_err(failed)?;
    let Ok(runtime) = start.recv() else {
        let error = match thread.join() {
            Ok(Err(error)) => error,
            _ => io::Error::other("its thread panicked"),
        };
        return Err(failed(error));
    };

    let running = Running {
        addresses,
        runtime,
        router,
        finished,
    };
    Ok((shared, running))
}

/// Returns the socket addresses of `host:port`. The error for a name that does not resolve has the kind `NotFound`.
fn look_up(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.to_socket_addrs() {
        Ok(found) => Ok(found.collect()),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Err(error),
        Err(error) => Err(io::Error::new(io::ErrorKind::NotFound, error)),
    }
}

/// Binds all usable addresses of a host name, such as the IPv4 and the IPv6 address of `localhost`.
fn bind(addresses: &[SocketAddr]) -> io::Result<Vec<TcpSocket>> {
    let mut sockets = Vec::new();
    let mut last_error = io::Error::other("the name has no address");
    for address in addresses {
        match platform::bind(*address) {
            Ok(socket) => sockets.push(socket),
            // Otherwise, some clients would reach the other program.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(error) => last_error = error,
        }
    }

    if sockets.is_empty() {
        Err(last_error)
    } else {
        Ok(sockets)
    }
}

/// Returns how many of the process's open files the connections may use.
///
/// A state in RocksDB can use a quarter of them. The log's tables can use an eighth, up to 128, and the node's other files
/// and connections twice as many as the log.
fn share_of_open_files(files: u64) -> u64 {
    let state = files / 4;
    let log = (files / 8).min(128);
    files - state - 3 * log
}

fn connection_limit(configured: usize) -> usize {
    if let Some(files) = platform::open_files_limit() {
        let possible = usize::try_from(share_of_open_files(files))
            .unwrap_or(usize::MAX)
            .saturating_sub(RESERVE_CONNECTIONS);
        if possible < configured {
            tracing::info!(
                "the limit of {files} open files allows {possible} HTTP connections: raise it for more"
            );
            return possible;
        }
    }
    configured
}

/// Accepts connections until the server stops, and then lets the running requests finish.
async fn accept(
    listeners: Vec<TcpListener>,
    mut tls: Option<Tls>,
    limit: usize,
    connections: Arc<Connections>,
) {
    let shared = &connections.shared;
    let mut stop = shared.stop.subscribe();
    let mut tasks = ConnectionTasks::new(limit);
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        publish_state(shared, &tasks, tls.as_ref());

        let has_room = tasks.has_room();
        let accepting = select_all(listeners.iter().map(|listener| Box::pin(listener.accept())));
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            _ = checks.tick() => {
                check_files(shared, tls.as_mut());
                continue;
            }
            () = tasks.remove_next_ended() => continue,
            (accepted, ..) = accepting, if has_room => accepted,
        };

        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // The cause, such as too many open files, usually lasts for a while.
                tracing::warn!("cannot accept an HTTP connection: {error}");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };

        let is_over_limit = !tasks.make_room();
        let peer = Peer {
            address,
            untrusted_user: None,
            certificate: None,
            is_over_limit,
        };
        let activity = Activity::new();
        let acceptor = tls.as_mut().map(|tls| tls.acceptor(shared.node_ca()));
        let serving = Arc::clone(&connections).serve(stream, acceptor, peer, activity.clone());

        if is_over_limit {
            tasks.spawn_in_reserve(serving);
        } else {
            tasks.spawn(serving, activity);
        }
    }

    listeners.into_iter().for_each(platform::close_listener);
    let _ = timeout(SHUTDOWN_TIMEOUT, tasks.wait_for_all()).await;

    connections.overdue.send_replace(true);
    let _ = timeout(LAST_ANSWER_TIMEOUT, tasks.wait_for_all()).await;
}

/// Updates the metrics and the warnings of the server.
fn publish_state(shared: &Shared, tasks: &ConnectionTasks, tls: Option<&Tls>) {
    let Some(metrics) = shared.metrics() else {
        return;
    };
    metrics.set("raft_http_connections", tasks.len() as u64);
    metrics.set("raft_http_connections_limit", tasks.limit() as u64);

    let mut warnings: Vec<HealthWarning> = tasks.warning().into_iter().collect();
    if let Some(tls) = tls {
        metrics.set(
            "raft_http_certificate_expiry_timestamp_seconds",
            tls.expiry(),
        );
        warnings.extend(tls.warnings());
    }
    shared.set_listener_warnings(warnings);
}

/// Reads the certificate and the tokens again if their files have changed. So an idle server also warns of a bad file.
fn check_files(shared: &Shared, tls: Option<&mut Tls>) {
    if let Some(tls) = tls {
        tls.reload(shared.node_ca());
        tls.check_exposure();
    }
    if let Some(file) = &shared.access.token_file {
        file.tokens(false);
    }
}
