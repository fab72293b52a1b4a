//! Signals the end of a subscription between the node and the subscriber.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::SubscriptionEnd;

/// Cancels a subscription, and reports how it has ended. Shared by the subscription's task and the application.
#[derive(Clone, Debug)]
pub(crate) struct Ending {
    pub(crate) cancelled: CancellationToken,
    end: Arc<watch::Sender<Option<SubscriptionEnd>>>,
}

impl Default for Ending {
    fn default() -> Self {
        Self {
            cancelled: CancellationToken::new(),
            end: Arc::new(watch::Sender::new(None)),
        }
    }
}

impl Ending {
    pub(crate) fn cancel(&self) {
        self.cancelled.cancel();
    }

    pub(crate) async fn wait(&self) -> SubscriptionEnd {
        let mut end = self.end.subscribe();
        let end = end.wait_for(Option::is_some).await;
        end.ok()
            .and_then(|end| *end)
            .unwrap_or(SubscriptionEnd::NodeEnded)
    }

    pub(crate) fn set(&self, end: SubscriptionEnd) {
        self.end.send_if_modified(|current| {
            let first = current.is_none();
            current.get_or_insert(end);
            first
        });
    }
}
