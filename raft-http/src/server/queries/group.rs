//! Groups of queries, which share the reads of the state machine.
//!
//! A read passes through two other threads, and needs a round of heartbeats. That costs more than a point query. So the
//! queries of one request form a group, and so do single queries that arrive together.
//!
//! Invariants:
//! - A query joins only a group that has not sent its first read. Otherwise, its answer could lack an acknowledged command.
//! - A group waits for further queries only while they keep arriving, and never for a timer.
//! - A request that is dropped cancels its queries, and affects no other request.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use raft_actor::Consistency;
use tokio::runtime;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{JoinSet, yield_now};

use super::jobs::ReplyFn;

/// The maximum number of single queries in a group. Larger groups are no faster.
const MAX_SINGLE_QUERIES: usize = 64;

/// A query that has not started.
pub(in crate::server) struct Call<Q> {
    pub(super) query: Q,
    pub(super) reply: ReplyFn,
}

/// A query in a group.
pub(super) struct WaitingCall<Q> {
    pub(super) call: Call<Q>,
    /// Has a strong reference as long as the query's request exists.
    pub(super) client: Weak<()>,
}

/// Queries that one task confirms and starts.
pub(super) struct Group<Q> {
    pub(super) consistency: Consistency,
    /// Whether the group consists of single queries, instead of the merged queries of one request.
    pub(super) is_shared: bool,
    calls: Mutex<VecDeque<WaitingCall<Q>>>,
    /// The requests' shares of the limit on unconfirmed requests.
    unconfirmed: Mutex<Vec<OwnedSemaphorePermit>>,
}

impl<Q> Group<Q> {
    /// Returns the queries that have not started, oldest first.
    pub(super) fn calls(&self) -> MutexGuard<'_, VecDeque<WaitingCall<Q>>> {
        lock(&self.calls)
    }

    pub(super) fn take_unconfirmed(&self) -> Vec<OwnedSemaphorePermit> {
        std::mem::take(&mut lock(&self.unconfirmed))
    }
}

/// A group with its task, which is aborted when the last request has left.
struct RunningGroup<Q> {
    group: Arc<Group<Q>>,
    runtime: runtime::Id,
    _task: JoinSet<()>,
}

impl<Q> RunningGroup<Q> {
    /// Only requests on the same runtime share a task, because a runtime may stop when its own requests have ended.
    fn accepts(&self, consistency: Consistency, runtime: runtime::Id) -> bool {
        self.runtime == runtime
            && self.group.consistency == consistency
            && self.group.calls().len() < MAX_SINGLE_QUERIES
    }
}

/// Keeps the queries of a request in their group. Dropping it cancels them.
pub(super) struct RequestGuard<Q> {
    running: Arc<RunningGroup<Q>>,
    client: Arc<()>,
}

impl<Q> Drop for RequestGuard<Q> {
    fn drop(&mut self) {
        let client = Arc::downgrade(&self.client);
        let mut calls = self.running.group.calls();
        calls.retain(|waiting| !waiting.client.ptr_eq(&client));
    }
}

/// The groups that single queries can still join.
pub(super) struct OpenGroups<Q>(Mutex<Vec<Weak<RunningGroup<Q>>>>);

impl<Q> OpenGroups<Q> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Adds the queries of a request to a group. For a new group, `run` returns the task, which must begin with
    /// [`close`](Self::close).
    pub(super) fn join<F: Future<Output = ()> + Send + 'static>(
        &self,
        calls: Vec<Call<Q>>,
        consistency: Consistency,
        unconfirmed: Option<OwnedSemaphorePermit>,
        run: impl FnOnce(Arc<Group<Q>>) -> F,
    ) -> RequestGuard<Q> {
        let runtime = runtime::Handle::current().id();
        // Merged queries get their own group, so that a single query never waits behind all of them.
        let is_shared = calls.len() == 1;

        // No group can close until the queries are added.
        let mut open = lock(&self.0);
        let suitable = open
            .iter()
            .rev()
            .filter_map(Weak::upgrade)
            .find(|running| is_shared && running.accepts(consistency, runtime));

        let running = match suitable {
            Some(running) => running,
            None => {
                let group = Arc::new(Group {
                    consistency,
                    is_shared,
                    calls: Mutex::default(),
                    unconfirmed: Mutex::default(),
                });
                let mut task = JoinSet::new();
                task.spawn(run(Arc::clone(&group)));

                let running = Arc::new(RunningGroup {
                    group,
                    runtime,
                    _task: task,
                });
                if is_shared {
                    open.retain(|other| other.strong_count() > 0);
                    open.push(Arc::downgrade(&running));
                }
                running
            }
        };

        let client = Arc::new(());
        let waiting = calls.into_iter().map(|call| WaitingCall {
            call,
            client: Arc::downgrade(&client),
        });
        running.group.calls().extend(waiting);
        lock(&running.group.unconfirmed).extend(unconfirmed);

        RequestGuard { running, client }
    }

    /// Lets the requests that have already reached the server join `group`. No query joins it after this call.
    pub(super) async fn close(&self, group: &Arc<Group<Q>>) {
        if group.is_shared {
            wait_while_growing(group).await;
        }

        lock(&self.0).retain(|other| {
            other
                .upgrade()
                .is_some_and(|other| !Arc::ptr_eq(&other.group, group))
        });
    }
}

async fn wait_while_growing<Q>(group: &Group<Q>) {
    let mut before = 0;
    loop {
        let count = group.calls().len();
        if count <= before || count >= MAX_SINGLE_QUERIES {
            return;
        }

        before = count;
        yield_now().await;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
