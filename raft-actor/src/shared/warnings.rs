//! Warnings that the application can cause at any rate.

use std::fmt;
use std::sync::Mutex;
use std::time::Instant;

use raft_core::NodeId;
use raft_net::{LogRateLimiter, lock};

/// Logs one kind of warning at a limited rate. Each line says how many lines were suppressed before it.
pub(crate) struct LimitedWarning {
    node: NodeId,
    limiter: Mutex<LogRateLimiter>,
}

impl LimitedWarning {
    pub(crate) fn new(node: NodeId) -> Self {
        Self {
            node,
            limiter: Mutex::default(),
        }
    }

    pub(crate) fn log(&self, now: Instant, text: fmt::Arguments<'_>) {
        let allowed = lock(&self.limiter).allow(now);
        if let Some(suppressed) = allowed {
            tracing::warn!(node = %self.node, suppressed, "{text}");
        }
    }

    /// Like [`log`](Self::log), but at the level of errors.
    pub(crate) fn log_error(&self, now: Instant, text: fmt::Arguments<'_>) {
        let allowed = lock(&self.limiter).allow(now);
        if let Some(suppressed) = allowed {
            tracing::error!(node = %self.node, suppressed, "{text}");
        }
    }
}
