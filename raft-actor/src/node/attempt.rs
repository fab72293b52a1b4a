//! Lets a program repeat a start at once after it has dropped the previous one.
//!
//! A start lends its data folder, its address and its state machine to other threads and tasks. Dropping the start
//! cannot wait for them, because a running `restore` may need the caller's thread. So the next start waits instead.
//!
//! Invariant: a start waits only for starts that have ended. If the folder or the address belongs to a running node or a
//! running start, it fails.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use raft_net::lock;
use tokio::sync::watch;

use crate::Config;

/// The resources of the starts that were dropped or have failed, and that may still be in use.
static ABANDONED: Mutex<Vec<Resources>> = Mutex::new(Vec::new());

#[derive(Clone)]
struct Resources {
    folder: Option<PathBuf>,
    address: Option<String>,
    /// Has one receiver for each [`ResourceGuard`].
    guards: watch::Sender<()>,
}

impl Resources {
    fn overlap(&self, other: &Self) -> bool {
        let has_same_folder = self.folder.is_some() && self.folder == other.folder;
        let has_same_address = self.address.is_some() && self.address == other.address;
        has_same_folder || has_same_address
    }
}

/// Shows that the resources of a start are in use. Drop it after those resources.
#[derive(Clone)]
pub(crate) struct ResourceGuard {
    _receiver: watch::Receiver<()>,
}

/// One call of an async function that starts a node. It belongs to the future of that call.
pub(crate) struct StartAttempt {
    resources: Resources,
    has_succeeded: bool,
}

impl StartAttempt {
    /// Waits until no abandoned start uses the folder or the address of `config`.
    pub(crate) async fn begin(config: &Config) -> Self {
        let resources = Resources {
            folder: config.data_folder().map(Path::to_owned),
            address: config.advertised_address(),
            guards: watch::Sender::new(()),
        };

        let abandoned = lock(&ABANDONED).clone();
        for earlier in abandoned {
            if earlier.overlap(&resources) && !earlier.guards.is_closed() {
                tracing::info!("waiting until an interrupted start of this node has ended");
                earlier.guards.closed().await;
            }
        }

        Self {
            resources,
            has_succeeded: false,
        }
    }

    pub(crate) fn guard(&self) -> ResourceGuard {
        ResourceGuard {
            _receiver: self.resources.guards.subscribe(),
        }
    }

    /// Records that the resources now belong to a running node.
    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for StartAttempt {
    fn drop(&mut self) {
        let mut abandoned = lock(&ABANDONED);
        if !self.has_succeeded {
            abandoned.push(self.resources.clone());
        }
        abandoned.retain(|resources| !resources.guards.is_closed());
    }
}
