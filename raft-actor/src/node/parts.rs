//! The components of a node (storage, delivery, listener and connections) that must stop when the node stops.
//!
//! A clean stop first ends applying, then waits for the subscribed actors, and then saves their cursors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actix::Addr;
use raft_core::NodeId;
use raft_net::{Listener, PeerSender, SnapshotSender};
use raft_storage::{Close, LogStorage, StorageError};
use tokio::time::timeout;

use crate::NodeFailure;
use crate::delivery::Delivery;
use crate::group::StopMode;
use crate::shared::message::{StopApplying, StopDelivery};

/// How long to wait for connections to close. They close immediately unless their thread is busy.
const CONNECTION_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a clean stop waits in total until the subscribed actors have handled the applied commands.
const SUBSCRIBER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait for each step in stopping [`Delivery`]. It may have to finish applying a command.
const DELIVERY_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the storage to close. It may be in the middle of a sync.
const STORAGE_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The handles of the node's actors and connections. Clones refer to the same actors and connections.
#[derive(Clone)]
pub(crate) struct Components {
    pub(crate) storage: Addr<LogStorage>,
    pub(crate) delivery: Addr<Delivery>,
    pub(crate) listener: Addr<Listener>,
    /// The connections to the current peers.
    pub(crate) peer_senders: PeerSenders,
    pub(crate) snapshot_sender: SnapshotSender,
    /// Raises the timeouts for stopping [`Delivery`]. Only tests set it.
    pub(crate) min_stop_timeout: Duration,
}

/// The node's connections to its peers, shared between its threads.
#[derive(Clone, Default)]
pub(crate) struct PeerSenders(Arc<Mutex<BTreeMap<NodeId, PeerSender>>>);

impl PeerSenders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerSender>> {
        raft_net::lock(&self.0)
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<PeerSender> {
        self.lock().get(&id).cloned()
    }

    pub(crate) fn insert(&self, id: NodeId, sender: PeerSender) {
        self.lock().insert(id, sender);
    }

    pub(crate) fn remove(&self, id: NodeId) {
        self.lock().remove(&id);
    }
}

impl Components {
    /// Stops all components, and waits until the address and the data folder are free. [`Delivery`] answers its waiting
    /// callers immediately.
    ///
    /// # Errors
    /// Fails if the storage could not be closed cleanly, or did not close in time.
    pub(crate) async fn stop_all(self, mode: StopMode) -> Result<(), NodeFailure> {
        self.snapshot_sender.stop();
        let senders: Vec<_> = self.peer_senders.lock().values().cloned().collect();
        for sender in &senders {
            sender.stop();
        }

        let storage = async {
            let finished = self.stop_delivery(mode).await;
            let closed = timeout(STORAGE_CLOSE_TIMEOUT, self.storage.send(Close)).await;
            (finished, closed)
        };
        let connections = async {
            // Sending fails if the listener has already stopped, in which case the address is free.
            let _ = self.listener.send(raft_net::StopListener).await;
            for sender in &senders {
                sender.stopped().await;
            }
            self.snapshot_sender.stopped().await;
        };
        let (connections, (finished, closed)) =
            tokio::join!(timeout(CONNECTION_CLOSE_TIMEOUT, connections), storage);

        if connections.is_err() {
            tracing::warn!("some connections did not close within {CONNECTION_CLOSE_TIMEOUT:?}");
        }
        match closed {
            // If the storage actor has already stopped, the data folder is no longer in use.
            Ok(Ok(Ok(()) | Err(StorageError::Closed)) | Err(_)) => finished,
            Ok(Ok(Err(error))) => Err(error.into()),
            Err(_) => Err(NodeFailure::CloseTimedOut(STORAGE_CLOSE_TIMEOUT)),
        }
    }

    /// Stops [`Delivery`]. Only a blocked state machine is an error, and a slow subscriber is not.
    async fn stop_delivery(&self, mode: StopMode) -> Result<(), NodeFailure> {
        let step_timeout = DELIVERY_STOP_TIMEOUT.max(self.min_stop_timeout);
        let subscriber_timeout = SUBSCRIBER_TIMEOUT.max(self.min_stop_timeout);

        let stopped = timeout(step_timeout, self.delivery.send(StopApplying))
            .await
            .map_err(|_| NodeFailure::StateMachineBusy(step_timeout))?;

        // A mailbox error means that the actor has already stopped.
        if let Ok((last, subscriptions)) = stopped
            && matches!(mode, StopMode::Clean)
        {
            let handled = async {
                for subscription in subscriptions {
                    subscription.wait_until_handled(last).await;
                }
            };
            if timeout(subscriber_timeout, handled).await.is_err() {
                tracing::warn!(
                    "stopping although a subscribed actor or stream has not handled the log up to entry {last} within \
                     {subscriber_timeout:?}: before `Shutdown`, await `Subscription::caught_up` for a slow actor, and \
                     drop an unused stream"
                );
            }
        }

        // The task keeps the request after a timeout, because actix would otherwise skip the message.
        let stopped = actix_rt::spawn(self.delivery.send(StopDelivery));
        let saved = async {
            if let Ok(Ok(running_saves)) = stopped.await {
                running_saves.closed().await;
            }
        };
        let _ = timeout(step_timeout, saved).await;
        Ok(())
    }
}

/// Returns the error that waiting callers receive if the node's actor dies.
pub(crate) fn actor_died_error() -> Result<(), NodeFailure> {
    Err(NodeFailure::PartStopped("the node's actor"))
}
