//! Looking up the addresses of a name.
//!
//! The resolver of the operating system blocks, for many seconds if a name server does not respond. So each lookup has
//! its own thread, and callers can stop waiting for it.
//!
//! Invariants:
//! - There is at most one lookup of a name at a time. All callers wait for the same one.
//! - If all callers have stopped waiting, the next caller gets the result, unless the result is too old.
//! - The addresses from the last successful lookup are kept, and are used while a new lookup takes long or fails.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::address::AddressProblem;
use crate::util::lock;

/// The maximum number of addresses used per host name.
const MAX_ADDRESSES: usize = 16;
/// The maximum number of cached names. At the limit, all names without a running lookup are removed from the cache.
const MAX_NAMES: usize = 1024;
/// How long a result is kept if no caller waits for it. After that, the next caller starts a new lookup.
const UNUSED_RESULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why the addresses of a name are not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LookupError {
    /// The address has an invalid form.
    #[error("it {0}")]
    Address(AddressProblem),
    /// The operating system cannot resolve the host name.
    #[error("cannot look up the host name {host}: {why}")]
    Unknown {
        /// The host name, without the port.
        host: String,
        /// The error of the operating system.
        why: String,
    },
    /// The lookup took too long. It continues, and the next attempt uses its result.
    #[error(
        "looking up the host name {host} took longer than {limit:?}: check the name servers of this host"
    )]
    Slow {
        /// The host name, without the port.
        host: String,
        /// The lookup timeout that was exceeded.
        limit: Duration,
    },
}

impl LookupError {
    pub(crate) fn timed_out(name: &str, limit: Duration) -> Self {
        Self::Slow {
            host: host(name).to_owned(),
            limit,
        }
    }
}

impl From<LookupError> for io::Error {
    fn from(error: LookupError) -> Self {
        let kind = match &error {
            LookupError::Address(_) => io::ErrorKind::InvalidInput,
            LookupError::Unknown { .. } => io::ErrorKind::NotFound,
            LookupError::Slow { .. } => io::ErrorKind::TimedOut,
        };
        Self::new(kind, error)
    }
}

/// The result of a lookup.
pub(crate) type LookupResult = Result<Vec<SocketAddr>, LookupError>;

/// Looks up the addresses of a name (`host:port`). It can block.
type LookupFn = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A resolver with a cache of the names that it has looked up. Clones share the cache.
#[derive(Clone)]
pub(crate) struct Resolver {
    lookup: Arc<LookupFn>,
    names: Arc<Mutex<BTreeMap<String, NameState>>>,
}

#[derive(Default)]
struct NameState {
    /// The addresses from the last successful lookup.
    last_addresses: Vec<SocketAddr>,
    /// Receives the result of the running lookup. The channel holds `None` until the lookup finishes.
    running_lookup: Option<watch::Receiver<Option<LookupResult>>>,
    /// A result for which no caller was waiting, and the time at which it arrived.
    unused_result: Option<(Instant, LookupResult)>,
}

/// A lookup that is running or has ended.
pub(crate) struct PendingLookup {
    /// The addresses from the last successful lookup, which can be out of date.
    pub(crate) last_addresses: Vec<SocketAddr>,
    result: watch::Receiver<Option<LookupResult>>,
}

impl PendingLookup {
    /// Waits for the result. If the future is dropped, the lookup continues.
    pub(crate) async fn result(&mut self) -> LookupResult {
        let result = self.result.wait_for(Option::is_some).await;
        let found = result.ok().and_then(|found| found.clone());
        found.unwrap_or_else(|| {
            Err(LookupError::Unknown {
                host: String::new(),
                why: "the lookup ended without a result".to_owned(),
            })
        })
    }
}

impl Resolver {
    pub(crate) fn new(
        lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            lookup: Arc::new(lookup),
            names: Arc::default(),
        }
    }

    /// Returns the resolver of this process, which asks the operating system.
    pub(crate) fn system() -> Self {
        static SYSTEM_RESOLVER: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(look_up_in_system));
        #[cfg(test)]
        if let Some(names) = TEST_RESOLVER.with_borrow(Clone::clone) {
            return names;
        }
        SYSTEM_RESOLVER.clone()
    }

    /// Starts the lookup of `name` (`host:port`), unless it is running already.
    pub(crate) fn start_lookup(&self, name: &str) -> PendingLookup {
        if let Some(found) = Self::resolve_literal(name) {
            return PendingLookup {
                last_addresses: Vec::new(),
                result: watch::channel(Some(found)).1,
            };
        }

        let mut names = self.lock_names();
        if names.len() >= MAX_NAMES && !names.contains_key(name) {
            names.retain(|_, name| name.running_lookup.is_some());
        }
        let entry = names.entry(name.to_owned()).or_default();
        let last_addresses = entry.last_addresses.clone();

        if let Some((at, found)) = entry.unused_result.take()
            && at.elapsed() < UNUSED_RESULT_TIMEOUT
        {
            return PendingLookup {
                last_addresses,
                result: watch::channel(Some(found)).1,
            };
        }

        // If the lookup has panicked, its channel is closed.
        if let Some(running) = &entry.running_lookup
            && running.has_changed().is_ok()
        {
            return PendingLookup {
                last_addresses,
                result: running.clone(),
            };
        }

        let (sender, result) = watch::channel(None);
        entry.running_lookup = Some(result.clone());
        drop(names);

        let this = self.clone();
        let owned = name.to_owned();
        let started = thread::Builder::new()
            .name("raft-lookup".to_owned())
            .spawn(move || {
                let found = this.look_up(&owned);
                this.finish_lookup(&owned, found, &sender);
            });
        if let Err(error) = started {
            if let Some(entry) = self.lock_names().get_mut(name) {
                entry.running_lookup = None;
            }

            let failed = Err(LookupError::Unknown {
                host: host(name).to_owned(),
                why: format!("cannot start a thread for the lookup: {error}"),
            });
            return PendingLookup {
                last_addresses,
                result: watch::channel(Some(failed)).1,
            };
        }

        PendingLookup {
            last_addresses,
            result,
        }
    }

    /// Returns the result if no lookup is needed, because `name` is an IP address or is invalid.
    fn resolve_literal(name: &str) -> Option<LookupResult> {
        if let Ok(address) = name.parse() {
            return Some(Ok(vec![address]));
        }
        let problem = AddressProblem::check_form(name)?;
        Some(Err(LookupError::Address(problem)))
    }

    /// Looks up `name` on this thread.
    pub(crate) fn look_up(&self, name: &str) -> LookupResult {
        if let Some(found) = Self::resolve_literal(name) {
            return found;
        }

        let unknown = |why: String| LookupError::Unknown {
            host: host(name).to_owned(),
            why,
        };

        let mut addresses = Vec::new();
        for address in (self.lookup)(name).map_err(|error| unknown(error.to_string()))? {
            if !addresses.contains(&address) && addresses.len() < MAX_ADDRESSES {
                addresses.push(address);
            }
        }

        if addresses.is_empty() {
            return Err(unknown("it has no address".to_owned()));
        }
        Ok(addresses)
    }

    fn finish_lookup(
        &self,
        name: &str,
        found: LookupResult,
        sender: &watch::Sender<Option<LookupResult>>,
    ) {
        let mut names = self.lock_names();
        if let Some(entry) = names.get_mut(name) {
            entry.running_lookup = None;
            if let Ok(addresses) = &found {
                entry.last_addresses.clone_from(addresses);
            }
            if sender.receiver_count() == 0 {
                entry.unused_result = Some((Instant::now(), found.clone()));
            }
        }

        sender.send_replace(Some(found));
    }

    fn lock_names(&self) -> MutexGuard<'_, BTreeMap<String, NameState>> {
        lock(&self.names)
    }
}

fn look_up_in_system(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "slow-names")]
    if let Some(address) = super::slow_names::look_up(name) {
        return Ok(vec![address]);
    }
    Ok(name.to_socket_addrs()?.collect())
}

#[cfg(test)]
thread_local! {
    /// The resolver that the current test uses instead of the system resolver.
    static TEST_RESOLVER: std::cell::RefCell<Option<Resolver>> = const { std::cell::RefCell::new(None) };
}

/// Replaces the resolver of the operating system in this test.
#[cfg(test)]
pub(crate) fn set_resolver(
    lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
) {
    TEST_RESOLVER.set(Some(Resolver::new(lookup)));
}

/// The host of `host:port`.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use test_support::asynchronous::wait_until;

    use super::*;

    /// Returns a resolver whose lookups block until the test sends their result.
    fn controlled_resolver() -> (
        Resolver,
        mpsc::Sender<io::Result<Vec<SocketAddr>>>,
        mpsc::Receiver<()>,
    ) {
        let (answers, answered) = mpsc::channel();
        let (asked, asks) = mpsc::channel();
        let answered = Mutex::new(answered);
        let names = Resolver::new(move |_| {
            asked.send(()).unwrap();
            answered.lock().unwrap().recv().unwrap()
        });
        (names, answers, asks)
    }

    fn loopback(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    /// Waits until no lookup of `name` is running.
    async fn wait_until_idle(names: &Resolver, name: &str) {
        let is_idle = async || names.lock_names()[name].running_lookup.is_none();
        wait_until("the end of the lookup", is_idle).await;
    }

    #[actix_rt::test]
    async fn callers_share_a_lookup() {
        let (names, answers, asks) = controlled_resolver();
        let mut one = names.start_lookup("a:1");
        let mut two = names.start_lookup("a:1");
        answers.send(Ok(loopback(1))).unwrap();
        assert_eq!(
            (one.result().await, two.result().await),
            (Ok(loopback(1)), Ok(loopback(1)))
        );
        asks.recv().unwrap();
        assert!(asks.try_recv().is_err(), "one lookup for both");
    }

    #[actix_rt::test]
    async fn a_late_result_is_used_once_and_old_addresses_stay_cached() {
        let (names, answers, asks) = controlled_resolver();
        drop(names.start_lookup("a:1"));
        answers.send(Ok(loopback(1))).unwrap();
        wait_until_idle(&names, "a:1").await;
        assert_eq!(names.start_lookup("a:1").result().await, Ok(loopback(1)));
        assert_eq!(asks.iter().take(1).count(), 1);

        // The next caller starts a new lookup.
        let mut lookup = names.start_lookup("a:1");
        assert_eq!(lookup.last_addresses, loopback(1));
        answers.send(Err(io::ErrorKind::TimedOut.into())).unwrap();
        assert!(matches!(
            lookup.result().await,
            Err(LookupError::Unknown { host, .. }) if host == "a"
        ));
        assert_eq!(asks.iter().take(1).count(), 1);

        wait_until_idle(&names, "a:1").await;
        let lookup = names.start_lookup("a:1");
        assert_eq!(
            lookup.last_addresses,
            loopback(1),
            "a failure removes no address"
        );
        answers.send(Ok(loopback(2))).unwrap();
    }

    #[actix_rt::test]
    async fn addresses_and_urls_are_not_looked_up() {
        let names = Resolver::new(|name| panic!("{name} is looked up"));
        assert_eq!(
            names.start_lookup("127.0.0.1:1").result().await,
            Ok(loopback(1))
        );
        let url = names
            .start_lookup("http://host:1")
            .result()
            .await
            .unwrap_err();
        assert_eq!(url.to_string(), "it is a URL: write host:1");
    }
}
