//! Cuts an in-process address off from all others, for the tests of applications.
//!
//! Invariants:
//! - While an address is cut off, connections to it fail, and so do those that are dialled [from](dial_from) it. A
//!   connection that has failed stays broken.
//! - The error is neither a reset nor a refusal, from which a peer would conclude that the process has ended.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::Context;

use futures_util::task::AtomicWaker;

use crate::util::lock;

tokio::task_local! {
    /// The address of the node for which the current task opens connections.
    static DIALLER: String;
}

/// The addresses of this process that are cut off, and its in-process connections.
static NETWORK: Mutex<(BTreeSet<String>, Vec<Weak<Route>>)> =
    Mutex::new((BTreeSet::new(), Vec::new()));

/// The state that both ends of an in-process connection share.
#[derive(Debug, Default)]
struct Route {
    addresses: [String; 2],
    is_cut: AtomicBool,
    wakers: [AtomicWaker; 2],
}

/// Tells one end of an in-process connection whether the connection was cut.
#[derive(Debug)]
pub(crate) struct RouteEnd(Arc<Route>, usize);

impl RouteEnd {
    /// Returns both ends of a new connection to `address`. Fails if one of them is cut off.
    pub(super) fn pair(address: &str) -> io::Result<[Self; 2]> {
        let dialler = DIALLER.try_with(String::clone).unwrap_or_default();
        let (cut_off, routes) = &mut *lock(&NETWORK);
        if cut_off.contains(address) || cut_off.contains(&dialler) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }

        let route = Arc::new(Route {
            addresses: [dialler, address.to_owned()],
            ..Route::default()
        });
        routes.retain(|route| route.strong_count() > 0);
        routes.push(Arc::downgrade(&route));

        Ok([0, 1].map(|end| Self(Arc::clone(&route), end)))
    }

    /// Fails if the connection was cut. Otherwise, the task is woken when that happens.
    pub(super) fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        self.0.wakers[self.1].register(cx.waker());
        if self.0.is_cut.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        Ok(())
    }
}

/// Runs `work`, whose in-process connections count as connections from `address`.
pub(crate) fn dial_from<F: Future>(address: String, work: F) -> impl Future<Output = F::Output> {
    DIALLER.scope(address, work)
}

/// Cuts the in-process address `address` off from all others, or ends that. This is not part of the supported API.
pub fn set_cut_off(address: &str, is_cut_off: bool) {
    let (cut_off, routes) = &mut *lock(&NETWORK);
    if !is_cut_off {
        cut_off.remove(address);
        return;
    }

    cut_off.insert(address.to_owned());
    for route in routes.iter().filter_map(Weak::upgrade) {
        if route.addresses.iter().any(|end| end == address) {
            route.is_cut.store(true, Ordering::SeqCst);
            for waker in &route.wakers {
                waker.wake();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::transport::in_process::{InProcessListener, connect};
    use crate::transport::stream::Stream;

    #[actix_rt::test]
    async fn only_the_connections_of_an_address_that_is_cut_off_fail() {
        let addresses = ["memory/cut:1", "memory/cut:2", "memory/cut:3"];
        let listeners = addresses.map(|address| InProcessListener::bind(address).unwrap());
        let open = async |from: usize, to: usize| {
            let near = dial_from(addresses[from].to_owned(), connect(addresses[to])).await?;
            io::Result::Ok([near, listeners[to].accept().await?].map(Stream::InProcess))
        };

        let outgoing = open(0, 1).await.unwrap();
        let incoming = open(1, 0).await.unwrap();
        let [mut near, mut far] = open(1, 2).await.unwrap();
        let read = |mut end: Stream| actix_rt::spawn(async move { (end.read_u8().await, end) });
        let reads: Vec<_> = outgoing.into_iter().chain(incoming).map(read).collect();
        tokio::task::yield_now().await;

        set_cut_off(addresses[0], true);
        for read in join_all(reads).await {
            let (read, mut end) = read.unwrap();
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::HostUnreachable);
            assert!(end.write_u8(1).await.is_err());
        }
        assert!(open(0, 1).await.is_err() && open(1, 0).await.is_err());
        near.write_u8(7).await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), 7);

        set_cut_off(addresses[0], false);
        assert!(open(0, 1).await.is_ok() && open(1, 0).await.is_ok());
    }
}
