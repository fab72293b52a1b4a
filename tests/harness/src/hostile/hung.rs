//! Measures the cost to the leader of a member that acknowledges everything but reads nothing.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::forge::{Body, Handshake, kind, read_frame};
use super::impostor::{IMPERSONATED, Impostor};
use crate::replicas::load::{Workload, with_load};
use crate::replicas::memory::read_usage;
use crate::report::Report;

/// A workload without pauses, whose commands are large enough to fill the peer's send queue.
const WORKLOAD: Workload = Workload::new(8, Duration::ZERO).bytes(16 << 10);
/// The default limit of the send queue for one peer.
const QUEUE_MIB: u64 = 32;
/// How much memory the leader may use in addition to the send queue.
const MARGIN_MIB: u64 = 32;

pub(crate) fn run(report: &mut Report, impostor: &Impostor<'_>) -> Result<()> {
    let replicas = impostor.replicas;
    let leader = replicas.leader(Some(IMPERSONATED));
    let leader = leader.context("no leader")?.number;
    let pid = replicas.slot(leader).pid()?;
    let length = Duration::from_secs(report.full_or_quick(300, 20));
    let nodes = [leader];
    // Measure the baseline under the same load without the hung peer, until the memory use is stable.
    let warm_up = length.min(Duration::from_secs(20)) / 2;
    let (before, quiet) = with_load(replicas, &nodes, &WORKLOAD, || peak_memory(pid, warm_up));
    let before = before?;
    let stop = AtomicBool::new(false);
    let (hung, (during, loud)) = thread::scope(|scope| {
        let hangs = scope.spawn(|| act_as_hung_peer(impostor, leader, &stop));
        let seen = with_load(replicas, &nodes, &WORKLOAD, || peak_memory(pid, length));
        stop.store(true, Ordering::Relaxed);
        (hangs.join(), seen)
    });
    let times = hung.ok().context("the hung peer's thread panicked")??;
    let during = during?;
    report.print(&format!(
        "the leader dialled the peer that reads nothing {times} times"
    ));
    report.print(&format!(
        "commits per second: {} without, {} with a peer that reads nothing; {} and {} MiB",
        quiet.committed.len() as u64 / warm_up.as_secs().max(1),
        loud.committed.len() as u64 / length.as_secs().max(1),
        before >> 10,
        during >> 10,
    ));
    let more = during.saturating_sub(before).div_ceil(1 << 10);
    report
        .figures
        .add_at_most("hostile_hung_memory", more, "MiB", QUEUE_MIB + MARGIN_MIB);
    Ok(())
}

/// Samples the anonymous memory of process `pid` for `length`, and returns the maximum in KiB.
fn peak_memory(pid: u32, length: Duration) -> Result<u64> {
    let until = Instant::now() + length;
    let mut peak_memory = 0;
    while Instant::now() < until {
        peak_memory = peak_memory.max(read_usage(pid)?.anonymous);
        thread::sleep(Duration::from_millis(20));
    }
    Ok(peak_memory)
}

/// Acts as the hung peer until `stop` is set. Returns how often the leader connected to it.
fn act_as_hung_peer(impostor: &Impostor<'_>, leader: u64, stop: &AtomicBool) -> Result<u64> {
    let listener =
        TcpListener::bind(impostor.replicas.slot(IMPERSONATED).address).context("its address")?;
    listener.set_nonblocking(true)?;
    // Keep all connections open, so that only the leader ever closes one.
    let mut open: Vec<TcpStream> = Vec::new();
    let (mut outgoing, mut dialled) = (None, 0);
    while !stop.load(Ordering::Relaxed) {
        if let Ok((stream, _)) = listener.accept()
            && let Some((from, stream)) = accept_handshake(impostor, stream)
        {
            dialled += u64::from(from == leader);
            open.push(stream);
        }
        let status = impostor.replicas.slot(leader).status()?;
        let stream = match &mut outgoing {
            Some(stream) => stream,
            None => outgoing.insert(impostor.handshake(leader, kind::HELLO)?),
        };
        // Claim to be alive and up to date.
        let response = Body::array(2)
            .uints(&[status.term, 0])
            .frame(kind::HEARTBEAT_RESPONSE);
        let accepted = Body::array(2)
            .uints(&[status.term, status.commit])
            .frame(kind::APPEND_ACCEPTED);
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
    let from = Handshake::read(&body).ok()?.from;
    let ours = impostor.build_handshake(from).frame(kind::WELCOME);
    stream.write_all(&ours).ok()?;
    Some((from, stream))
}
