//! Clients that stop reading, stop sending or only connect must not harm a node.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use processes::{Cluster, Node, Signal};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use socket2::{Domain, Socket, Type};
use test_support::http::{ACCEPT_EVENTS, call, connect, get, head, receive_head, subscribe};

use super::cluster::{Program, reported_number};
use super::{TIMEOUT, add_duration, eventually, with_stable_leader};
use crate::replicas::memory::{read_usage, reset_peak_memory};
use crate::report::Report;

pub(super) fn run(report: &mut Report) -> Result<()> {
    // The nodes inherit this limit.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;

    // A reader whose page fits into its buffers has an idle connection.
    let flags = ["--http-keep-alive=10s"];
    let cluster = Program::Chat.cluster(&report.dir().join("chat"), 3, &flags)?;
    let mut cluster = with_stable_leader(cluster, report).start_ready()?;
    // Even after the last reader's position, more follows than the buffers of its connection hold.
    let readers = report.full_or_quick(1000, 200);
    let large_bytes = report.full_or_quick(1_000_000, 64 << 10);
    let text = |number| {
        "x".repeat(if number % 50 == 49 {
            large_bytes
        } else {
            2 << 10
        })
    };
    let indexes =
        Program::Chat.commit(&cluster, &(0..readers + 500).map(text).collect::<Vec<_>>())?;
    stall_readers_and_requests(report, &cluster, &indexes[..readers])
        .context("stalled connections")?;
    shut_down_with_streams(report, &mut cluster).context("a shutdown with open streams")?;
    drop(cluster);
    exceed_open_files(report).context("more connections than open files")?;
    if files.maximum.is_some_and(|maximum| maximum < 8192) {
        report.record_skip("idle connections and large answers need a limit of 8,192 open files");
        return Ok(());
    }
    fill_with_idle_connections(report).context("idle connections")?;
    send_batches_without_majority(report).context("batches without a majority")?;
    for (name, line, body) in [
        ("queries", "POST /v1/queries", "\"1\""),
        ("own_route", "GET /kv/1", ""),
    ] {
        query_large_value(report, name, line, body).context(line)?;
    }
    Ok(())
}

/// Requests the log, and reads nothing.
fn stalled_reader(port: u16, after: u64, headers: &[&str]) -> Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    // With the large segments of loopback, the kernel would buffer megabytes in place of the node.
    socket.set_tcp_mss(536)?;
    socket.set_recv_buffer_size(4096)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect_timeout(
        &SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into(),
        TIMEOUT,
    )?;
    let mut stream = TcpStream::from(socket);
    stream.write_all(head(&format!("GET /v1/log?after={after}"), headers, 0).as_bytes())?;
    Ok(stream)
}

/// Whether the response on a connection has the status 200. This does not take it out of the buffer.
fn is_served(stream: &TcpStream) -> bool {
    let mut start = [0; 12];
    stream.peek(&mut start).is_ok() && start == *b"HTTP/1.1 200"
}

fn open_files(node: &Node) -> Result<usize> {
    Ok(fs::read_dir(format!("/proc/{}/fd", node.process().pid()))?.count())
}

/// Waits until the node has closed all connections that it accepted since it had `before` open files. A reader's
/// timeout begins only when its buffers are full, so this waits for as long as the number falls.
fn wait_until_closed(node: &Node, before: usize) -> Result<()> {
    let mut lowest = open_files(node)?;
    // The store opens a few files of its own.
    while lowest > before + 8 {
        lowest = eventually("the node to close the connections", || {
            let now = open_files(node)?;
            ensure!(now < lowest, "it has {now} open files, and had {before}");
            Ok(now)
        })?;
    }
    Ok(())
}

fn stall_readers_and_requests(
    report: &mut Report,
    cluster: &Cluster,
    positions: &[u64],
) -> Result<()> {
    let node = &cluster.nodes[cluster.leader()?];
    let pid = node.process().pid();
    let term = reported_number(node, "term")?;
    let files = open_files(node)?;
    reset_peak_memory(pid)?;
    let before = read_usage(pid)?;
    let started = Instant::now();

    let half_sent = |bytes: &[u8]| {
        let mut stream = connect(node.http_port)?;
        // The node can refuse a body before it has arrived.
        let _ = stream.write_all(bytes);
        anyhow::Ok(stream)
    };
    let body = head("POST /v1/commands", &[], 2 << 20) + &" ".repeat(1 << 20);
    let bodies = (0..positions.len() / 2)
        .map(|_| half_sent(body.as_bytes()))
        .collect::<Result<Vec<_>>>()?;
    let header = format!("GET /livez HTTP/1.1\r\nPadding: {}", "x".repeat(30_000));
    let mut headers = (0..positions.len() / 2)
        .map(|_| half_sent(header.as_bytes()))
        .collect::<Result<Vec<_>>>()?;
    let kinds = [
        &[ACCEPT_EVENTS][..],
        &[ACCEPT_EVENTS],
        &[ACCEPT_EVENTS],
        &[],
    ];
    let reader = |(after, headers): (&u64, _)| stalled_reader(node.http_port, *after, headers);
    let readers = positions
        .iter()
        .zip(kinds.into_iter().cycle())
        .map(reader)
        .collect::<Result<Vec<_>>>()?;

    let proposed = Instant::now();
    call(
        node.http_port,
        "POST /v1/commands",
        &Program::Chat.command("ann", "hello").to_string(),
    )?;
    let commit_time = proposed.elapsed();
    let served = readers.iter().filter(|reader| is_served(reader)).count();
    let connections = open_files(node)? - files;
    for stream in &mut headers {
        stream
            .read_to_end(&mut Vec::new())
            .context("half-sent headers were not timed out")?;
    }
    // Only the long form waits for the 30 s that a body may take.
    let _bodies = (!report.is_quick).then_some(bodies);
    wait_until_closed(node, files)?;

    let growth_mib = read_usage(pid)?.peak.saturating_sub(before.resident_kib) / 1024;
    let figures = &mut report.metrics;
    // A page can be refused as busy, but a stream is never refused.
    figures.add_at_least(
        "stalled_readers_served",
        served,
        "count",
        positions.len() * 3 / 4,
    );
    figures.add_without_limit("stalled_connections", connections, "count");
    figures.add_at_most("stalled_memory_growth", growth_mib, "MiB", 256);
    figures.add_exactly(
        "stalled_elections",
        reported_number(node, "term")? - term,
        "elections",
        0,
    );
    figures.add_without_limit("stalled_commit", commit_time.as_millis(), "ms");
    figures.add_without_limit("stalled_until_closed", started.elapsed().as_millis(), "ms");
    Ok(())
}

fn shut_down_with_streams(report: &mut Report, cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    let port = cluster.nodes[leader].http_port;
    let stalled = (0..10)
        .map(|_| stalled_reader(port, 1, &[ACCEPT_EVENTS]))
        .collect::<Result<Vec<_>>>()?;
    ensure!(stalled.iter().all(is_served), "a stream was refused");
    let mut streams = (0..90)
        .map(|_| subscribe(port, "now"))
        .collect::<Result<Vec<_>>>()?;
    streams
        .iter_mut()
        .try_for_each(|stream| stream.next_event().map(drop))?;

    let started = Instant::now();
    cluster.nodes[leader].stop()?;
    add_duration(report, "shutdown_with_streams", started.elapsed(), 3000);
    for stream in &mut streams {
        let event = stream.next_after_progress()?;
        ensure!(
            event.name == "end" && event.data["code"] == "shutting_down",
            "a stream ended with {event:?}"
        );
    }
    let history = call(
        cluster.nodes[cluster.leader()?].http_port,
        "GET /v1/cluster",
        "",
    )?["history"]
        .to_string();
    ensure!(
        history.contains("transfer"),
        "the leadership was not transferred: {history}"
    );
    Ok(())
}

fn exceed_open_files(report: &mut Report) -> Result<()> {
    let cluster = Program::Kv
        .cluster(&report.dir().join("kv"), 1, &[])?
        .configure(|_, node| {
            node.wrap(["prlimit", "--nofile=1024"]);
        })
        .start_ready()?;
    let node = &cluster.nodes[0];
    Program::Kv.commit(&cluster, &["before".to_owned()])?;
    let files = open_files(node)?;
    let idle = (0..2000)
        .map(|_| connect(node.http_port))
        .collect::<Result<Vec<_>>>()?;

    // The node accepts connections in order, so this answer comes after it has accepted the idle ones.
    get(node.http_port, "/livez")?;
    report
        .metrics
        .add_at_most("idle_open_files", open_files(node)?, "count", 500);
    let snapshot = call(node.http_port, "POST /v1/node/snapshot", "")?;
    ensure!(
        snapshot["is_new"] == true,
        "no snapshot was taken: {snapshot}"
    );
    get(node.http_port, "/livez")?;
    // The short form has already waited for this timeout once.
    let _idle = (!report.is_quick).then_some(idle);
    wait_until_closed(node, files)?;
    Program::Kv
        .commit(&cluster, &["after".to_owned()])
        .map(drop)
}

/// Fills the node's limit with connections that wait for their second request, as those of a pool do.
fn fill_with_idle_connections(report: &mut Report) -> Result<()> {
    const LIMIT: usize = 4096;
    let cluster = Program::Kv
        .cluster(&report.dir().join("idle"), 1, &[])?
        .start_ready()?;
    let node = &cluster.nodes[0];
    // Sends all requests first, because waiting for each answer takes long on a busy machine.
    let request = |count, line: &str, body: &str| {
        let text = head(line, &[], body.len()) + body;
        let send = |_| {
            let mut stream = connect(node.http_port)?;
            stream.write_all(text.as_bytes())?;
            Ok(stream)
        };
        let streams = (0..count).map(send).collect::<Result<Vec<_>>>()?;
        let responses = streams.into_iter().map(|stream| receive_head(stream, line));
        responses.collect::<Result<Vec<_>>>()
    };
    let mut pool = Vec::new();
    while pool.len() < LIMIT {
        pool.extend(request(128, "GET /livez", "")?);
    }
    // Only a connection that has been idle for 100 ms can be replaced.
    thread::sleep(Duration::from_millis(200));
    report
        .metrics
        .add_at_least("idle_pool_open_files", open_files(node)?, "count", LIMIT);

    // The new clients keep their connections too, and there are more of them than the node has in reserve.
    let command = Program::Kv.command("new", "client").to_string();
    pool.extend(request(100, "POST /v1/commands", &command)?);
    pool.extend(request(100, "GET /readyz", "")?);
    let refused = pool
        .iter()
        .filter(|response| response.status != 200)
        .count();
    report
        .metrics
        .add_exactly("idle_pool_refused", refused, "count", 0);
    Ok(())
}

/// Sends a batch of small commands on each of many connections, while the followers are stopped.
fn send_batches_without_majority(report: &mut Report) -> Result<()> {
    let cluster = Program::Kv
        .cluster(&report.dir().join("batches"), 3, &[])?
        .start_ready()?;
    let leader = &cluster.nodes[cluster.leader()?];
    let pid = leader.process().pid();
    for follower in cluster
        .nodes
        .iter()
        .filter(|node| node.http_port != leader.http_port)
    {
        follower.process().signal(Signal::STOP);
    }
    reset_peak_memory(pid)?;
    let before = read_usage(pid)?;

    let line = "POST /v1/batches";
    let command = json!({"command": Program::Kv.command("k", "v")});
    let body = json!({"commands": vec![command; 1000]}).to_string();
    let request = head(line, &[], body.len()) + &body;
    let mut streams = Vec::new();
    for _ in 0..1000 {
        let mut stream = connect(leader.http_port)?;
        // The node can refuse a body before it has arrived.
        let _ = stream.write_all(request.as_bytes());
        streams.push(stream);
    }
    for stream in streams {
        receive_head(stream, line)?;
    }

    let growth_mib = read_usage(pid)?.peak.saturating_sub(before.resident_kib) / 1024;
    report
        .metrics
        .add_at_most("waiting_batches_memory_growth", growth_mib, "MiB", 100);
    Ok(())
}

/// Requests a value of 1 MB on many connections, and only then begins to read the answers.
fn query_large_value(report: &mut Report, name: &str, line: &str, body: &str) -> Result<()> {
    const VALUE_BYTES: usize = 1_000_000;
    let cluster = Program::Kv
        .cluster(&report.dir().join(name), 1, &[])?
        .start_ready()?;
    Program::Kv.commit(&cluster, &["x".repeat(VALUE_BYTES)])?;
    let node = &cluster.nodes[0];
    let pid = node.process().pid();
    reset_peak_memory(pid)?;
    let before = read_usage(pid)?;
    let started = Instant::now();

    let streams = (0..report.full_or_quick(1200, 400))
        .map(|_| connect(node.http_port))
        .collect::<Result<Vec<_>>>()?;
    let request = head(line, &["Connection: close"], body.len()) + body;
    for mut stream in &streams {
        // Without optimisation, the node needs a tenth of a second for each answer in JSON.
        stream.set_read_timeout(Some(10 * TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
    }
    // Clients on a real network are slower than the node.
    thread::sleep(Duration::from_secs(1));
    let is_answered = |stream| {
        let response = receive_head(stream, line)?;
        let status = response.status;
        let bytes = usize::try_from(response.discard()?)?;
        let is_complete = status == 200 && bytes >= VALUE_BYTES;
        ensure!(
            is_complete || matches!(status, 503 | 504),
            "status {status} with {bytes} bytes"
        );
        Ok(usize::from(is_complete))
    };
    let answered = thread::scope(|scope| {
        let readers: Vec<_> = streams
            .into_iter()
            .map(|stream| scope.spawn(move || is_answered(stream)))
            .collect();
        readers
            .into_iter()
            .map(|reader| reader.join().ok().context("a reader panicked")?)
            .sum::<Result<usize>>()
    })?;

    let growth_mib = read_usage(pid)?.peak.saturating_sub(before.resident_kib) / 1024;
    let figures = &mut report.metrics;
    figures.add_at_most(
        &format!("large_{name}_memory_growth"),
        growth_mib,
        "MiB",
        192,
    );
    // On a slow machine, the node rejects most queries as busy.
    figures.add_at_least(&format!("large_{name}_answered"), answered, "count", 16);
    figures.add_without_limit(
        &format!("large_{name}_duration"),
        started.elapsed().as_millis(),
        "ms",
    );
    Ok(())
}
