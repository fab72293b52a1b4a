//! `Reader`: a state that was pinned between two commands, for queries on another thread.
//!
//! An HTTP answer needs that state, because it names its position in the log. Other reads pin a state on their own
//! thread: the database contains only committed entries, so every state after the read index is linearizable.
//!
//! Invariant: pinning never waits for other reads or for the WAL, because it runs on the thread that applies commands.

use std::sync::{Arc, Mutex, PoisonError};

use raft_actor::QueryContext;
use rusqlite::Connection;

use crate::Error;
use crate::pool::{Lease, Pool};

/// Runs queries on one node's database. The queries block, so run them on a thread of your own, and not inside
/// `Raft::read`.
///
/// In `Api::blocking_queries`, consecutive reads see exactly the state at the call to
/// [`Sqlite::reader`](crate::Sqlite::reader), and are interrupted when the client has gone. Elsewhere, a read sees at least
/// that state: only the first read is pinned, and only if the node is not restarting its WAL.
///
/// Get a new handle for each request, and use it soon. The WAL grows while a state is pinned, and the node replaces its
/// database when it receives a snapshot.
#[derive(Clone)]
pub struct Reader(Arc<Inner>);

struct Inner {
    pool: Arc<Pool>,
    pinned: Mutex<Option<Result<Lease, Error>>>,
    query: Option<QueryContext>,
}

impl Reader {
    pub(crate) fn pin(pool: &Arc<Pool>) -> Self {
        let pinned = pool.pin();
        let query = QueryContext::current();
        if pinned.is_none()
            && let Some(query) = &query
        {
            query.request_retry();
        }

        Self(Arc::new(Inner {
            pool: Arc::clone(pool),
            pinned: Mutex::new(pinned),
            query,
        }))
    }

    /// Calls `read` with a read-only connection. All its queries see the same state.
    ///
    /// # Errors
    /// The error of `read`, or the database cannot be opened.
    pub fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        let Inner {
            pool,
            pinned,
            query,
        } = &*self.0;
        let lock = || pinned.lock().unwrap_or_else(PoisonError::into_inner);

        let pinned = lock().take();
        let keeps_state = pinned.is_some() && query.is_some();
        let mut lease = pinned.unwrap_or_else(|| pool.lease())?;

        let query = query.clone();
        let is_cancelled = move || query.as_ref().is_some_and(QueryContext::is_cancelled);
        let result = lease.run(is_cancelled, read);

        if keeps_state {
            *lock() = Some(Ok(lease));
        }
        result
    }
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Reader").field(&self.0.pool.file).finish()
    }
}
