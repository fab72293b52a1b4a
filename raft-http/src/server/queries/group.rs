//! Groups of queries, which share the reads of the state machine.
//!
//! A read passes through two other threads, and often needs a round of heartbeats. That costs more than a point query.
//! So the queries of one request form a group, and so do single queries that arrive together.
//!
//! Invariants:
//! - A query joins only a group that has not sent its first read. Otherwise, its answer could lack an acknowledged command.
//! - A group waits for further queries only while they keep arriving, and never for a timer.
//! - A request that is dropped cancels its queries, and affects no other request.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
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
    /// Whether the group is for requests with one query each, instead of one request with several.
    pub(super) is_shared: bool,
    /// Whether encoding the group's answers has exceeded a time slice.
    pub(super) has_slow_answers: AtomicBool,
    calls: Mutex<VecDeque<WaitingCall<Q>>>,
    /// The requests' shares of the limit on unconfirmed requests.
    unconfirmed: Mutex<Vec<OwnedSemaphorePermit>>,
}

impl<Q> Group<Q> {
    /// Returns the queries that have not started, oldest first.
    pub(super) fn calls(&self) -> MutexGuard<'_, VecDeque<WaitingCall<Q>>> {
        lock(&self.calls)
    }

    /// Removes the oldest query that is still wanted. A read can put a query back after its request was dropped.
    pub(super) fn next_call(&self) -> Option<WaitingCall<Q>> {
        let mut calls = self.calls();
        std::iter::from_fn(|| calls.pop_front()).find(|waiting| waiting.client.strong_count() > 0)
    }

    /// Adds the queries of a request, and returns the strong reference for their `client`.
    fn add(&self, calls: Vec<Call<Q>>, unconfirmed: Option<OwnedSemaphorePermit>) -> Arc<()> {
        let client = Arc::new(());
        let waiting = calls.into_iter().map(|call| WaitingCall {
            call,
            client: Arc::downgrade(&client),
        });

        self.calls().extend(waiting);
        lock(&self.unconfirmed).extend(unconfirmed);
        client
    }

    pub(super) fn take_unconfirmed(&self) -> Vec<OwnedSemaphorePermit> {
        std::mem::take(&mut lock(&self.unconfirmed))
    }
}

/// Drops the remaining queries when their task ends, for example with its runtime. Otherwise, their requests would hang.
struct ClearOnDrop<Q>(Arc<Group<Q>>);

impl<Q> Drop for ClearOnDrop<Q> {
    fn drop(&mut self) {
        self.0.calls().clear();
    }
}

/// A group with its task, which is aborted when the last request has left.
struct RunningGroup<Q> {
    group: Arc<Group<Q>>,
    runtime: runtime::Id,
    _task: JoinSet<()>,
}

impl<Q: Send + 'static> RunningGroup<Q> {
    fn spawn(group: Arc<Group<Q>>, run: impl Future<Output = ()> + Send + 'static) -> Self {
        let clear = ClearOnDrop(Arc::clone(&group));
        let mut task = JoinSet::new();
        task.spawn(async move {
            run.await;
            drop(clear);
        });

        Self {
            group,
            runtime: runtime::Handle::current().id(),
            _task: task,
        }
    }

    /// Only requests on the same runtime share a task, because a runtime may stop when its own requests have ended.
    fn accepts(&self, consistency: Consistency, runtime: runtime::Id) -> bool {
        self.runtime == runtime
            && self.group.consistency == consistency
            && self.group.calls().len() < MAX_SINGLE_QUERIES
    }
}

/// Keeps the queries of a request in their group. Dropping it cancels them.
pub(super) struct CancelGuard<Q> {
    running: Arc<RunningGroup<Q>>,
    client: Arc<()>,
}

impl<Q> Drop for CancelGuard<Q> {
    fn drop(&mut self) {
        let client = Arc::downgrade(&self.client);
        let mut calls = self.running.group.calls();
        calls.retain(|waiting| !waiting.client.ptr_eq(&client));
    }
}

/// The groups that single queries can still join.
pub(super) struct OpenGroups<Q>(Mutex<Vec<Weak<RunningGroup<Q>>>>);

impl<Q: Send + 'static> OpenGroups<Q> {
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
    ) -> CancelGuard<Q> {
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
        if let Some(running) = suitable {
            let client = running.group.add(calls, unconfirmed);
            return CancelGuard { running, client };
        }

        let group = Arc::new(Group {
            consistency,
            is_shared,
            has_slow_answers: AtomicBool::new(false),
            calls: Mutex::default(),
            unconfirmed: Mutex::default(),
        });
        let client = group.add(calls, unconfirmed);
        let running = Arc::new(RunningGroup::spawn(Arc::clone(&group), run(group)));

        if is_shared {
            open.retain(|other| other.strong_count() > 0);
            open.push(Arc::downgrade(&running));
        }
        CancelGuard { running, client }
    }

    /// Lets the requests that have already reached the server join `group`. Once this returns, no query can join.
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

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn join(groups: &OpenGroups<u8>, queries: &[u8]) -> CancelGuard<u8> {
        let calls = queries.iter().map(|&query| Call {
            query,
            reply: Box::new(drop),
        });
        groups.join(calls.collect(), Consistency::Stale, None, |_| pending())
    }

    fn group_size(guard: &CancelGuard<u8>) -> usize {
        guard.running.group.calls().len()
    }

    #[tokio::test]
    async fn only_single_queries_share_a_group_and_only_up_to_the_limit() {
        let groups = OpenGroups::new();
        let merged_before = join(&groups, &[1, 2]);
        let single: Vec<_> = (0..=MAX_SINGLE_QUERIES)
            .map(|_| join(&groups, &[3]))
            .collect();
        let merged_after = join(&groups, &[4, 5]);

        assert_eq!(group_size(&merged_before), 2);
        assert_eq!(group_size(&single[0]), MAX_SINGLE_QUERIES);
        assert_eq!(group_size(&single[MAX_SINGLE_QUERIES]), 1);
        assert_eq!(group_size(&merged_after), 2);
    }

    #[tokio::test]
    async fn a_cancelled_query_is_freed_and_never_starts() {
        let groups = OpenGroups::new();
        let [retried, waiting, wanted] = [1, 2, 3].map(|query| join(&groups, &[query]));
        let group = &wanted.running.group;

        let call = group.next_call().unwrap();
        drop(retried);
        drop(waiting);
        assert_eq!(group_size(&wanted), 1);

        group.calls().push_front(call);
        assert_eq!(group.next_call().unwrap().call.query, 3);
    }
}
