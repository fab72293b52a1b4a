//! Frames for one peer. They are encoded, unless the peer is in the same process.

use std::sync::Arc;

use tokio::sync::mpsc;

use super::FrameContent;
use crate::peer::queue::Queue;
use crate::{EncodedFrame, Frame, FrameKind};

/// A frame for one peer. It counts about equally against the queue's byte limit whether or not it is encoded.
#[derive(Debug)]
pub struct Outgoing {
    pub(crate) encoding: Encoding,
    pub(crate) len: usize,
    pub(crate) kind: FrameKind,
}

#[derive(Debug)]
pub(crate) enum Encoding {
    Encoded(EncodedFrame),
    /// Used for a peer in this process.
    Unencoded(Frame),
}

impl Outgoing {
    pub(crate) fn within_process(
        frame: Frame,
        content: FrameContent,
        frame_len_max: usize,
    ) -> Self {
        Self {
            encoding: Encoding::Unencoded(frame),
            // The estimate can exceed the limit even if the real length does not.
            len: content.len_max().min(frame_len_max),
            kind: content.kind,
        }
    }
}

impl From<EncodedFrame> for Outgoing {
    fn from(frame: EncodedFrame) -> Self {
        Self {
            len: frame.len(),
            kind: frame.kind(),
            encoding: Encoding::Encoded(frame),
        }
    }
}

/// A frame in transit to a peer in this process. It counts as queued until it is [taken](Self::take).
#[derive(Debug)]
pub(crate) struct InProcessFrame {
    pub(crate) frame: Frame,
    pub(crate) len: usize,
    /// The queue whose limits the frame counts against. `connection` is the number of the connection that sent it.
    pub(crate) queue: Arc<Queue>,
    pub(crate) connection: u64,
}

impl InProcessFrame {
    pub(crate) fn take(self) -> Frame {
        self.queue.received_in_process(self.connection, self.len);
        self.frame
    }
}

/// An unbounded channel. It needs no limit, because its frames count against the limits of the peer's queue.
pub(crate) type InProcessSender = mpsc::UnboundedSender<InProcessFrame>;
pub(crate) type InProcessReceiver = mpsc::UnboundedReceiver<InProcessFrame>;
