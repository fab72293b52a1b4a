//! What a server and a database tell each other while the application's code pins a state for a query.

use std::cell::RefCell;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

thread_local! {
    static CURRENT: RefCell<Option<QueryContext>> = const { RefCell::new(None) };
}

/// The query for which this thread is pinning a state. For internal use only.
#[derive(Clone, Debug)]
pub struct QueryContext {
    client: Weak<()>,
    must_retry: Arc<AtomicBool>,
}

impl QueryContext {
    /// Calls `pin` for a query that is cancelled when the `Arc` of `client` is dropped. Returns `None` if the database
    /// cannot pin a state now, so that the caller must try again.
    pub fn enter<T>(client: Weak<()>, pin: impl FnOnce() -> T) -> Option<T> {
        let must_retry = Arc::<AtomicBool>::default();
        let _leave = DropGuard::new((), |()| CURRENT.set(None));
        CURRENT.set(Some(Self {
            client,
            must_retry: Arc::clone(&must_retry),
        }));

        let pinned = pin();
        if must_retry.load(Ordering::Relaxed) {
            return None;
        }
        Some(pinned)
    }

    /// Returns the query, if this is called inside [`enter`](Self::enter).
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Makes [`enter`](Self::enter) return `None`.
    pub fn request_retry(&self) {
        self.must_retry.store(true, Ordering::Relaxed);
    }

    /// Whether the client has gone.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.client.strong_count() == 0
    }
}
