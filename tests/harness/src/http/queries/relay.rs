//! An HTTP proxy that counts merged queries, because a node's metrics do not distinguish them from single ones.
//!
//! Invariant: a request or an answer is counted before its last byte is forwarded.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::{Result, ensure};
use processes::lock;
use raft_actor::Consistency;
use test_support::free_ports;
use test_support::http::connect;

/// What a relay has forwarded since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    /// All requests, including the merged ones.
    pub(super) requests: usize,
    pub(super) merged_requests: usize,
    /// The successful answers in the responses to merged requests.
    pub(super) merged_answers: usize,
}

pub(super) struct Relay {
    /// The address that clients use instead of the node's.
    pub(super) address: SocketAddr,
    state: Arc<State>,
}

struct State {
    node_port: u16,
    consistency: Consistency,
    counts: Mutex<Counts>,
    is_dropped: AtomicBool,
}

impl Relay {
    /// Starts a relay to a node. With [`Consistency::Stale`], it adds `stale=true` to merged requests, and only to those.
    pub(super) fn start(node_port: u16, consistency: Consistency) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let listener = TcpListener::bind(address)?;
        let state = Arc::new(State {
            node_port,
            consistency,
            counts: Mutex::default(),
            is_dropped: AtomicBool::new(false),
        });

        let accepting = Arc::clone(&state);
        thread::spawn(move || {
            while !accepting.is_dropped.load(Ordering::Relaxed) {
                if let Ok((client, _)) = listener.accept() {
                    let state = Arc::clone(&accepting);
                    thread::spawn(move || state.forward_connection(&client));
                }
            }
        });
        Ok(Self { address, state })
    }

    pub(super) fn counts(&self) -> Counts {
        *lock(&self.state.counts)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::Relaxed);
        // Wake the thread that accepts connections, so that it exits.
        let _ = connect(self.address.port());
    }
}

impl State {
    /// Forwards in both directions until either side closes its connection.
    fn forward_connection(&self, client: &TcpStream) -> Result<()> {
        ensure!(
            !self.is_dropped.load(Ordering::Relaxed),
            "the relay has stopped"
        );
        let node = connect(self.node_port)?;
        node.set_nodelay(true)?;
        client.set_nodelay(true)?;

        thread::scope(|scope| {
            scope.spawn(|| {
                let _ = self.forward_responses(&node, client);
                let _ = client.shutdown(Shutdown::Both);
            });

            let mut requests = BufReader::new(client);
            while self.forward_request(&mut requests, &node).is_ok() {}
            let _ = node.shutdown(Shutdown::Both);
        });
        Ok(())
    }

    fn forward_request(
        &self,
        client: &mut BufReader<&TcpStream>,
        mut node: &TcpStream,
    ) -> Result<()> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(
                client.read_line(&mut head)? > 0,
                "the connection was closed"
            );
        }

        let headers = head.to_lowercase();
        let length = headers
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap_or("0").parse()?];
        client.read_exact(&mut body)?;

        lock(&self.counts).requests += 1;
        if headers.contains("content-type: application/x-ndjson") {
            lock(&self.counts).merged_requests += 1;
            if matches!(self.consistency, Consistency::Stale) {
                head = head.replacen("/v1/queries", "/v1/queries?stale=true", 1);
            }
        }

        Ok(node.write_all(&[head.as_bytes(), &body].concat())?)
    }

    fn forward_responses(&self, mut node: &TcpStream, mut client: &TcpStream) -> Result<()> {
        let mut buffer = [0; 8192];
        let mut line = String::new();

        loop {
            let length = node.read(&mut buffer)?;
            if length == 0 {
                return Ok(());
            }

            for part in String::from_utf8_lossy(&buffer[..length]).split_inclusive('\n') {
                line.push_str(part);
                if line.ends_with('\n') {
                    if line.contains("\"query\":") && line.contains("\"result\":") {
                        lock(&self.counts).merged_answers += 1;
                    }
                    line.clear();
                }
            }
            client.write_all(&buffer[..length])?;
        }
    }
}
