//! Frames for one peer. They are encoded, unless the peer is in the same process.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::FrameSummary;
use crate::peer::queue::Queue;
use crate::{EncodedFrame, Frame, FrameKind};

/// A frame to send to one peer. Encoded and unencoded frames count about the same against the queue's byte limit.
#[derive(Debug)]
pub struct Outgoing {
    pub(crate) encoding: FrameRepr,
    pub(crate) len: usize,
    pub(crate) kind: FrameKind,
}

#[derive(Debug)]
pub(crate) enum FrameRepr {
    Encoded(EncodedFrame),
    /// The frame is left unencoded, because the peer is in this process.
    Unencoded(Frame),
}

impl Outgoing {
    pub(crate) fn within_process(
        frame: Frame,
        content: FrameSummary,
        frame_len_max: usize,
    ) -> Self {
        Self {
            encoding: FrameRepr::Unencoded(frame),
            // The estimated length can exceed the frame length limit even if the real length does not.
            len: content.max_encoded_len().min(frame_len_max),
            kind: content.kind,
        }
    }
}

impl From<EncodedFrame> for Outgoing {
    fn from(frame: EncodedFrame) -> Self {
        Self {
            len: frame.len(),
            kind: frame.kind(),
            encoding: FrameRepr::Encoded(frame),
        }
    }
}

/// A frame in transit to a peer in this process. It counts as queued until it is [received](Self::receive).
#[derive(Debug)]
pub(crate) struct InProcessFrame {
    pub(crate) frame: Frame,
    pub(crate) len: usize,
    /// The queue whose limits the frame counts against. `connection_number` identifies the connection that sent it.
    pub(crate) queue: Arc<Queue>,
    pub(crate) connection_number: u64,
}

impl InProcessFrame {
    pub(crate) fn receive(self) -> Frame {
        self.queue
            .record_in_process_receipt(self.connection_number, self.len);
        self.frame
    }
}

/// An unbounded channel. It needs no limit, because its frames count against the limits of the peer's queue.
pub(crate) type InProcessSender = mpsc::UnboundedSender<InProcessFrame>;
pub(crate) type InProcessReceiver = mpsc::UnboundedReceiver<InProcessFrame>;
