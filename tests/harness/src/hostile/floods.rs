//! Connection floods: clients that send slowly, hold connections open, or connect ten thousand times.

use std::io::ErrorKind::{ConnectionRefused, ConnectionReset};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use socket2::{Domain, Socket, Type};
use test_support::TIMEOUT;

use super::forge::{connect, encode, kind};
use super::impostor::{refusal_metric, sum_metric, wait_for_metric};
use super::workload;
use crate::replicas::cluster::Replicas;
use crate::replicas::load::{BackgroundLoad, with_load};
use crate::replicas::memory::read_usage;
use crate::report::Report;

/// The default limit on the number of concurrent handshakes on one node.
const MAX_HANDSHAKES: usize = 64;
/// The maximum number of slow connections per node. It is below `MAX_HANDSHAKES`, so that the node does not close any
/// of them to make room.
const MAX_SLOW_CONNECTIONS_PER_NODE: usize = 33;
/// The minimum time between two connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(1);
/// The number of connections that a flood keeps open.
const OPEN_CONNECTION_COUNT: usize = 1_000;
/// The loopback address from which a flood comes. It differs from the nodes' address, because a node at its limit closes
/// the handshakes of the address that has the most.
const FLOOD_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// The number of commits that show that a cluster makes progress during a flood.
const COMMITS_DURING_FLOOD: usize = 100;

/// Sends a handshake at one byte per second, and measures how long the nodes keep such connections open.
pub(crate) fn test_slow_handshakes(report: &mut Report, replicas: &Replicas) -> Result<()> {
    let counter = refusal_metric("connection", "slow");
    let before = sum_metric(replicas, &counter)?;
    let times = 100;
    let nodes = replicas.ids().count();
    assert!(times / nodes <= MAX_SLOW_CONNECTIONS_PER_NODE);

    let mut open = Vec::new();
    for number in 0..times {
        let node = 1 + (number % nodes) as u64;
        let stream = connect(replicas.replica(node).address)?;
        stream.set_nonblocking(true)?;
        open.push((stream, Instant::now()));
    }

    let hello = encode(0, kind::HELLO, 4_000, &[0xc0; 60]);
    let mut close_times = Vec::new();
    let mut next = Instant::now();
    let mut written = 0;
    while !open.is_empty() && written < hello.len() {
        if Instant::now() >= next {
            next += Duration::from_secs(1);
            for (stream, _) in &mut open {
                // Ignore write errors, because the read below detects a closed connection.
                let _ = stream.write(&hello[written..=written]);
            }
            written += 1;
        }

        open.retain_mut(|(stream, since)| {
            let mut bytes = [0; 4096];
            let is_open = loop {
                match stream.read(&mut bytes) {
                    Ok(0) => break false,
                    Ok(_) => {}
                    Err(error) => break error.kind() == io::ErrorKind::WouldBlock,
                }
            };
            if !is_open {
                close_times.push(since.elapsed());
            }
            is_open
        });
        thread::sleep(Duration::from_millis(1));
    }

    let worst = close_times.iter().max().copied().unwrap_or(Duration::MAX);
    let worst = u64::try_from(worst.as_millis()).unwrap_or(u64::MAX);
    report
        .metrics
        .add_at_most("hostile_slow_cut", worst, "ms", 5_000);

    let times = times as u64;
    let named = wait_for_metric(replicas, &counter, before + times)? - before;
    report
        .metrics
        .add_exactly("hostile_slow_refused", named.min(times), "count", times);
    Ok(())
}

/// A flood of connections that never complete their handshake.
pub(super) struct ConnectionFlood<'a> {
    /// The prefix of the names under which the measurements are reported.
    pub(super) measurement_prefix: &'a str,
    /// The bytes sent on each connection of the memory test.
    pub(super) memory_test_bytes: &'a [u8],
    /// Returns the bytes sent on the n-th connection of the latency test.
    pub(super) latency_test_bytes: &'a dyn Fn(usize) -> &'a [u8],
    /// The limit for the median commit latency during the flood, in percent of the latency without it.
    pub(super) max_latency_percent: u64,
}

impl ConnectionFlood<'_> {
    /// Measures how much memory a node uses for each connection that sends part of a handshake and then stays silent.
    pub(super) fn measure_memory(
        &self,
        report: &mut Report,
        replicas: &Replicas,
        node: u64,
    ) -> Result<()> {
        let pid = replicas.replica(node).pid()?;
        let before = read_usage(pid)?.anonymous_kib;
        let mut held = Vec::new();
        for _ in 0..OPEN_CONNECTION_COUNT {
            let mut stream = connect(replicas.replica(node).address)?;
            // The write fails if the node has already closed the connection.
            let _ = stream.write_all(self.memory_test_bytes);
            held.push(stream);
        }
        let mut most = 0;
        for _ in 0..20 {
            most = most.max(read_usage(pid)?.anonymous_kib.saturating_sub(before));
            thread::sleep(Duration::from_millis(50));
        }
        drop(held);
        // Divide by the handshake limit, because the node keeps no more than that many of these connections open.
        let each = most.div_ceil(MAX_HANDSHAKES as u64);
        let name = format!("{}_connection_memory", self.measurement_prefix);
        report.metrics.add_at_most(&name, each, "KiB", 64);
        Ok(())
    }

    /// Measures the commit latency during thousands of connection attempts, of which the last thousand stay open.
    pub(super) fn measure_latency(&self, report: &mut Report, replicas: &Replicas) -> Result<()> {
        let nodes: Vec<u64> = replicas.ids().collect();
        let rest = Duration::from_secs(report.full_or_quick(20, 1));
        let workload = workload(report);
        let quiet = || with_load(replicas, &nodes, &workload, || thread::sleep(rest)).1;
        let attempts = report.full_or_quick(10_000, 3_000);

        let before = quiet();
        let (flooded, during) = with_load(replicas, &nodes, &workload, || {
            self.open_connections(replicas, |count| count >= attempts)
        });
        flooded?;
        let after = quiet();
        // The machine's speed may have changed, so compare with the slower of the two phases without a flood.
        let calm = before.median_micros().max(after.median_micros()).max(1);
        report.print_progress(&format!(
            "median commit latency: {} µs before, {} µs during {attempts} attempts, {} µs after",
            before.median_micros(),
            during.median_micros(),
            after.median_micros()
        ));
        let failed = before.failed_count + during.failed_count + after.failed_count;
        let latency = during.median_micros().saturating_mul(100) / calm;
        let name = |what| format!("{}_crowd_{what}", self.measurement_prefix);
        let figures = &mut report.metrics;
        figures.add_exactly(&name("failed_proposals"), failed, "count", 0);
        figures.add_at_most(&name("latency"), latency, "%", self.max_latency_percent);
        Ok(())
    }

    /// Checks that commits continue during the flood, and that a restarted follower connects to both peers and commits.
    pub(super) fn check_progress(&self, report: &Report, replicas: &Replicas) -> Result<()> {
        let follower = replicas.find_follower()?;
        let workload = workload(report);
        let commit = || {
            let load = BackgroundLoad::start(replicas, &[follower.number], &workload);
            load.wait_for_commits(replicas, COMMITS_DURING_FLOOD)
        };

        let attempts = AtomicUsize::new(0);
        thread::scope(|scope| {
            let check = scope.spawn(|| {
                replicas.wait_until("the flood to reach its full size", || {
                    (attempts.load(Ordering::Relaxed) >= OPEN_CONNECTION_COUNT).then_some(())
                })?;
                commit()?;
                follower.kill()?;
                replicas.start(&follower, &[])?;
                replicas.wait_status(&follower, "to connect", |status| status.connected == 2)?;
                commit()
            });

            self.open_connections(replicas, |count| {
                attempts.store(count, Ordering::Relaxed);
                check.is_finished()
            })?;
            check
                .join()
                .ok()
                .context("the check panicked")?
                .context("during a flood")
        })?;

        report.print_progress(&format!(
            "commits continued, and a restarted peer connected, during {} attempts",
            attempts.into_inner()
        ));
        Ok(())
    }

    /// Connects to the nodes in turn, until `is_done` accepts the number of attempts.
    fn open_connections(&self, replicas: &Replicas, is_done: impl Fn(usize) -> bool) -> Result<()> {
        let nodes: Vec<u64> = replicas.ids().collect();
        let mut held: Vec<TcpStream> = Vec::new();
        let mut next = Instant::now();
        for number in (0..).take_while(|count| !is_done(*count)) {
            thread::sleep(next.saturating_duration_since(Instant::now()));
            next += CONNECT_INTERVAL;

            let address = replicas.replica(nodes[number % nodes.len()]).address;
            let mut stream = match connect_from_flood_source(address) {
                // The node is restarting. A node that has crashed fails the later checks.
                Err(error) if matches!(error.kind(), ConnectionRefused | ConnectionReset) => {
                    continue;
                }
                connected => connected.with_context(|| format!("attempt {number}"))?,
            };
            let _ = stream.write_all((self.latency_test_bytes)(number));
            if held.len() < OPEN_CONNECTION_COUNT {
                held.push(stream);
            } else {
                held[number % OPEN_CONNECTION_COUNT] = stream;
            }
        }
        Ok(())
    }
}

fn connect_from_flood_source(node: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    // Closed connections must not keep their ports, or a long flood would use up all of them.
    socket.set_linger(Some(Duration::ZERO))?;
    socket.bind(&SocketAddr::from((FLOOD_SOURCE, 0)).into())?;
    socket.connect_timeout(&node.into(), TIMEOUT)?;
    Ok(socket.into())
}
