//! The queues of outgoing frames. Each of the two connections to a peer has its own queue. Unlike an actor's mailbox,
//! a queue tells the sender at once that it is full.
//!
//! Two threads can write to a connection. The connection's task writes all queued frames. A sender's thread can write
//! directly ([`PeerSender::try_send_now`](crate::PeerSender::try_send_now)) if the queue is empty.
//!
//! Invariants:
//! - The number and the length of waiting frames are limited. Frames count until they are written completely.
//! - Only one thread at a time writes to a connection. If the sender's thread cannot write a whole frame, the task
//!   writes the rest of that frame before anything else.
//! - Frames are queued only while there is a connection. When the connection is lost, they are dropped, and Raft
//!   resends what is necessary.
//! - Frames to a peer in the same process count until the peer has received them. If the connection is lost before
//!   that, they count as lost, but can still arrive.

use std::collections::VecDeque;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use raft_core::NodeId;
use tokio::sync::Notify;

use super::sender::SendError;
use super::stats::{PeerStats, RoundTrip};
use crate::frame::outgoing::{FrameRepr, InProcessFrame, InProcessSender};
use crate::limits::MAX_URGENT_FRAME_LEN;
use crate::util::lock;
use crate::{EncodedFrame, Limits, Outgoing};

/// The queue of a connection.
#[derive(Debug)]
pub(crate) struct Queue {
    peer: NodeId,
    frames_max: usize,
    bytes_max: usize,
    frame_len_max: usize,
    /// How long a ping may stay unanswered before the urgent connection is avoided.
    responsive_timeout: Duration,
    state: Mutex<State>,
    wake_task: Notify,
    /// Asks the connection's task for a ping before the next regular one.
    pub(super) ping_request: Notify,
}

/// How frames can bypass the task of a connection.
#[derive(Debug, Default)]
pub(crate) enum FastPath {
    /// There is no fast path, because there is no connection, or it uses TLS.
    #[default]
    None,
    /// The sender's thread writes to the socket.
    Socket(Arc<TcpStream>),
    /// The peer is in this process, and receives unencoded frames through a channel.
    InProcess(InProcessSender),
}

#[derive(Debug, Default)]
pub(super) struct State {
    waiting_frames: VecDeque<EncodedFrame>,
    /// Whether a thread is currently writing to the connection.
    is_writing: bool,
    /// Whether the connection's task is waiting for a sender's thread to finish writing.
    task_is_waiting: bool,
    fast_path: FastPath,
    /// The newest protocol version that the peer supports.
    peer_max_version: u8,
    stats: PeerStats,
    /// The number of the unanswered ping, and when it was sent.
    pending_ping: Option<(u64, Instant)>,
    ping_count: u64,
    /// The address of the current or last attempt to connect.
    address: String,
}

impl State {
    /// Counts the first `written` bytes of a waiting frame as sent, and puts the rest at the front of the queue.
    /// Returns whether the frame was written completely.
    fn record_written(&mut self, frame: EncodedFrame, written: usize) -> bool {
        let stats = &mut self.stats;
        stats.queued_bytes -= written;
        stats.bytes += written as u64;
        stats.writes += 1;

        if written < frame.len() {
            self.waiting_frames.push_front(frame.remainder(written));
            return false;
        }

        stats.queued_frames -= 1;
        stats.frames += 1;
        true
    }
}

impl Queue {
    pub(crate) fn new(peer: NodeId, limits: &Limits) -> Self {
        Self {
            peer,
            frames_max: limits.queue_frames_max,
            bytes_max: limits.queue_bytes_max,
            frame_len_max: limits.frame_len_max.min(limits.queue_bytes_max),
            responsive_timeout: limits.ping_interval * 2,
            state: Mutex::default(),
            wake_task: Notify::new(),
            ping_request: Notify::new(),
        }
    }

    /// Creates the queue of the urgent connection.
    pub(crate) fn new_urgent(peer: NodeId, limits: &Limits) -> Self {
        Self {
            frames_max: limits.urgent_frames_max,
            bytes_max: limits.urgent_frames_max * MAX_URGENT_FRAME_LEN,
            frame_len_max: MAX_URGENT_FRAME_LEN,
            ..Self::new(peer, limits)
        }
    }

    /// Whether there is a connection, and the peer answers pings on it.
    pub(super) fn is_responsive(&self, state: &State) -> bool {
        state.stats.connected
            && state
                .pending_ping
                .is_none_or(|(_, since)| since.elapsed() <= self.responsive_timeout)
    }

    /// Sends a frame without blocking. If `write_directly` is set and the queue is empty, the calling thread writes the
    /// frame. Otherwise, the connection's task writes it.
    pub(super) fn send(
        self: &Arc<Self>,
        mut state: MutexGuard<'_, State>,
        frame: Outgoing,
        write_directly: bool,
    ) -> Result<(), SendError> {
        let in_process = matches!(state.fast_path, FastPath::InProcess(_));
        let is_unencoded = matches!(frame.encoding, FrameRepr::Unencoded(_));
        if in_process != is_unencoded {
            // The frame was prepared for an in-process connection but this one is TCP, or vice versa.
            state.stats.dropped_not_connected += 1;
            return Err(SendError::NotConnected { peer: self.peer });
        }

        if state.stats.connected && frame.kind.version() > state.peer_max_version {
            state.stats.dropped_not_connected += 1;
            return Err(SendError::NotConnected { peer: self.peer });
        }

        self.reserve_capacity(&mut state, frame.len)?;
        match frame.encoding {
            FrameRepr::Encoded(frame) if write_directly => self.write_now(state, frame),
            FrameRepr::Encoded(frame) => self.enqueue(state, frame),
            FrameRepr::Unencoded(unencoded) => {
                let frame = InProcessFrame {
                    frame: unencoded,
                    len: frame.len,
                    queue: Arc::clone(self),
                    connection_number: state.stats.connects,
                };
                if let FastPath::InProcess(sender) = &state.fast_path {
                    let sender = sender.clone();
                    drop(state);
                    // If the receiver is gone, the connection ends soon, and its frames count as lost.
                    let _ = sender.send(frame);
                }
            }
        }
        Ok(())
    }

    fn enqueue(&self, mut state: MutexGuard<'_, State>, frame: EncodedFrame) {
        state.waiting_frames.push_back(frame);
        let first = state.waiting_frames.len() == 1;
        drop(state);

        if first {
            self.wake_task.notify_one();
        }
    }

    /// Writes the frame to the socket, or adds it to the queue if other frames are waiting.
    fn write_now(&self, mut state: MutexGuard<'_, State>, frame: EncodedFrame) {
        let idle = !state.is_writing && state.waiting_frames.is_empty();
        let socket = match &state.fast_path {
            FastPath::Socket(socket) if idle => Arc::clone(socket),
            _ => {
                self.enqueue(state, frame);
                return;
            }
        };

        state.is_writing = true;
        let connection = state.stats.connects;
        drop(state);

        // The connection's task will notice the error, too.
        let written = (&*socket).write(frame.as_bytes()).unwrap_or(0);
        self.finish_direct_write(connection, frame, written);
    }

    /// Records that an in-process peer has received a frame of `len` bytes over the connection numbered `connection`.
    pub(crate) fn record_in_process_receipt(&self, connection: u64, len: usize) {
        let stats = &mut self.lock_state().stats;
        if stats.connected && stats.connects == connection {
            stats.queued_frames -= 1;
            stats.queued_bytes -= len;
            stats.frames += 1;
            stats.bytes += len as u64;
        }
    }

    /// Records that the sender's thread has written the first `written` bytes of `frame`.
    fn finish_direct_write(&self, connection: u64, frame: EncodedFrame, written: usize) {
        let mut state = self.lock_state();
        if state.stats.connects != connection || !state.is_writing {
            return; // The connection was lost, and the frame with it.
        }

        state.is_writing = false;
        let is_complete = state.record_written(frame, written);
        let is_needed = state.task_is_waiting || !state.waiting_frames.is_empty();
        drop(state);

        if !is_complete || is_needed {
            self.wake_task.notify_one();
        }
    }

    /// Counts a frame of `len` bytes as waiting, or fails if a limit is reached.
    fn reserve_capacity(&self, state: &mut State, len: usize) -> Result<(), SendError> {
        let peer = self.peer;
        let stats = &mut state.stats;

        if len > self.frame_len_max {
            stats.dropped_too_large += 1;
            return Err(SendError::TooLarge {
                peer,
                len,
                max: self.frame_len_max,
            });
        }
        if !stats.connected {
            stats.dropped_not_connected += 1;
            return Err(SendError::NotConnected { peer });
        }

        let frames = stats.queued_frames;
        let bytes = stats.queued_bytes;
        if frames >= self.frames_max || bytes + len > self.bytes_max {
            stats.dropped_full += 1;
            return Err(SendError::Full {
                peer,
                frames,
                bytes,
            });
        }

        stats.queued_frames += 1;
        stats.queued_bytes += len;
        stats.queued_frames_max = stats.queued_frames_max.max(stats.queued_frames);
        stats.queued_bytes_max = stats.queued_bytes_max.max(stats.queued_bytes);
        Ok(())
    }

    /// Waits until there are frames and no other thread is writing, and moves the frames into `batch`, which must be
    /// empty. No other thread can write until [`end_writing`](Self::end_writing).
    pub(crate) async fn take_frames(&self, batch: &mut VecDeque<EncodedFrame>) {
        self.begin_writing_if(|state| !state.waiting_frames.is_empty())
            .await;
        std::mem::swap(&mut self.lock_state().waiting_frames, batch);
    }

    /// Waits until no other thread is writing. No other thread can write until [`end_writing`](Self::end_writing).
    ///
    /// Returns the first waiting frame. The caller must write it before anything else, because another thread may have
    /// written its beginning.
    #[must_use]
    pub(crate) async fn begin_writing(&self) -> Option<EncodedFrame> {
        self.begin_writing_if(|_| true).await;
        self.lock_state().waiting_frames.pop_front()
    }

    async fn begin_writing_if(&self, wanted: impl Fn(&State) -> bool) {
        loop {
            {
                let mut state = self.lock_state();
                if !state.is_writing && wanted(&state) {
                    state.is_writing = true;
                    state.task_is_waiting = false;
                    return;
                }
                // The sender's thread wakes this task when it has finished writing.
                state.task_is_waiting = state.is_writing;
            }
            self.wake_task.notified().await;
        }
    }

    /// Lets other threads write again.
    pub(crate) fn end_writing(&self) {
        self.lock_state().is_writing = false;
    }

    /// Adds the frames, bytes and system calls of a written batch to the statistics.
    pub(crate) fn record_batch_stats(&self, frames: usize, bytes: usize, writes: u64) {
        let stats = &mut self.lock_state().stats;
        stats.queued_frames -= frames;
        stats.queued_bytes -= bytes;
        stats.frames += frames as u64;
        stats.bytes += bytes as u64;
        stats.writes += writes;
    }

    /// Accepts frames until the returned value is dropped. `version_max` is the newest protocol version that the peer
    /// supports.
    pub(crate) fn open(&self, fast_path: FastPath, version_max: u8) -> OpenQueueGuard<'_> {
        let mut state = self.lock_state();
        state.fast_path = fast_path;
        state.peer_max_version = version_max;
        state.stats.connected = true;
        state.stats.connects += 1;
        OpenQueueGuard(self)
    }

    /// Returns the number of a new ping, or how long the last one has been unanswered.
    pub(crate) fn next_ping_action(&self) -> PingAction {
        let mut state = self.lock_state();
        if let Some((_, since)) = state.pending_ping {
            return PingAction::Unanswered(since.elapsed());
        }

        state.ping_count += 1;
        let number = state.ping_count;
        state.pending_ping = Some((number, Instant::now()));
        PingAction::Send(number)
    }

    #[cfg(test)]
    pub(super) fn ping_count(&self) -> u64 {
        self.lock_state().ping_count
    }

    /// Handles the answer to a ping. Returns `false` if the ping was answered before, or never sent.
    #[must_use]
    pub(crate) fn handle_pong(&self, number: u64) -> bool {
        let mut state = self.lock_state();
        match state.pending_ping {
            Some((pending_ping, since)) if pending_ping == number => {
                state.pending_ping = None;
                let before = state.stats.round_trip;
                state.stats.round_trip = Some(RoundTrip::with_sample(before, since.elapsed()));
                true
            }
            _ => false,
        }
    }

    pub(super) fn stats(&self) -> PeerStats {
        let state = self.lock_state();
        let mut stats = state.stats;

        if let Some((_, since)) = state.pending_ping {
            let waits = since.elapsed();
            let known = stats
                .round_trip
                .unwrap_or(RoundTrip::with_sample(None, waits));
            stats.round_trip = Some(RoundTrip {
                last: known.last.max(waits),
                ..known
            });
        }
        stats
    }

    pub(crate) fn record_dial(&self, address: &str) {
        let mut state = self.lock_state();
        state.stats.dials += 1;
        if state.address != address {
            address.clone_into(&mut state.address);
        }
    }

    pub(crate) fn record_refusal(&self) {
        self.lock_state().stats.refusals += 1;
    }

    pub(super) fn peer(&self) -> NodeId {
        self.peer
    }

    pub(super) fn address(&self) -> String {
        self.lock_state().address.clone()
    }

    pub(super) fn is_in_process(&self) -> bool {
        matches!(self.lock_state().fast_path, FastPath::InProcess(_))
    }

    pub(super) fn lock_state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// The next step in the exchange of pings.
#[derive(Debug)]
pub(crate) enum PingAction {
    /// Send a ping with this number.
    Send(u64),
    /// Send nothing. The last ping has been unanswered for this time.
    Unanswered(Duration),
}

/// A guard that lets a queue accept frames for as long as there is a connection.
#[derive(Debug)]
pub(crate) struct OpenQueueGuard<'a>(&'a Queue);

impl Drop for OpenQueueGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock_state();
        state.waiting_frames = VecDeque::new();
        state.is_writing = false;
        state.task_is_waiting = false;
        state.fast_path = FastPath::None;
        state.pending_ping = None;

        let stats = &mut state.stats;
        stats.connected = false;
        stats.round_trip = None;
        stats.dropped_lost += stats.queued_frames as u64;
        stats.queued_frames = 0;
        stats.queued_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::FrameKind;
    use crate::frame::check;
    use crate::frame::header::MAX_VERSION;
    use crate::tests::{commit_frame, encode};

    #[test]
    fn frames_that_the_peer_does_not_support_are_dropped() {
        let queue = Arc::new(Queue::new(NodeId(2), &Limits::default()));
        let send = || queue.send(queue.lock_state(), encode(&commit_frame(1)).into(), false);
        let version = FrameKind::CommitAdvanced.version();

        let older = queue.open(FastPath::None, version - 1);
        let dropped = Err(SendError::NotConnected { peer: NodeId(2) });
        assert_eq!(send(), dropped);
        let stats = queue.stats();
        assert_eq!((stats.queued_frames, stats.dropped_not_connected), (0, 1));

        drop(older);
        let _newer = queue.open(FastPath::None, version + 1);
        assert_eq!(send(), Ok(()));
    }

    #[actix_rt::test]
    async fn the_task_resumes_after_a_direct_write() {
        let queue = Queue::new(NodeId(2), &Limits::default());
        let _opened = queue.open(FastPath::None, MAX_VERSION);
        let frame = encode(&commit_frame(1));
        queue
            .reserve_capacity(&mut queue.lock_state(), frame.len())
            .unwrap();

        queue.lock_state().is_writing = true;
        let mut begin = Box::pin(queue.begin_writing());
        let waits = timeout(Duration::from_millis(10), &mut begin).await;
        assert!(waits.is_err(), "another thread is writing");

        queue.finish_direct_write(1, frame.clone(), frame.len());
        let begun = timeout(Duration::from_secs(5), begin).await;
        assert!(begun.is_ok(), "the task was not woken");
        queue.end_writing();
        assert_eq!(queue.lock_state().stats.queued_bytes, 0);
    }

    #[actix_rt::test]
    async fn frames_of_a_lost_connection_do_not_fill_the_new_queue() {
        let queue = Arc::new(Queue::new(NodeId(2), &Limits::default()));
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        let content = check(&commit_frame(1), 1000).unwrap();
        let send = || {
            let frame = Outgoing::within_process(commit_frame(1), content, 1000);
            queue.send(queue.lock_state(), frame, false).unwrap();
        };

        let opened = queue.open(FastPath::InProcess(sender.clone()), MAX_VERSION);
        send();
        send();
        receiver.recv().await.unwrap().receive();
        drop(opened);
        let stats = queue.stats();
        assert_eq!((stats.frames, stats.dropped_lost), (1, 1));

        let late = receiver.recv().await.unwrap();
        let _opened = queue.open(FastPath::InProcess(sender), MAX_VERSION);
        send();
        let before = queue.stats();
        late.receive();
        assert_eq!(queue.stats(), before);
        assert_eq!((before.queued_frames, before.frames), (1, 1));

        receiver.recv().await.unwrap().receive();
        let stats = queue.stats();
        assert_eq!(
            (stats.queued_frames, stats.queued_bytes, stats.frames),
            (0, 0, 2)
        );
    }
}
