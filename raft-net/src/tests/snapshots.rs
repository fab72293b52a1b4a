//! Fixtures for snapshot tests: nodes, fake files and chunks.

mod transfers;

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{Incarnation, InstallSnapshot, LogId, LogIndex, NodeId, SnapshotMeta, Term};
use test_support::asynchronous::wait_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::{
    CLUSTER, NODE_1, NODE_2, NODE_3, Node, TEST_TIMEOUT, commit_frame, encode, heartbeat_frame,
    local_node, test_limits,
};
use crate::{
    ChunkSink, ChunkSource, DiskState, GetListenerStats, Limits, LocalNode, NotTaken, PeerEvent,
    ReceptionStats, Refusal, SnapshotOffer, SnapshotReceiver, SnapshotSender, StopListener,
    TransferError, WhyNotTaken,
};

pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// An in-memory store for the snapshots that a test receives, with counters and switches to inject faults.
#[derive(Default)]
pub(super) struct SnapshotStore {
    pub(super) finished_snapshots: Mutex<Vec<Vec<u8>>>,
    pub(super) begun_count: AtomicU64,
    /// The number of sinks that were dropped before they had finished.
    pub(super) abandoned_count: AtomicU64,
    pub(super) written_chunks: AtomicU64,
    /// How long each write takes, in milliseconds.
    pub(super) write_delay_ms: AtomicU64,
    pub(super) blocks_writes: AtomicBool,
    refuses_offers: AtomicBool,
    declines_install: AtomicBool,
    fail_at_chunk: AtomicU64,
    panics_on_write: AtomicBool,
}

impl SnapshotStore {
    pub(super) fn accepts_install(&self) -> bool {
        !self.declines_install.load(Ordering::SeqCst)
    }
}

struct MemorySink {
    store: Arc<SnapshotStore>,
    content: Vec<u8>,
    is_finished: bool,
}

/// A [`SnapshotStore`] that several listeners can use.
pub(super) struct SharedSnapshotStore(pub(super) Arc<SnapshotStore>);

impl SnapshotReceiver for SharedSnapshotStore {
    fn begin(&self, _: NodeId, _: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> {
        let Self(folder) = self;
        if folder.refuses_offers.load(Ordering::SeqCst) {
            return Err("no room".to_owned());
        }
        folder.begun_count.fetch_add(1, Ordering::SeqCst);
        Ok(Box::new(MemorySink {
            store: Arc::clone(folder),
            content: Vec::new(),
            is_finished: false,
        }))
    }
}

impl ChunkSink for MemorySink {
    fn write(&mut self, chunk: &Bytes) -> Result<(), String> {
        let folder = &self.store;
        assert!(!folder.panics_on_write.load(Ordering::SeqCst), "on purpose");
        let chunks = folder.written_chunks.fetch_add(1, Ordering::SeqCst) + 1;
        if chunks == folder.fail_at_chunk.load(Ordering::SeqCst) {
            return Err("the disk is full".to_owned());
        }
        let since = Instant::now();
        while folder.blocks_writes.load(Ordering::SeqCst) {
            assert!(since.elapsed() < TEST_TIMEOUT, "the test is blocked, too");
            std::thread::sleep(Duration::from_millis(1));
        }
        std::thread::sleep(Duration::from_millis(
            folder.write_delay_ms.load(Ordering::SeqCst),
        ));
        self.content.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<(), String> {
        let content = std::mem::take(&mut self.content);
        self.store.finished_snapshots.lock().unwrap().push(content);
        self.is_finished = true;
        Ok(())
    }
}

impl Drop for MemorySink {
    fn drop(&mut self) {
        if !self.is_finished {
            self.store.abandoned_count.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Counts the chunks that a source has returned.
#[derive(Default)]
pub(super) struct SourceStats {
    chunks_read: AtomicU64,
    /// The number of returned bytes that are still in memory. `peak_bytes` is the highest value so far.
    live_bytes: AtomicI64,
    peak_bytes: AtomicI64,
    is_source_dropped: AtomicBool,
}

/// A chunk that is counted in `SourceStats::live_bytes` until it is dropped.
struct CountedChunk(Vec<u8>, Arc<SourceStats>);

impl AsRef<[u8]> for CountedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for CountedChunk {
    fn drop(&mut self) {
        self.1
            .live_bytes
            .fetch_sub(self.0.len() as i64, Ordering::SeqCst);
    }
}

pub(super) struct TestSource {
    total_bytes: u64,
    stats: Arc<SourceStats>,
    panic_at_chunk: Option<u64>,
}

impl Drop for TestSource {
    fn drop(&mut self) {
        self.stats.is_source_dropped.store(true, Ordering::SeqCst);
    }
}

/// Generates a range of a snapshot's content. The content depends on the offset, so misplaced chunks are detected.
pub(super) fn snapshot_content(range: Range<u64>) -> Vec<u8> {
    range
        .map(|at| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8)
        .collect()
}

impl ChunkSource for TestSource {
    fn chunk(&mut self, number: u64) -> Result<Bytes, String> {
        assert_ne!(self.panic_at_chunk, Some(number), "on purpose");
        let start = number * CHUNK_BYTES as u64;
        let chunk = snapshot_content(start..(start + CHUNK_BYTES as u64).min(self.total_bytes));
        self.stats.chunks_read.fetch_add(1, Ordering::SeqCst);
        let len = chunk.len() as i64;
        let live = self.stats.live_bytes.fetch_add(len, Ordering::SeqCst) + len;
        self.stats.peak_bytes.fetch_max(live, Ordering::SeqCst);
        let counted = CountedChunk(chunk, Arc::clone(&self.stats));
        Ok(Bytes::from_owner(counted))
    }
}

pub(super) fn offer(bytes: u64) -> SnapshotOffer {
    let last = LogId::new(Term(2), LogIndex(300));
    let configuration = Configuration::of([NODE_1, NODE_2, NODE_3]);
    SnapshotOffer {
        message: InstallSnapshot {
            term: Term(3),
            snapshot: SnapshotMeta {
                last,
                configuration: Arc::new(configuration),
            },
        },
        id: 77,
        bytes,
        chunk_bytes: CHUNK_BYTES as u32,
    }
}

impl Node {
    /// Starts a transfer to `peer`, and counts the chunks in memory.
    pub(super) fn offer_snapshot(
        &self,
        sender: &SnapshotSender,
        peer: NodeId,
        address: impl ToString,
        total_bytes: u64,
    ) -> Arc<SourceStats> {
        let returned = Arc::new(SourceStats::default());
        let source = TestSource {
            total_bytes,
            stats: Arc::clone(&returned),
            panic_at_chunk: None,
        };
        let received = self.collector.clone().recipient();
        sender.send(
            peer,
            address.to_string(),
            offer(total_bytes),
            Box::new(source),
            received,
        );
        returned
    }

    /// Waits for the result of the next transfer.
    pub(super) async fn next_transfer_result(&mut self) -> Result<(), TransferError> {
        let received = timeout(TEST_TIMEOUT, self.sent_snapshots.recv()).await;
        received
            .expect("the result is reported")
            .expect("the sink exists")
            .arrived
    }

    pub(super) async fn reception_stats(&self) -> ReceptionStats {
        let stats = self.listener.send(GetListenerStats).await.unwrap();
        stats.snapshots
    }

    pub(super) fn snapshot_sender(&self) -> SnapshotSender {
        SnapshotSender::new(self.local.clone(), &self.limits)
    }
}

fn expect_rejection(result: Result<(), TransferError>) -> NotTaken {
    match result {
        Err(TransferError::NotTaken(not_taken)) => not_taken,
        other => panic!("{other:?}"),
    }
}

/// Starts a proxy that forwards connections to `to`. It resets the n-th connection after `lens[n]` bytes.
async fn resetting_proxy(to: SocketAddr, lens: Vec<usize>) -> SocketAddr {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    actix_rt::spawn(async move {
        let mut lens = lens.into_iter();
        while let Ok((mut near, _)) = socket.accept().await {
            let len = lens.next().unwrap_or(usize::MAX);
            let mut far = TcpStream::connect(to).await.unwrap();
            let (mut near_read, mut near_write) = near.split();
            let (mut far_read, mut far_write) = far.split();
            let mut limited = (&mut near_read).take(len as u64);
            tokio::select! {
                _ = tokio::io::copy(&mut limited, &mut far_write) => {}
                _ = tokio::io::copy(&mut far_read, &mut near_write) => {}
            }
        }
    });
    address
}

/// Opens a snapshot connection from `from` to `node`, and completes the handshake.
pub(super) async fn connect_as(from: &LocalNode, node: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let hello = from
        .handshake_info(node.local.node())
        .encode(crate::FrameKind::SnapshotHello, &test_limits());
    stream.write_all(hello.unwrap().as_bytes()).await.unwrap();
    let mut decoder = crate::FrameDecoder::for_handshake(&test_limits());
    let frame = crate::handshake::read_frame(&mut stream, &mut decoder)
        .await
        .unwrap();
    assert_eq!(frame.kind, crate::FrameKind::Welcome);
    let nonce = crate::handshake::HandshakeInfo::decode(&frame)
        .unwrap()
        .extra
        .nonce;
    crate::handshake::send_confirm(&mut stream, nonce, &test_limits())
        .await
        .unwrap();
    stream
}
