//! The parts of a node that must end with it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actix::Addr;
use raft_core::NodeId;
use raft_net::{Listener, PeerSender, SnapshotSender};
use raft_storage::{Close, LogStorage, StorageError};
use tokio::time::timeout;

use crate::NodeFailure;
use crate::delivery::{Delivery, Finish};

/// How long to wait for connections to close. They close immediately unless their thread is busy.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for [`Delivery`] to stop. It may have to finish applying a command, and must save its cursors.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the storage, which may be in the middle of a sync.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The actor addresses of the node's parts. Clones refer to the same parts.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) storage: Addr<LogStorage>,
    pub(crate) delivery: Addr<Delivery>,
    pub(crate) listener: Addr<Listener>,
    /// The connections to the current peers.
    pub(crate) senders: Senders,
    pub(crate) snapshots: SnapshotSender,
}

/// The node's connections to its peers, shared between its threads.
#[derive(Clone, Default)]
pub(crate) struct Senders(Arc<Mutex<BTreeMap<NodeId, PeerSender>>>);

impl Senders {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerSender>> {
        raft_net::lock(&self.0)
    }

    pub(crate) fn of(&self, id: NodeId) -> Option<PeerSender> {
        self.all().get(&id).cloned()
    }

    pub(crate) fn insert(&self, id: NodeId, sender: PeerSender) {
        self.all().insert(id, sender);
    }

    pub(crate) fn remove(&self, id: NodeId) {
        self.all().remove(&id);
    }
}

impl Parts {
    /// Stops all parts, and waits until the address and the data folder are free. [`Delivery`] answers its waiting
    /// callers immediately.
    ///
    /// # Errors
    /// Fails if the storage could not be closed cleanly, or did not close in time.
    pub(crate) async fn release(self) -> Result<(), NodeFailure> {
        let finish = self.delivery.send(Finish);
        self.snapshots.stop();
        let senders: Vec<_> = self.senders.all().values().cloned().collect();
        for sender in &senders {
            sender.stop();
        }
        let storage = async {
            // If `Delivery` has ended already, it has nothing to save.
            let finished = timeout(DELIVERY_TIMEOUT, finish).await;
            let closed = timeout(STORAGE_TIMEOUT, self.storage.send(Close)).await;
            (finished, closed)
        };
        let connections = async {
            // Sending fails if the listener has already stopped, in which case the address is free.
            let _ = self.listener.send(raft_net::StopListener).await;
            for sender in &senders {
                sender.stopped().await;
            }
            self.snapshots.stopped().await;
        };
        let (connections, (finished, closed)) =
            tokio::join!(timeout(CONNECTIONS_TIMEOUT, connections), storage);
        if connections.is_err() {
            tracing::warn!("some connections did not close within {CONNECTIONS_TIMEOUT:?}");
        }
        match closed {
            // If the storage has ended already, the folder is free.
            Ok(Ok(Ok(()) | Err(StorageError::Closed)) | Err(_)) => match finished {
                Ok(_) => Ok(()),
                Err(_) => Err(NodeFailure::StateMachineBusy(DELIVERY_TIMEOUT)),
            },
            Ok(Ok(Err(error))) => Err(error.into()),
            Err(_) => Err(NodeFailure::CloseTimedOut(STORAGE_TIMEOUT)),
        }
    }
}

/// The answer for callers if the node's actor dies.
pub(crate) fn died() -> Result<(), NodeFailure> {
    Err(NodeFailure::PartStopped("the node's actor"))
}
