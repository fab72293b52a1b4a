//! The actors that have sent [`WatchStatus`].
//!
//! Invariant: each running watcher has one task, and a watcher that has stopped is removed even if the status never
//! changes.

use std::collections::HashMap;

use actix::prelude::*;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::{NodeView, RaftActor, StatusChanged, WatchStatus};

/// For each watcher, the task that sends it the changes.
#[derive(Default)]
pub(crate) struct StatusWatchers(HashMap<Recipient<StatusChanged>, JoinHandle<()>>);

impl StatusWatchers {
    pub(crate) fn remove_stopped(&mut self) {
        for (_, task) in self.0.extract_if(|watcher, _| !watcher.connected()) {
            task.abort();
        }
        self.0.shrink_to(2 * self.0.len());
    }
}

impl Handler<WatchStatus> for RaftActor {
    type Result = ();

    fn handle(&mut self, WatchStatus(to): WatchStatus, _: &mut Self::Context) {
        let views = self.published_state.subscribe();
        let task = actix_rt::spawn(send_status_changes(views, to.clone()));
        // A supervised actor repeats its request after each restart.
        if let Some(earlier) = self.status_watchers.0.insert(to, task) {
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
