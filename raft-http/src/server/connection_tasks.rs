//! The tasks that serve the open connections, and what happens at their limit.
//!
//! Invariant: at the limit, a new connection still gets an answer. It replaces an idle connection, or the oldest
//! connection in a small reserve.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::task::{AbortHandle, Id, JoinSet};

use super::connection::Activity;

/// The number of connections that are accepted beyond the limit, for one request each.
pub(super) const RESERVE_CONNECTIONS: usize = 64;
/// A connection is replaced only after this much idle time. A busy client may have sent its next request already.
const MIN_IDLE_TIME: Duration = Duration::from_millis(100);

/// See the [module](self). Dropping this value closes all connections.
pub(super) struct ConnectionTasks {
    limit: usize,
    regular: JoinSet<()>,
    /// Tells for each regular connection whether it is idle.
    activities: HashMap<Id, (AbortHandle, Activity)>,
    reserve: JoinSet<()>,
    reserve_oldest_first: VecDeque<AbortHandle>,
}

impl ConnectionTasks {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            regular: JoinSet::new(),
            activities: HashMap::new(),
            reserve: JoinSet::new(),
            reserve_oldest_first: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.regular.len() + self.reserve.len()
    }

    /// Whether another connection may be accepted. A connection that was replaced keeps its file descriptor until its
    /// task has ended.
    pub(super) fn has_room(&self) -> bool {
        self.regular.len() <= self.limit && self.reserve.len() <= RESERVE_CONNECTIONS
    }

    /// Returns whether a new connection can be a regular one. At the limit, an idle connection is closed for it.
    pub(super) fn make_room(&mut self) -> bool {
        self.regular.len() < self.limit || self.close_longest_idle()
    }

    /// Closes the connection that has waited longest for a request, and returns whether there was one.
    fn close_longest_idle(&mut self) -> bool {
        let longest = self
            .activities
            .values()
            .filter_map(|(task, activity)| Some((activity.idle_since()?, task)))
            .min_by_key(|(since, _)| *since);

        match longest {
            Some((since, task)) if since.elapsed() >= MIN_IDLE_TIME => {
                task.abort();
                true
            }
            _ => false,
        }
    }

    pub(super) fn spawn(
        &mut self,
        serving: impl Future<Output = ()> + Send + 'static,
        activity: Activity,
    ) {
        let task = self.regular.spawn(serving);
        self.activities.insert(task.id(), (task, activity));
    }

    /// Serves a connection beyond the limit. If the reserve is full, its oldest connection is closed.
    pub(super) fn spawn_in_reserve(&mut self, serving: impl Future<Output = ()> + Send + 'static) {
        let oldest_first = &mut self.reserve_oldest_first;
        oldest_first.retain(|task| !task.is_finished());
        oldest_first.push_back(self.reserve.spawn(serving));

        if self.reserve.len() > RESERVE_CONNECTIONS
            && let Some(oldest) = oldest_first.pop_front()
        {
            oldest.abort();
        }
    }

    /// Waits until a connection has ended, and forgets it. Without connections, this never completes.
    pub(super) async fn remove_next_ended(&mut self) {
        tokio::select! {
            biased;
            Some(ended) = self.regular.join_next_with_id() => {
                let id = match ended {
                    Ok((id, ())) => id,
                    Err(error) => error.id(),
                };
                self.activities.remove(&id);
            }
            Some(_) = self.reserve.join_next() => {}
            else => std::future::pending().await,
        }
    }

    pub(super) async fn wait_for_all(&mut self) {
        while self.len() > 0 {
            self.remove_next_ended().await;
        }
    }
}
