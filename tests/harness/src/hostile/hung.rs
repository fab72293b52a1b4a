//! Measures the cost to the leader of a member that acknowledges everything but reads nothing.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::forge::{Body, Handshake, kind, read_frame};
use super::impostor::{IMPERSONATED_ID, Impostor};
use crate::replicas::load::{Workload, with_load};
use crate::replicas::memory::read_usage;
use crate::report::Report;

/// A workload without pauses, whose commands are large enough to fill the peer's send queue.
const WORKLOAD: Workload = Workload::new(8, Duration::ZERO).with_payload(16 << 10);
/// The default limit of the send queue for one peer.
const SEND_QUEUE_MIB: u64 = 32;
/// How much memory the leader may use in addition to the send queue.
const MEMORY_MARGIN_MIB: u64 = 32;

pub(crate) fn test_hung_peer(report: &mut Report, impostor: &Impostor<'_>) -> Result<()> {
    let replicas = impostor.replicas;
    let leader = replicas.wait_leader()?.number;
    let pid = replicas.replica(leader).pid()?;
    let length = Duration::from_secs(report.full_or_quick(300, 20));
    let nodes = [leader];

    // First measure the leader's memory under the same load without the hung peer. This baseline run also lets the
    // memory use stabilize.
    let warm_up = length.min(Duration::from_secs(20)) / 2;
    let (before, quiet) = with_load(replicas, &nodes, &WORKLOAD, || peak_kib(pid, warm_up));
    let before = before?;

    let stop = AtomicBool::new(false);
    let (hung, (during, loud)) = thread::scope(|scope| {
        let hangs = scope.spawn(|| act_as_hung_peer(impostor, leader, &stop));
        let seen = with_load(replicas, &nodes, &WORKLOAD, || peak_kib(pid, length));
        stop.store(true, Ordering::Relaxed);
        (hangs.join(), seen)
    });
    let times = hung.ok().context("the hung peer's thread panicked")??;
    let during = during?;

    report.print_progress(&format!(
        "the leader dialled the peer that reads nothing {times} times"
    ));
    report.print_progress(&format!(
        "commits per second: {} without, {} with a peer that reads nothing; {} and {} MiB",
        quiet.committed.len() as u64 / warm_up.as_secs().max(1),
        loud.committed.len() as u64 / length.as_secs().max(1),
        before >> 10,
        during >> 10,
    ));

    let more = during.saturating_sub(before).div_ceil(1 << 10);
    report.metrics.add_at_most(
        "hostile_hung_memory",
        more,
        "MiB",
        SEND_QUEUE_MIB + MEMORY_MARGIN_MIB,
    );
    Ok(())
}

/// Samples the anonymous memory of process `pid` for `length`, and returns the maximum in KiB.
fn peak_kib(pid: u32, length: Duration) -> Result<u64> {
    let until = Instant::now() + length;
    let mut peak_memory = 0;
    while Instant::now() < until {
        peak_memory = peak_memory.max(read_usage(pid)?.anonymous_kib);
        thread::sleep(Duration::from_millis(20));
    }
    Ok(peak_memory)
}

/// Acts as a peer that acknowledges everything but reads nothing, until `stop` is set. Returns how often the leader
/// connected to this peer.
fn act_as_hung_peer(impostor: &Impostor<'_>, leader: u64, stop: &AtomicBool) -> Result<u64> {
    let listener = TcpListener::bind(impostor.replicas.replica(IMPERSONATED_ID).address)
        .context("its address")?;
    listener.set_nonblocking(true)?;

    // Keep all connections open, so that only the leader ever closes one.
    let mut open: Vec<TcpStream> = Vec::new();
    let mut outgoing = None;
    let mut dialled = 0;
    while !stop.load(Ordering::Relaxed) {
        if let Ok((stream, _)) = listener.accept()
            && let Some((from, stream)) = accept_handshake(impostor, stream)
        {
            dialled += u64::from(from == leader);
            open.push(stream);
        }

        let status = impostor.replicas.replica(leader).status()?;
        let stream = match &mut outgoing {
            Some(stream) => stream,
            None => outgoing.insert(impostor.connect_and_handshake(leader, kind::HELLO)?),
        };

        // Send a heartbeat response and an acknowledgement, so that the leader considers this peer alive and up to
        // date.
        let response = Body::array(2)
            .uints(&[status.term, 0])
            .to_frame(kind::HEARTBEAT_RESPONSE);
        let accepted = Body::array(2)
            .uints(&[status.term, status.commit])
            .to_frame(kind::APPEND_ACCEPTED);
        if stream.write_all(&[response, accepted].concat()).is_err() {
            outgoing = None;
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(dialled)
}

/// Answers an incoming handshake as the impersonated node. Returns the id of the caller and the connection.
fn accept_handshake(impostor: &Impostor<'_>, mut stream: TcpStream) -> Option<(u64, TcpStream)> {
    stream.set_nonblocking(false).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(1))).ok()?;
    let (_, body) = read_frame(&mut stream).ok()?;
    let from = Handshake::decode(&body).ok()?.from;
    let ours = impostor.build_handshake(from).to_frame(kind::WELCOME);
    stream.write_all(&ours).ok()?;
    Some((from, stream))
}
