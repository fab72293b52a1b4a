//! Connection floods: clients that send slowly, hold connections open, or connect ten thousand times.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::WORKLOAD;
use super::forge::{connect, encode, kind};
use super::impostor::{refusal_metric, sum_metric, wait_for_metric};
use crate::replicas::cluster::Replicas;
use crate::replicas::load::with_load;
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

/// Sends a handshake at one byte per second, and measures how long the nodes keep such connections open.
pub(crate) fn test_slow_handshakes(report: &mut Report, replicas: &Replicas) -> Result<()> {
    let counter = refusal_metric("connection", "slow");
    let before = sum_metric(replicas, &counter)?;
    let (times, nodes) = (100, replicas.ids().count());
    assert!(times / nodes <= MAX_SLOW_CONNECTIONS_PER_NODE);
    let mut open = Vec::new();
    for number in 0..times {
        let node = 1 + (number % nodes) as u64;
        let stream = connect(replicas.replica(node).address)?;
        stream.set_nonblocking(true)?;
        open.push((stream, Instant::now()));
    }
    let hello = encode(0, kind::HELLO, 4_000, &[0xc0; 60]);
    let (mut close_times, mut next, mut written) = (Vec::new(), Instant::now(), 0);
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
                    Err(error) => break error.kind() == std::io::ErrorKind::WouldBlock,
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

/// How many times the latency is measured before exceeding the limit fails the test.
const MAX_MEASUREMENTS: usize = 3;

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
        let quiet = || with_load(replicas, &nodes, &WORKLOAD, || thread::sleep(rest)).1;
        let attempts = report.full_or_quick(10_000, 3_000);
        let (mut failed, mut latency) = (0, u64::MAX);
        // Other load on the machine can spoil one measurement, but a real slowdown appears in all of them.
        for _ in 0..MAX_MEASUREMENTS {
            let before = quiet();
            let (flooded, during) = with_load(replicas, &nodes, &WORKLOAD, || {
                self.open_connections(replicas, attempts)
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
            failed += before.failed_count + during.failed_count + after.failed_count;
            latency = latency.min(during.median_micros().saturating_mul(100) / calm);
            if latency <= self.max_latency_percent {
                break;
            }
        }
        let name = |what| format!("{}_crowd_{what}", self.measurement_prefix);
        let figures = &mut report.metrics;
        figures.add_exactly(&name("failed_proposals"), failed, "count", 0);
        figures.add_at_most(&name("latency"), latency, "%", self.max_latency_percent);
        Ok(())
    }

    fn open_connections(&self, replicas: &Replicas, attempts: usize) -> Result<()> {
        let nodes: Vec<u64> = replicas.ids().collect();
        let mut held: Vec<TcpStream> = Vec::new();
        let mut next = Instant::now();
        for number in 0..attempts {
            let address = replicas.replica(nodes[number % nodes.len()]).address;
            let stream = TcpStream::connect_timeout(&address, Duration::from_secs(30));
            let mut stream = stream.with_context(|| format!("attempt {number}"))?;
            let _ = stream.write_all((self.latency_test_bytes)(number));
            if held.len() < OPEN_CONNECTION_COUNT {
                held.push(stream);
            } else {
                held[number % OPEN_CONNECTION_COUNT] = stream;
            }
            next += CONNECT_INTERVAL;
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        Ok(())
    }
}
