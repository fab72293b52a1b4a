//! The tasks that serve the open connections, and what happens at their limit.
//!
//! Invariant: at the limit, a new connection still gets an answer. It replaces an idle connection, or the oldest
//! connection in a small reserve.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use raft_actor::monitoring::HealthWarning;
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio::time::Instant;

use crate::server::protocol::Activity;

/// The number of connections that are accepted beyond the limit, for one request each.
pub(super) const RESERVE_CONNECTIONS: usize = 64;
/// A connection is replaced only after this much idle time. A busy client may have sent its next request already.
const MIN_IDLE_TIME: Duration = Duration::from_millis(100);
/// How long the warning lasts after the last connection beyond the limit. Refused clients try again within this time.
const WARNING_HOLD: Duration = Duration::from_secs(30);

/// See the [module](self). Dropping this value closes all connections.
#[derive(Default)]
pub(super) struct ConnectionTasks {
    limit: usize,
    regular: JoinSet<()>,
    /// Tells for each regular connection whether it is idle.
    activities: HashMap<Id, (AbortHandle, Activity)>,
    reserve: JoinSet<()>,
    reserve_oldest_first: VecDeque<AbortHandle>,
    /// When a connection has last exceeded the limit.
    exceeded_at: Option<Instant>,
}

impl ConnectionTasks {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        self.regular.len() + self.reserve.len()
    }

    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the warning if a connection has recently exceeded the limit.
    pub(super) fn warning(&self) -> Option<HealthWarning> {
        let is_recent = self
            .exceeded_at
            .is_some_and(|at| at.elapsed() < WARNING_HOLD);
        is_recent.then(|| HealthWarning::too_many_connections(self.limit))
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
        if self.warning().is_none() {
            tracing::warn!("{}", HealthWarning::too_many_connections(self.limit));
        }
        self.exceeded_at = Some(Instant::now());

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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_warning_begins_beyond_the_limit_and_ends_later() {
        let mut tasks = ConnectionTasks::new(1);
        tasks.spawn(async {}, Activity::new());
        assert_eq!(tasks.warning(), None);

        tasks.spawn_in_reserve(async {});
        assert_eq!(
            tasks.warning(),
            Some(HealthWarning::too_many_connections(1))
        );

        tasks.exceeded_at = Instant::now().checked_sub(WARNING_HOLD);
        assert_eq!(tasks.warning(), None);
    }
}
