//! Impersonates a member of the cluster under test. Node 3 is stopped, and the harness assumes its identity, which it
//! learns from the handshakes that the other nodes send to node 3.

use std::collections::BTreeMap;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use test_support::{TIMEOUT, wait_for};

use super::forge::{Handshake, connect, kind, read_frame, send};
use crate::replicas::cluster::Replicas;

/// The id of the node that is stopped and impersonated.
pub(crate) const IMPERSONATED_ID: u64 = 3;
/// The number of node starts that the harness reports in its forged handshakes. It is higher than any count that the
/// real node reached.
const FAKE_START_COUNT: u64 = 1_000_000;

/// Impersonates the stopped node when communicating with the other two.
pub(crate) struct Impostor<'r> {
    pub(crate) replicas: &'r Replicas,
    /// The handshake that each other node sent to the impersonated one.
    received_handshakes: BTreeMap<u64, Handshake>,
    /// The number that identifies one run of a node's process in handshakes. A real node chooses it at random when it
    /// starts.
    run_id: u64,
    /// A plausible term, last term and last index for the impersonated node.
    durable_position: [u64; 3],
}

/// Sums the metric `name` over all running nodes.
pub(crate) fn sum_metric(replicas: &Replicas, name: &str) -> Result<u64> {
    let mut sum = 0;
    for id in replicas
        .ids()
        .filter(|id| replicas.replica(*id).pid().is_ok())
    {
        let metrics = replicas
            .client(id)
            .metrics()
            .with_context(|| format!("the metrics of node {id}"))?;
        sum += metrics.get(name).copied().unwrap_or(0);
    }
    Ok(sum)
}

/// The name and labels of the metric that counts one kind of refusal.
pub(crate) fn refusal_metric(what: &str, reason: &str) -> String {
    format!("raft_refused_total{{reason={reason:?},what={what:?}}}")
}

/// Waits until the sum of the metric `name` reaches `minimum` or the timeout expires. Returns the last sum.
pub(crate) fn wait_for_metric(replicas: &Replicas, name: &str, minimum: u64) -> Result<u64> {
    let sum = || sum_metric(replicas, name);
    let enough = wait_for(TIMEOUT, || match sum() {
        Ok(now) => (now >= minimum).then_some(Ok(now)),
        failed => Some(failed),
    });
    enough.unwrap_or_else(sum)
}

impl<'r> Impostor<'r> {
    /// Kills node 3, and listens on its address until both other nodes have sent their handshakes.
    pub(crate) fn replace_node(replicas: &'r Replicas) -> Result<Self> {
        let status = replicas.replica(IMPERSONATED_ID).status()?;
        replicas.replica(IMPERSONATED_ID).kill()?;
        let listener =
            TcpListener::bind(replicas.replica(IMPERSONATED_ID).address).context("its address")?;
        listener.set_nonblocking(true)?;

        let mut received = BTreeMap::new();
        let until = Instant::now() + TIMEOUT;
        while received.len() < 2 {
            match listener.accept() {
                Ok((mut stream, _)) => {
                    stream.set_nonblocking(false)?;
                    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
                    if let Ok((kind::HELLO, body)) = read_frame(&mut stream) {
                        let hello = Handshake::decode(&body)?;
                        received.insert(hello.from, hello);
                    }
                }
                Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(5)),
                Err(_) => bail!("no node dialled node {IMPERSONATED_ID}"),
            }
        }

        Ok(Self {
            replicas,
            received_handshakes: received,
            run_id: 7,
            durable_position: [status.term, status.term, status.commit + (1 << 20)],
        })
    }

    /// The ids of the two running nodes, to which the invalid input is sent.
    pub(crate) fn target_ids(&self) -> Vec<u64> {
        self.received_handshakes.keys().copied().collect()
    }

    /// Builds a valid handshake from the impersonated node to `to`.
    pub(crate) fn build_handshake(&self, to: u64) -> Handshake {
        let theirs = &self.received_handshakes[&to];
        Handshake {
            version_range: theirs.version_range,
            cluster_id: theirs.cluster_id.clone(),
            from: IMPERSONATED_ID,
            to,
            incarnation: theirs.receiver_incarnation.clone(),
            start_count: FAKE_START_COUNT,
            run_id: self.run_id,
            receiver_incarnation: theirs.incarnation.clone(),
            durable_position: self.durable_position,
            members: theirs.members.clone(),
            address: String::new(),
            extension_bytes: theirs.extension_bytes.clone(),
        }
    }

    /// Returns the handshake that node `of` sent.
    pub(crate) fn handshake_from(&self, of: u64) -> &Handshake {
        &self.received_handshakes[&of]
    }

    /// Connects to `to` and completes the handshake as the impersonated node. `hello` is the kind of the first frame.
    pub(crate) fn connect_and_handshake(&self, to: u64, hello: u8) -> Result<TcpStream> {
        self.record_handshake(to, hello).map(|(stream, _)| stream)
    }

    /// Like [`Self::connect_and_handshake`], but also returns the bytes that were sent.
    pub(crate) fn record_handshake(&self, to: u64, hello: u8) -> Result<(TcpStream, Vec<u8>)> {
        let mut stream = connect(self.replicas.replica(to).address)?;
        let mut sent = self.build_handshake(to).to_frame(hello);
        send(&mut stream, &sent);
        match read_frame(&mut stream)? {
            (kind::WELCOME, body) => {
                let confirm = Handshake::decode(&body)?.confirm_frame()?;
                send(&mut stream, &confirm);
                sent.extend(confirm);
                Ok((stream, sent))
            }
            (kind::REFUSE, body) => bail!("node {to} refuses: {}", String::from_utf8_lossy(&body)),
            (other, _) => bail!("node {to} answers with a frame of kind {other}"),
        }
    }
}
