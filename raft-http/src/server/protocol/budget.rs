//! Limits the memory of requests and responses that are being received, handled or sent. Any client may stall.
//!
//! Invariants:
//! - They occupy at most [`MAX_BUFFERED_BYTES`], plus [`UNCOUNTED_BYTES`] for each of them. So large or unfinished
//!   requests cannot block small ones.
//! - A request that waits counts with all that its commands or queries occupy, which can be far more than its body.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::wire::{Code, Problem};

pub(crate) const MAX_BUFFERED_BYTES: usize = 48 << 20;
/// The bytes at the start of each body that do not count towards [`MAX_BUFFERED_BYTES`].
const UNCOUNTED_BYTES: usize = 16 << 10;
/// What the server and the node need for each command of a batch, apart from its own bytes. That includes its error, if
/// all waiting commands fail together.
pub(crate) const BYTES_PER_COMMAND: usize = 1024;
/// The same for each merged query.
pub(crate) const BYTES_PER_QUERY: usize = 256;

pub(crate) fn out_of_memory() -> Problem {
    Problem::new(
        Code::Busy,
        "too many large requests and responses are pending: try again later",
    )
}

/// The bytes that the bodies of a server's requests and responses may still occupy.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Semaphore>);

impl Budget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)))
    }
}

/// A body's share of the limit. Dropping it frees the share.
#[derive(Default)]
pub(crate) struct Counted(Option<OwnedSemaphorePermit>);

impl Counted {
    pub(crate) fn grow_to(&mut self, budget: &Budget, bytes: usize) -> Result<(), Problem> {
        let held = self.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        // Even a huge response gets its turn.
        let more = bytes
            .min(MAX_BUFFERED_BYTES / 2)
            .saturating_sub(UNCOUNTED_BYTES + held);

        if more > 0 {
            let mut permit = Arc::clone(&budget.0)
                .try_acquire_many_owned(more as u32)
                .map_err(|_| out_of_memory())?;
            if let Some(held) = self.0.take() {
                permit.merge(held);
            }
            self.0 = Some(permit);
        }
        Ok(())
    }
}

/// Bytes that count until the connection has sent them.
struct CountedBytes<Permits> {
    bytes: Bytes,
    _counted: Permits,
}

impl<Permits> AsRef<[u8]> for CountedBytes<Permits> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Counts the parts of a response that is sent while it is being produced.
pub(crate) struct StreamBudget {
    budget: Budget,
    /// What is left of [`UNCOUNTED_BYTES`], which all parts share.
    uncounted: AtomicUsize,
}

impl StreamBudget {
    pub(crate) fn new(budget: Budget) -> Self {
        Self {
            budget,
            uncounted: AtomicUsize::new(UNCOUNTED_BYTES),
        }
    }

    /// Returns `part` as bytes that count until they are dropped, or `None` if the limit is reached.
    pub(crate) fn count(&self, mut part: Vec<u8>) -> Option<Bytes> {
        let subtract = |left: usize| left.checked_sub(part.len());
        if self
            .uncounted
            .try_update(Relaxed, Relaxed, subtract)
            .is_ok()
        {
            return Some(part.into());
        }

        let mut counted = Counted::default();
        counted
            .grow_to(&self.budget, UNCOUNTED_BYTES + part.len())
            .ok()?;
        part.shrink_to_fit();
        Some(Bytes::from_owner(CountedBytes {
            bytes: part.into(),
            _counted: counted,
        }))
    }
}

/// Counts a response of known length, or replaces it with an error. Streams have limits of their own.
pub(crate) fn count_response(
    budget: &Budget,
    mut response: Response,
    only_reads: bool,
) -> Response {
    let length = response.size_hint().exact().unwrap_or(0);
    let mut counted = Counted::default();
    match counted.grow_to(budget, usize::try_from(length).unwrap_or(usize::MAX)) {
        Ok(()) if counted.0.is_none() => return response,
        Ok(()) => response.headers_mut().insert(CONTENT_LENGTH, length.into()),
        Err(busy) if only_reads => return busy.into_response(),
        Err(busy) => {
            let detail = format_args!("the response was dropped, because {busy}");
            return Problem::new(Code::OutcomeUnknown, detail).into_response();
        }
    };

    let counted = Arc::new(counted);
    let keep = move |bytes| {
        Bytes::from_owner(CountedBytes {
            bytes,
            _counted: Arc::clone(&counted),
        })
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&keep))))
}
