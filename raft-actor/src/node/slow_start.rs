//! Tells the operator and the peers that a member is still restoring its state, which can take minutes.
//!
//! The state machine blocks the thread of the start, so another thread logs the progress and answers the peers. Without an
//! answer, they could not tell this node from a broken network.
//!
//! Invariant: a quick start refuses no connection. Its peers wait in the socket's backlog.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use raft_core::LogIndex;
use raft_net::{BoundListener, Limits, OwnerCheck, Tls};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::spawn::PreparedNode;
use crate::StartError;

/// A step of the start counts as slow after this time.
const SLOW_STEP: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

struct Reporter {
    tls: Option<Tls>,
    owner_check: Option<OwnerCheck>,
    replayed_index: Arc<AtomicU64>,
    log_end: LogIndex,
}

impl Reporter {
    /// Reports until the sender of `step_ended` is dropped, and then gives the listener back.
    async fn run(
        self,
        bound: BoundListener,
        step_ended: oneshot::Receiver<()>,
    ) -> Result<BoundListener, StartError> {
        let mut step_ended = pin!(step_ended);
        if timeout(SLOW_STEP, &mut step_ended).await.is_ok() {
            return Ok(bound);
        }

        // Nothing receives from these channels, so the other nodes try again later.
        let (inquiries, _) = mpsc::channel(1);
        let (attempts, _) = mpsc::channel(1);
        let tls = self.tls.clone();
        let listener = bound.start_joining(
            tls,
            self.owner_check,
            Limits::default(),
            inquiries,
            attempts,
        )?;

        self.log_progress();
        while timeout(LOG_INTERVAL, &mut step_ended).await.is_err() {
            self.log_progress();
        }
        Ok(listener.stop().await)
    }

    fn log_progress(&self) {
        let log_end = self.log_end;
        match self.replayed_index.load(Ordering::Relaxed) {
            0 => tracing::info!("still starting: restoring the state"),
            index => {
                tracing::info!("still starting: replaying the log, at entry {index} of {log_end}")
            }
        }
    }
}

impl PreparedNode {
    /// Runs a step of the start that restores the state or applies the log, and reports it if it is slow.
    pub(super) fn report_if_slow<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, StartError>,
    ) -> Result<T, StartError> {
        let has_state = self.has_machine && self.store.recovered.last.index > LogIndex::ZERO;
        let Some(bound) = self.listener.take_if(|_| has_state) else {
            return step(self);
        };

        let reporter = Reporter {
            tls: self.tls.clone(),
            owner_check: self.owner_check,
            replayed_index: Arc::clone(&self.replica.replayed_index),
            log_end: self.store.recovered.last.index,
        };
        thread::scope(|scope| {
            let (running, step_ended) = oneshot::channel();
            let report = move || {
                let runtime = actix_rt::Runtime::new().map_err(StartError::System)?;
                runtime.block_on(reporter.run(bound, step_ended))
            };
            let thread = thread::Builder::new()
                .name("raft-start".to_owned())
                .spawn_scoped(scope, report)
                .map_err(StartError::System)?;

            let result = step(self);
            drop(running);

            let bound = thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            self.listener = Some(bound?);
            result
        })
    }
}
