//! Lets a subscriber cancel its subscription, and lets the node report why the subscription has ended.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::SubscriptionEnd;

/// Cancels a subscription, and reports how it has ended. Shared by the subscription's task and the application.
#[derive(Clone, Debug)]
pub(crate) struct SubscriptionControl {
    pub(crate) cancellation: CancellationToken,
    end_reason: Arc<watch::Sender<Option<SubscriptionEnd>>>,
}

impl Default for SubscriptionControl {
    fn default() -> Self {
        Self {
            cancellation: CancellationToken::new(),
            end_reason: Arc::new(watch::Sender::new(None)),
        }
    }
}

impl SubscriptionControl {
    pub(crate) fn cancel(&self) {
        self.cancellation.cancel();
    }

    pub(crate) async fn wait_for_end(&self) -> SubscriptionEnd {
        let mut end = self.end_reason.subscribe();
        let end = end.wait_for(Option::is_some).await;
        end.ok()
            .and_then(|end| *end)
            .unwrap_or(SubscriptionEnd::NodeEnded)
    }

    pub(crate) fn set_end_reason(&self, end: SubscriptionEnd) {
        self.end_reason.send_if_modified(|current| {
            let first = current.is_none();
            current.get_or_insert(end);
            first
        });
    }
}
