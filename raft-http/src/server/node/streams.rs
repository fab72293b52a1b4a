//! The positions of the open streams of the log. They are not subscriptions, so the node does not know them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

#[derive(Default)]
pub(crate) struct Streams(Mutex<Vec<Weak<AtomicU64>>>);

impl Streams {
    pub(crate) fn register(&self) -> Arc<AtomicU64> {
        let position = Arc::default();
        let mut streams = raft_net::lock(&self.0);
        streams.retain(|stream| stream.strong_count() > 0);
        streams.push(Arc::downgrade(&position));
        position
    }

    pub(crate) fn positions(&self) -> Vec<u64> {
        raft_net::lock(&self.0)
            .iter()
            .filter_map(Weak::upgrade)
            .map(|position| position.load(Relaxed))
            .collect()
    }
}
