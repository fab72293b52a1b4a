//! A cluster whose nodes all send messages while it is disrupted.
//!
//! One audit covers every run of every node. A message may go unanswered only if its node was terminated under load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::wait_for;

use crate::chat::audit::Audit;
use crate::chat::cluster::{Cluster, RECOVERY};
use crate::chat::load::{Loader, Pace, Work};
use crate::chat::node::Node;
use crate::chat::output::Outcome;
use crate::random::Random;

/// See the [module](self).
pub(crate) struct UnderLoad<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) random: Random,
    audit: Audit,
    /// How hard each life of a node is driven; at random if that is not said.
    pace: Option<Pace>,
    works: BTreeMap<u64, Arc<Work>>,
    loaders: BTreeMap<u64, Loader>,
}

impl<'a> UnderLoad<'a> {
    /// Begins to send messages to every node, without end and each at a pace of its own. All of them run.
    pub(crate) fn start(cluster: &'a mut Cluster, random: Random) -> Result<Self> {
        Self::with(cluster, random, u64::MAX / 2, None)
    }

    /// Begins to send `count` messages to every node.
    pub(crate) fn with(
        cluster: &'a mut Cluster,
        random: Random,
        count: u64,
        pace: Option<Pace>,
    ) -> Result<Self> {
        let ids = cluster.ids();
        let work = |id: &u64| (*id, Work::new(*id, count));
        let mut load = Self {
            cluster,
            random,
            audit: Audit::default(),
            pace,
            works: ids.iter().map(work).collect(),
            loaders: BTreeMap::new(),
        };
        for id in ids {
            load.feed(id)?;
        }
        Ok(load)
    }

    /// How many messages were sent so far.
    pub(crate) fn sent(&self) -> u64 {
        self.works.values().map(|work| work.taken()).sum()
    }

    /// Sends messages to node `id`.
    fn feed(&mut self, id: u64) -> Result<()> {
        let work = Arc::clone(self.works.get(&id).context("work")?);
        let pace = self.pace.unwrap_or_else(|| Pace {
            window: 1 + self.random.below(300) as usize,
            per_second: [50, 200, 1000][self.random.below(3) as usize],
        });
        let loader = Loader::start(self.cluster.node(id)?, work, pace);
        self.loaders.insert(id, loader);
        Ok(())
    }

    /// Kills nodes with SIGKILL, all at once.
    pub(crate) fn kill(&mut self, ids: &[u64]) -> Result<()> {
        for node in self.cluster.kill(ids)? {
            self.ended(&node)?;
        }
        Ok(())
    }

    /// Ends node `id` with SIGTERM.
    pub(crate) fn stop(&mut self, id: u64) -> Result<()> {
        let node = self.cluster.stop(id)?;
        self.ended(&node)
    }

    fn ended(&mut self, node: &Node) -> Result<()> {
        let loader = self.loaders.get_mut(&node.spec.id);
        loader.context("a loader")?.stop();
        self.audit.take(node.life(), true);
        Ok(())
    }

    /// Starts node `id` again.
    pub(crate) fn restart(&mut self, id: u64) -> Result<()> {
        self.cluster.start(id)?;
        self.feed(id)
    }

    /// Waits until every running node has had a message acknowledged that it was sent after this was called.
    pub(crate) fn recovered(&self) -> Result<()> {
        let deadline = Instant::now() + RECOVERY;
        for node in self.cluster.running() {
            let (sent, _) = node.progress();
            let left = deadline
                .saturating_duration_since(Instant::now())
                .max(Duration::from_millis(100));
            let what = "a message to be acknowledged after a restart";
            node.wait(left, what, |printed| {
                let mut later = printed.outcomes.range(sent as u64 + 1..);
                later
                    .any(|(_, outcome)| matches!(outcome, Outcome::Ack(_)))
                    .then_some(())
            })?;
        }
        Ok(())
    }

    /// Waits until all messages were sent.
    pub(crate) fn all_sent(&self, timeout: Duration) -> Result<()> {
        let are_done = || self.loaders.values().all(Loader::is_done).then_some(());
        wait_for(timeout, are_done).with_context(|| {
            let nodes = self.cluster.running();
            let tails: String = nodes.iter().map(|node| node.tail(10)).collect();
            format!("not all messages were sent in {timeout:?}\n{tails}")
        })
    }

    /// Ends the load and then all nodes, of which each must have delivered everything.
    pub(crate) fn end(mut self) -> Result<Audit> {
        self.loaders.clear();
        for node in self.cluster.running() {
            let (sent, _) = node.progress();
            // A message that is never answered is a finding, not a failure of the run.
            let _ = node.output.wait(RECOVERY, |printed| {
                (printed.outcomes.len() >= sent).then_some(())
            });
        }
        self.cluster.converge(RECOVERY)?;
        let ended = end_all(self.cluster, &mut self.audit)?;
        ensure!(
            ended == self.cluster.ids().len(),
            "only {ended} nodes ran at the end"
        );
        Ok(self.audit)
    }
}

/// Starts all nodes once more, and compares what each delivers from its own log with what was delivered before.
pub(crate) fn replay(cluster: &mut Cluster, audit: &mut Audit) -> Result<()> {
    let whole = audit.history().len();
    cluster.start_all()?;
    for node in cluster.running() {
        // A replay that ends early is a finding, too.
        let _ = node.output.wait(RECOVERY, |printed| {
            (printed.deliveries.len() >= whole).then_some(())
        });
    }
    end_all(cluster, audit).map(drop)
}

/// Ends all nodes, which have answered everything and must have delivered the same. Returns how many there were.
fn end_all(cluster: &mut Cluster, audit: &mut Audit) -> Result<usize> {
    let mut delivered = Vec::new();
    for life in cluster.terminate()? {
        delivered.push((life.name.clone(), life.deliveries.len()));
        audit.take(life, false);
    }
    for (name, count) in &delivered {
        audit.demand_whole(name, *count);
    }
    Ok(delivered.len())
}
