//! Groups of queries, which share the reads of the state machine.
//!
//! A read passes through the threads of the node and the state machine, and often needs a round of heartbeats. That costs
//! more than a point query. So the queries of one request form a group, and so do single queries that arrive together.
//!
//! Invariants:
//! - A query joins only a group that has not sent its first read. Otherwise, its answer could lack an acknowledged command.
//! - A group waits for further queries only while they keep arriving, and never for a timer. A lone query does not wait
//!   for further queries.
//! - The task of a shared group encodes no answer, and does not stay on a thread that a slow answer blocks.
//! - A request that is dropped cancels its queries, and affects no other request.

use std::collections::VecDeque;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use raft_actor::Consistency;
use raft_net::lock;
use tokio::runtime;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::jobs::{JobSender, ReplyFn};
use crate::wire::Json;

/// The maximum number of single queries in a group. Larger groups are no faster.
const MAX_SINGLE_QUERIES: usize = 64;
/// How long the task of a group waits for a thread that another task blocks.
const MAX_YIELD_TIME: Duration = Duration::from_millis(10);

/// A query that has not started.
pub(crate) struct Call {
    pub(crate) query: Json,
    pub(crate) reply: ReplyFn,
}

/// A query in a group.
pub(super) struct WaitingCall {
    pub(super) call: Call,
    /// Has a strong reference as long as the query's request exists.
    pub(super) client: Weak<()>,
    pub(super) request_task: Option<JobSender>,
}

/// Queries that one task confirms and starts.
pub(super) struct Group {
    pub(super) consistency: Consistency,
    /// Whether the group is for several requests with one query each, instead of one request.
    pub(super) is_shared: bool,
    calls: Mutex<VecDeque<WaitingCall>>,
    /// The requests' shares of the limit on unconfirmed requests.
    unconfirmed: Mutex<Vec<OwnedSemaphorePermit>>,
}

impl Group {
    fn new(consistency: Consistency, is_shared: bool) -> Self {
        Self {
            consistency,
            is_shared,
            calls: Mutex::default(),
            unconfirmed: Mutex::default(),
        }
    }

    /// Returns the queries that have not started, oldest first.
    pub(super) fn calls(&self) -> MutexGuard<'_, VecDeque<WaitingCall>> {
        lock(&self.calls)
    }

    /// Removes the oldest query that is still wanted. A read can put a query back after its request was dropped.
    pub(super) fn next_call(&self) -> Option<WaitingCall> {
        let mut calls = self.calls();
        std::iter::from_fn(|| calls.pop_front()).find(|waiting| waiting.client.strong_count() > 0)
    }

    pub(super) fn take_unconfirmed(&self) -> Vec<OwnedSemaphorePermit> {
        std::mem::take(&mut lock(&self.unconfirmed))
    }
}

/// A shared group with its task, which is aborted when the last request has left.
struct SharedGroup {
    group: Arc<Group>,
    runtime: runtime::Id,
    _task: JoinSet<()>,
}

impl SharedGroup {
    /// Only requests on the same runtime share a task, because a runtime may stop when its own requests have ended.
    fn accepts(&self, consistency: Consistency) -> bool {
        self.runtime == runtime::Handle::current().id()
            && self.group.consistency == consistency
            && self.group.calls().len() < MAX_SINGLE_QUERIES
    }
}

/// The valid queries of a request.
pub(super) struct Queries {
    pub(super) calls: Vec<Call>,
    pub(super) consistency: Consistency,
    /// The request's share of the limit on unconfirmed requests.
    pub(super) unconfirmed: Option<OwnedSemaphorePermit>,
    /// Set if there is only one query, and the request's task encodes its answer.
    pub(super) request_task: Option<JobSender>,
}

/// Keeps the queries of a request in their group. Dropping it cancels them.
pub(crate) struct CancelGuard {
    group: Arc<Group>,
    client: Arc<()>,
    /// Keeps the task of a shared group running.
    shared: Option<Arc<SharedGroup>>,
    _request: Arc<()>,
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        let client = Arc::downgrade(&self.client);
        let mut calls = self.group.calls();
        calls.retain(|waiting| !waiting.client.ptr_eq(&client));
    }
}

/// Assigns requests to groups.
#[derive(Default)]
pub(super) struct Groups {
    /// The groups that single queries can still join.
    open: Mutex<Vec<Weak<SharedGroup>>>,
    /// Has a further strong reference for each pending request.
    requests: Arc<()>,
}

impl Groups {
    /// Adds `queries` to a group. For a new group, `run` returns the future that starts its queries. That future runs in
    /// the calling task, unless the group is shared.
    pub(super) async fn join<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        queries: Queries,
        run: impl FnOnce(Arc<Group>) -> F,
    ) -> CancelGuard {
        // Merged queries get their own group, so that a single query never waits behind all of them.
        let is_alone = Arc::strong_count(&self.requests) == 1;
        if queries.calls.len() == 1 && !is_alone {
            return self.join_shared(queries, run);
        }

        let group = Arc::new(Group::new(queries.consistency, false));
        let guard = self.add(&group, queries);
        run(group).await;
        guard
    }

    fn join_shared<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        queries: Queries,
        run: impl FnOnce(Arc<Group>) -> F,
    ) -> CancelGuard {
        // A group cannot close while this lock is held. So it first receives the query and, if it is new, is listed.
        let mut open = lock(&self.open);
        let suitable = open
            .iter()
            .filter_map(Weak::upgrade)
            .rfind(|shared| shared.accepts(queries.consistency));
        if let Some(shared) = suitable {
            let mut guard = self.add(&shared.group, queries);
            guard.shared = Some(shared);
            return guard;
        }

        let group = Arc::new(Group::new(queries.consistency, true));
        let mut guard = self.add(&group, queries);
        let shared = Arc::new(self.spawn(Arc::clone(&group), run(group)));

        open.retain(|other| other.strong_count() > 0);
        open.push(Arc::downgrade(&shared));
        guard.shared = Some(shared);
        guard
    }

    fn add(&self, group: &Arc<Group>, queries: Queries) -> CancelGuard {
        let client = Arc::new(());
        let mut request_task = queries.request_task;
        let waiting = queries.calls.into_iter().map(|call| WaitingCall {
            call,
            client: Arc::downgrade(&client),
            request_task: request_task.take(),
        });
        group.calls().extend(waiting);
        lock(&group.unconfirmed).extend(queries.unconfirmed);

        CancelGuard {
            group: Arc::clone(group),
            client,
            shared: None,
            _request: Arc::clone(&self.requests),
        }
    }

    fn spawn(
        self: &Arc<Self>,
        group: Arc<Group>,
        run: impl Future<Output = ()> + Send + 'static,
    ) -> SharedGroup {
        let groups = Arc::clone(self);

        // The task can end early, for example with its runtime. The requests of its remaining queries must not hang then.
        let own = DropGuard::new(Arc::clone(&group), |group| group.calls().clear());

        let mut task = JoinSet::new();
        task.spawn(async move {
            wait_while_growing(&own).await;
            groups.close(&own);
            run.await;
            drop(own);
        });

        SharedGroup {
            group,
            runtime: runtime::Handle::current().id(),
            _task: task,
        }
    }

    /// Prevents further queries from joining `group`.
    fn close(&self, group: &Arc<Group>) {
        lock(&self.open).retain(|other| {
            other
                .upgrade()
                .is_some_and(|other| !Arc::ptr_eq(&other.group, group))
        });
    }
}

/// Lets the requests that have already reached the server join `group`.
async fn wait_while_growing(group: &Group) {
    let mut before = 0;
    loop {
        let count = group.calls().len();
        if count <= before || count >= MAX_SINGLE_QUERIES {
            return;
        }

        before = count;
        // Only the same thread resumes a task after `yield_now`, and a slow answer may block that thread first.
        let _ = timeout(MAX_YIELD_TIME, yield_now()).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn join(groups: &Arc<Groups>, queries: &[u8]) -> CancelGuard {
        let calls = queries.iter().map(|&query| Call {
            query: Json::new(&query).unwrap(),
            reply: Box::new(drop),
        });
        let queries = Queries {
            calls: calls.collect(),
            consistency: Consistency::Stale,
            unconfirmed: None,
            request_task: None,
        };
        groups.join(queries, |_| async {}).now_or_never().unwrap()
    }

    fn group_size(guard: &CancelGuard) -> usize {
        guard.group.calls().len()
    }

    #[tokio::test]
    async fn only_single_queries_share_a_group_and_only_up_to_the_limit() {
        let groups = Arc::new(Groups::default());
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
    async fn a_lone_query_runs_in_the_task_of_its_request() {
        let groups = Arc::new(Groups::default());
        let first = join(&groups, &[1]);
        assert!(first.shared.is_none());
        assert!(join(&groups, &[2]).shared.is_some());

        drop(first);
        assert!(join(&groups, &[3]).shared.is_none());
    }

    #[tokio::test]
    async fn a_cancelled_query_is_freed_and_never_starts() {
        let groups = Arc::new(Groups::default());
        let _lone = join(&groups, &[0]);
        let [retried, waiting, wanted] = [1, 2, 3].map(|query| join(&groups, &[query]));
        let group = &wanted.group;

        let call = group.next_call().unwrap();
        drop(retried);
        drop(waiting);
        assert_eq!(group_size(&wanted), 1);

        group.calls().push_front(call);
        assert_eq!(group.next_call().unwrap().call.query.as_str(), "3");
    }
}
