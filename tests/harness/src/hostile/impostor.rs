//! Impersonates a member of the cluster under test. Node 3 is stopped, and the harness assumes its identity, which it
//! learns from the handshakes that the other nodes send to node 3.

use std::collections::BTreeMap;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use processes::wait_for;

use super::forge::{Handshake, connect, kind, read_frame, send};
use crate::replicas::cluster::Replicas;

/// The id of the node that is stopped and impersonated.
pub(crate) const IMPERSONATED: u64 = 3;
/// A start counter above any that the real node had.
const START_COUNTER: u64 = 1_000_000;
/// How long to wait for a metric to reach the expected value.
const METRIC_TIMEOUT: Duration = Duration::from_secs(5);

/// Impersonates the stopped node when communicating with the other two.
pub(crate) struct Impostor<'r> {
    pub(crate) replicas: &'r Replicas,
    /// The handshake that each other node sent to the impersonated one.
    received: BTreeMap<u64, Handshake>,
    /// The number that identifies this process. A real node chooses it at random when it starts.
    run: u64,
    /// A plausible term, last term and last index for the impersonated node.
    durable: [u64; 3],
}

/// Sums the metric `name` over all running nodes.
pub(crate) fn sum_metric(replicas: &Replicas, name: &str) -> Result<u64> {
    let mut sum = 0;
    for id in replicas.ids().filter(|id| replicas.slot(*id).pid().is_ok()) {
        let metrics = replicas.link(id).metrics();
        let metrics = metrics.with_context(|| format!("the metrics of node {id}"))?;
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
    let enough = wait_for(METRIC_TIMEOUT, || match sum() {
        Ok(now) => (now >= minimum).then_some(Ok(now)),
        failed => Some(failed),
    });
    enough.unwrap_or_else(sum)
}

impl<'r> Impostor<'r> {
    /// Kills node 3, and listens on its address until both other nodes have sent their handshakes.
    pub(crate) fn replace_node(replicas: &'r Replicas) -> Result<Self> {
        let status = replicas.slot(IMPERSONATED).status()?;
        replicas.slot(IMPERSONATED).kill()?;
        let listener =
            TcpListener::bind(replicas.slot(IMPERSONATED).address).context("its address")?;
        listener.set_nonblocking(true)?;
        let mut received = BTreeMap::new();
        let until = Instant::now() + Duration::from_secs(10);
        while received.len() < 2 {
            match listener.accept() {
                Ok((mut stream, _)) => {
                    stream.set_nonblocking(false)?;
                    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
                    if let Ok((kind::HELLO, body)) = read_frame(&mut stream) {
                        let hello = Handshake::read(&body)?;
                        received.insert(hello.from, hello);
                    }
                }
                Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(5)),
                Err(_) => bail!("no node dialled node {IMPERSONATED}"),
            }
        }
        Ok(Self {
            replicas,
            received,
            run: 7,
            durable: [status.term, status.term, status.commit + (1 << 20)],
        })
    }

    /// The nodes that are attacked.
    pub(crate) fn nodes(&self) -> Vec<u64> {
        self.received.keys().copied().collect()
    }

    /// Builds a valid handshake from the impersonated node to `to`.
    pub(crate) fn build_handshake(&self, to: u64) -> Handshake {
        let theirs = &self.received[&to];
        Handshake {
            versions: theirs.versions,
            cluster: theirs.cluster.clone(),
            from: IMPERSONATED,
            to,
            incarnation: theirs.known.clone(),
            starts: START_COUNTER,
            run: self.run,
            known: theirs.incarnation.clone(),
            durable: self.durable,
            members: theirs.members.clone(),
            address: String::new(),
            extra: Vec::new(),
        }
    }

    /// Returns the handshake that node `of` sent.
    pub(crate) fn handshake_from(&self, of: u64) -> &Handshake {
        &self.received[&of]
    }

    /// Connects to `to` and completes the handshake as the impersonated node. `hello` is the kind of the first frame.
    pub(crate) fn handshake(&self, to: u64, hello: u8) -> Result<TcpStream> {
        self.record_handshake(to, hello).map(|(stream, _)| stream)
    }

    /// Like [`Self::handshake`], but also returns the bytes that were sent.
    pub(crate) fn record_handshake(&self, to: u64, hello: u8) -> Result<(TcpStream, Vec<u8>)> {
        let mut stream = connect(self.replicas.slot(to).address)?;
        let mut sent = self.build_handshake(to).frame(hello);
        send(&mut stream, &sent);
        match read_frame(&mut stream)? {
            (kind::WELCOME, body) => {
                let confirm = Handshake::read(&body)?.confirm()?;
                send(&mut stream, &confirm);
                sent.extend(confirm);
                Ok((stream, sent))
            }
            (kind::REFUSE, body) => bail!("node {to} refuses: {}", String::from_utf8_lossy(&body)),
            (other, _) => bail!("node {to} answers with a frame of kind {other}"),
        }
    }
}
