//! Sends messages from all nodes of a cluster while a test kills, stops and restarts nodes.
//!
//! One audit covers all processes of all nodes. A message may go unanswered only if its node was terminated under load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use test_support::{TIMEOUT, wait_for};

use crate::chat::audit::DeliveryAudit;
use crate::chat::cluster::Cluster;
use crate::chat::node::Node;
use crate::chat::output::Outcome;
use crate::random::Random;
use crate::workers::WorkerThreads;

/// Pads each message to the length of a typical chat line.
const PADDING: &str = "the quick brown fox jumps over the lazy dog";

/// The limits on the rate at which messages are sent to one process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendLimits {
    /// The maximum number of messages that have been sent but have no outcome yet.
    pub(crate) max_in_flight: usize,
    /// The maximum number of messages per second; 0 means no limit.
    pub(crate) max_per_second: u32,
}

/// Sends messages to every node of a cluster, and audits the output of each process that exits.
pub(crate) struct LoadedCluster<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) random: Random,
    audit: DeliveryAudit,
    /// The send limits for all processes. If `None`, each process gets random limits.
    send_limits: Option<SendLimits>,
    /// The number of messages to send to each node.
    messages_per_node: u64,
    /// The sequence number of the last message sent to each node. The numbers continue across restarts, so that no text
    /// is sent twice.
    last_message_numbers: BTreeMap<u64, Arc<AtomicU64>>,
    sender_threads: BTreeMap<u64, WorkerThreads>,
}

impl<'a> LoadedCluster<'a> {
    /// Starts sending an unlimited number of messages to every node, each at a random pace. All nodes must be running.
    pub(crate) fn start(cluster: &'a mut Cluster, random: Random) -> Result<Self> {
        Self::start_with_limits(cluster, random, u64::MAX / 2, None)
    }

    /// Starts sending `count` messages to every node.
    pub(crate) fn start_with_limits(
        cluster: &'a mut Cluster,
        random: Random,
        count: u64,
        send_limits: Option<SendLimits>,
    ) -> Result<Self> {
        let ids = cluster.ids();
        let mut load = Self {
            cluster,
            random,
            audit: DeliveryAudit::default(),
            send_limits,
            messages_per_node: count,
            last_message_numbers: BTreeMap::new(),
            sender_threads: BTreeMap::new(),
        };
        for id in ids {
            load.start_sending(id)?;
        }
        Ok(load)
    }

    /// How many messages were sent so far.
    pub(crate) fn sent_count(&self) -> u64 {
        let sent =
            |number: &Arc<AtomicU64>| number.load(Ordering::Relaxed).min(self.messages_per_node);
        self.last_message_numbers.values().map(sent).sum()
    }

    /// Starts a thread that sends messages to the current process of node `id`.
    fn start_sending(&mut self, id: u64) -> Result<()> {
        let node = self.cluster.node(id)?;
        let count = self.messages_per_node;
        let last_number = Arc::clone(self.last_message_numbers.entry(id).or_default());
        let send_limits = self.send_limits.unwrap_or_else(|| SendLimits {
            max_in_flight: 1 + self.random.below(300) as usize,
            max_per_second: [50, 200, 1000][self.random.below(3) as usize],
        });

        let started = Instant::now();
        let mut sent = 0_usize;
        self.sender_threads
            .entry(id)
            .or_default()
            .spawn_loop(move || {
                let due = match send_limits.max_per_second {
                    0 => usize::MAX,
                    rate => (started.elapsed().as_secs_f64() * f64::from(rate)) as usize,
                };
                let window_end = node.output.wait(Duration::from_millis(50), |printed| {
                    Some(printed.outcomes.len() + send_limits.max_in_flight)
                        .filter(|end| *end > sent)
                });
                if node.output.lock().is_closed() {
                    return false;
                }

                let batch = due.min(window_end.unwrap_or(0)).saturating_sub(sent);
                for _ in 0..batch {
                    let number = last_number.fetch_add(1, Ordering::Relaxed) + 1;
                    if number > count {
                        return false;
                    }
                    node.send(&format!("{id}.{number} {PADDING}"));
                    sent += 1;
                }
                if batch == 0 {
                    thread::sleep(Duration::from_millis(2));
                }
                true
            });
        Ok(())
    }

    /// Kills nodes with SIGKILL, all at once.
    pub(crate) fn kill(&mut self, ids: &[u64]) -> Result<()> {
        for node in self.cluster.kill(ids)? {
            self.audit_exited_node(&node);
        }
        Ok(())
    }

    /// Stops node `id` with SIGTERM.
    pub(crate) fn stop(&mut self, id: u64) -> Result<()> {
        let node = self.cluster.stop(id)?;
        self.audit_exited_node(&node);
        Ok(())
    }

    fn audit_exited_node(&mut self, node: &Node) {
        self.sender_threads.remove(&node.args.id);
        self.audit.add_transcript(node.take_transcript(), true);
    }

    /// Restarts node `id`, and resumes sending to it.
    pub(crate) fn restart(&mut self, id: u64) -> Result<()> {
        self.cluster.start(id)?;
        self.start_sending(id)
    }

    /// Waits until every running node has acknowledged a message that was sent after this call began.
    pub(crate) fn wait_recovered(&self) -> Result<()> {
        for node in self.cluster.running_nodes() {
            let sent = node.sent_count();
            let what = "a message to be acknowledged after a restart";
            node.wait(TIMEOUT, what, |printed| {
                let mut later = printed.outcomes.range(sent as u64 + 1..);
                later
                    .any(|(_, outcome)| matches!(outcome, Outcome::Ack(_)))
                    .then_some(())
            })?;
        }
        Ok(())
    }

    /// Waits until all processes together, including those that have exited, have acknowledged `count` messages.
    pub(crate) fn wait_for_acks(&self, count: usize) -> Result<()> {
        let earlier = self.audit.ack_count();
        let nodes = self.cluster.running_nodes();
        let reached = wait_for(TIMEOUT, || {
            let counts = nodes
                .iter()
                .map(|node| node.output.lock().ack_indexes().count());
            (earlier + counts.sum::<usize>() >= count).then_some(())
        });
        reached.with_context(|| format!("fewer than {count} messages were acknowledged"))
    }

    /// Waits until all messages were sent.
    pub(crate) fn wait_all_sent(&self, timeout: Duration) -> Result<()> {
        let are_done = || {
            self.sender_threads
                .values()
                .all(WorkerThreads::all_finished)
                .then_some(())
        };
        wait_for(timeout, are_done).with_context(|| {
            let nodes = self.cluster.running_nodes();
            let tails: String = nodes.iter().map(|node| node.log_tail(10)).collect();
            format!("not all messages were sent in {timeout:?}\n{tails}")
        })
    }

    /// Stops sending, waits until the nodes have caught up, and shuts them down. Each node must have delivered the
    /// complete history.
    pub(crate) fn finish(mut self) -> Result<DeliveryAudit> {
        self.sender_threads.clear();
        for node in self.cluster.running_nodes() {
            let sent = node.sent_count();
            // A timeout is not an error here: the audit reports unanswered messages.
            let _ = node.output.wait(TIMEOUT, |printed| {
                (printed.outcomes.len() >= sent).then_some(())
            });
        }
        self.cluster.wait_converged(TIMEOUT)?;
        let ended = shut_down_all(self.cluster, &mut self.audit)?;
        ensure!(
            ended == self.cluster.ids().len(),
            "only {ended} nodes ran at the end"
        );
        Ok(self.audit)
    }
}

/// Starts all nodes once more, and compares what each delivers from its own log with what was delivered before.
pub(crate) fn check_replay(cluster: &mut Cluster, audit: &mut DeliveryAudit) -> Result<()> {
    let total = audit.delivered_count();
    cluster.start_all()?;
    for node in cluster.running_nodes() {
        // A timeout is not an error here: the audit reports an incomplete replay.
        let _ = node.output.wait(TIMEOUT, |printed| {
            (printed.deliveries.len() >= total).then_some(())
        });
    }
    shut_down_all(cluster, audit).map(drop)
}

/// Shuts down all nodes, adds their output to the audit, and returns the number of nodes. Each node must have answered
/// every message and delivered the complete history.
fn shut_down_all(cluster: &mut Cluster, audit: &mut DeliveryAudit) -> Result<usize> {
    let mut delivered = Vec::new();
    for transcript in cluster.stop_all()? {
        delivered.push((transcript.sender_name.clone(), transcript.deliveries.len()));
        audit.add_transcript(transcript, false);
    }
    for (name, count) in &delivered {
        audit.check_all_delivered(name, *count);
    }
    Ok(delivered.len())
}
