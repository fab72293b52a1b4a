//! How the log writer thread reports completed writes to the peers and to the node.
//!
//! The thread itself sends acknowledgements to the peers. The node learns of a write with its next event, or at once if
//! it waits for it. Otherwise, every write would wake the node's thread between a proposal and its commit.
//!
//! Invariants:
//! - Votes and acknowledgements are sent here and nowhere else, after the sync that they depend on.
//! - The report is updated before a peer can receive such a message, and the node reads the report at the start of
//!   every event. So the node always learns of a write before it sees any consequence of that write.
//! - When the node has failed or is ending, nothing more is sent.
//! - The node is woken only if it [waits](WriteReport::set_awaited), or if a write has failed. Otherwise it reads the
//!   report with the next tick.
//!
//! Limit: the report has at most one item for each write that the node has handed over.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use actix::prelude::*;
use raft_core::{DurableMessage, NodeId};
use raft_net::{Frame, FrameEncoder, Limits};
use raft_storage::{DurableWrites, WriteListener, WriteResult};

use crate::group::view::ports::WriteResults;
use crate::node::parts::PeerSenders;

/// The handle through which the node reads the results that the log writer thread reports.
#[derive(Default)]
pub(crate) struct WriteReport(Arc<SharedReport>);

#[derive(Default)]
struct SharedReport {
    state: Mutex<ReportState>,
    /// Whether the report contains results that the node has not read yet.
    is_new: AtomicBool,
}

#[derive(Default)]
struct ReportState {
    written: WriteResults,
    /// Whether the node waits for the next write.
    is_write_awaited: bool,
    /// Whether a [`StorageProgress`] is on its way to the node.
    is_wakeup_pending: bool,
    /// Whether the node has failed or is stopping, in which case no more messages are sent to peers.
    is_muted: bool,
}

impl SharedReport {
    fn lock_state(&self) -> MutexGuard<'_, ReportState> {
        raft_net::lock(&self.state)
    }
}

impl ReportState {
    /// Whether the node must be woken.
    fn needs_wakeup(&mut self) -> bool {
        let wanted = self.written.error.is_some()
            || (self.is_write_awaited && !self.written.durable.is_empty());
        if !wanted || self.is_wakeup_pending {
            return false;
        }

        self.is_wakeup_pending = true;
        true
    }
}

/// Wakes the node, because the log writer thread has reported a result that cannot wait for the node's next event.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct StorageProgress;

/// The handle through which the log writer thread reports completed writes to the node and its peers.
pub(crate) struct WriteReporter {
    shared: Arc<SharedReport>,
    node: Recipient<StorageProgress>,
    own_id: NodeId,
    peer_senders: PeerSenders,
    encoder: FrameEncoder,
}

impl WriteReport {
    /// Creates the listener that the store of node `own` calls with its write results.
    pub(crate) fn reporter(
        &self,
        own: NodeId,
        node: Recipient<StorageProgress>,
        peer_senders: PeerSenders,
        limits: &Limits,
    ) -> WriteReporter {
        WriteReporter {
            shared: Arc::clone(&self.0),
            node,
            own_id: own,
            peer_senders,
            encoder: FrameEncoder::new(limits),
        }
    }

    /// Sets whether the node is waiting for the next write. Returns whether the report already has unread results.
    pub(crate) fn set_awaited(&self, awaited: bool) -> bool {
        let mut state = self.0.lock_state();
        state.is_write_awaited = awaited;
        state.needs_wakeup()
    }

    /// Stops sending messages to peers, because the node has failed or is ending.
    pub(crate) fn mute(&self) {
        self.0.lock_state().is_muted = true;
    }

    /// Returns the write results that were reported since the last call.
    pub(crate) fn take_results(&self) -> WriteResults {
        if !self.0.is_new.load(Ordering::Acquire) {
            return WriteResults::default();
        }

        let mut state = self.0.lock_state();
        self.0.is_new.store(false, Ordering::Relaxed);
        std::mem::take(&mut state.written)
    }

    /// Records that the node has received the [`StorageProgress`] message.
    pub(crate) fn on_wakeup(&self) {
        self.0.lock_state().is_wakeup_pending = false;
    }
}

impl WriteListener for WriteReporter {
    fn hear(&mut self, WriteResult(result): WriteResult) {
        let now = Instant::now();
        let mut state = self.shared.lock_state();
        let messages = match result {
            Ok(DurableWrites { through, messages }) => {
                state.written.durable.push((through, now));
                if state.is_muted { Vec::new() } else { messages }
            }
            Err(error) => {
                state.written.error = Some(error);
                Vec::new()
            }
        };

        self.shared.is_new.store(true, Ordering::Release);
        let needs_wakeup = state.needs_wakeup();
        drop(state);

        for (to, message) in messages {
            self.send(to, message);
        }
        if needs_wakeup {
            self.node.do_send(StorageProgress);
        }
    }

    fn is_there(&self) -> bool {
        self.node.connected()
    }
}

impl WriteReporter {
    /// Sends a Raft message. The message may be lost, which Raft tolerates.
    fn send(&mut self, to: NodeId, message: DurableMessage) {
        let Some(sender) = self.peer_senders.get(to) else {
            return;
        };

        let frame = Frame::Raft(message.into());
        match self.encoder.encode_for(&sender, frame) {
            // The error can be ignored, because the connection itself counts dropped frames.
            Ok(frame) => drop(sender.try_send_now(frame)),
            Err(error) => {
                tracing::error!(node = %self.own_id, peer = %to, "cannot encode a message: {error}");
            }
        }
    }
}
