//! The actors that have sent [`WatchStatus`].
//!
//! Invariant: each running watcher has one task, and a watcher that has stopped is removed even if the status never
//! changes.

use std::collections::HashMap;
use std::time::Instant;

use actix::prelude::*;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::RaftActor;
use crate::messages::{StatusChanged, WatchStatus};
use crate::monitoring::NodeView;
use crate::shared::scan::ScanLimiter;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct StatusWatchers {
    /// For each watcher, the task that sends it the changes.
    tasks: HashMap<Recipient<StatusChanged>, JoinHandle<()>>,
    scan_limiter: ScanLimiter,
}

impl StatusWatchers {
    pub(crate) fn remove_stopped(&mut self) {
        if !self.scan_limiter.allow(self.tasks.len(), Instant::now()) {
            return;
        }

        for (_, task) in self.tasks.extract_if(|watcher, _| !watcher.connected()) {
            task.abort();
        }
        self.tasks.shrink_to(2 * self.tasks.len());
    }
}

impl Handler<WatchStatus> for RaftActor {
    type Result = ();

    fn handle(&mut self, WatchStatus(to): WatchStatus, _: &mut Self::Context) {
        let views = self.published_state.subscribe();
        let task = actix_rt::spawn(send_status_changes(views, to.clone()));
        // A supervised actor repeats its request after each restart.
        if let Some(earlier) = self.status_watchers.tasks.insert(to, task) {
            earlier.abort();
        }
    }
}

/// Sends each new `NodeView` to the recipient `to`, until the node has stopped.
async fn send_status_changes(mut views: watch::Receiver<NodeView>, to: Recipient<StatusChanged>) {
    loop {
        let view = views.borrow_and_update().clone();
        // If a restart has interrupted the handler, the actor still needs the later views.
        let _ = to.send(StatusChanged(view)).await;
        if views.changed().await.is_err() {
            return;
        }
    }
}
