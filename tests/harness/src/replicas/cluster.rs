//! A cluster of replica processes: either three that start together, or members that join and leave.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::{Hosts, Proxy};
use test_support::wait_for;

use super::client::{Link, RequestError};
use super::protocol::{Membership, Reply, Request, Status};
use super::slot::Slot;
use crate::report::create_empty_folder;

/// The default timeout when waiting for an expected condition.
pub const WAIT_TIMEOUT: Duration = test_support::TIMEOUT;
/// The timeout of one request that the node may have to forward to the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// An address on which nothing listens.
const UNUSED_ADDRESS: &str = "127.0.0.1:1";

/// The kind of network over which the replicas of a three-node cluster reach each other.
#[derive(Clone, Copy, Debug)]
pub enum Network<'a> {
    /// The replicas connect directly over loopback.
    Loopback,
    /// The replicas connect over loopback, through proxies that can block the traffic.
    Proxies,
    /// Each replica runs in its own network namespace.
    Hosts(&'a Hosts),
}

/// A cluster of replica processes, which are all killed on drop.
#[derive(Debug)]
pub struct Replicas {
    /// The cluster's folder. It contains the data folder `nodeN` and the log file `nodeN.log` of each replica N.
    pub folder: PathBuf,
    common_args: Vec<String>,
    replica_slots: RwLock<Vec<Arc<Slot>>>,
    /// The number of initial nodes in `--peers`, or 0 if the cluster grows by joins.
    initial_node_count: usize,
    /// The proxy for each ordered pair of nodes, as `(from, to, proxy)`. Empty unless the network has proxies.
    proxies: Vec<(u64, u64, Proxy)>,
}

impl Replicas {
    /// Creates a cluster without replicas, and empties `folder` for it. Each replica will be started with `args`.
    pub fn new(folder: &Path, args: &[&str]) -> Result<Self> {
        create_empty_folder(folder)?;
        Ok(Self {
            folder: folder.to_path_buf(),
            common_args: args.iter().map(|&arg| arg.to_owned()).collect(),
            replica_slots: RwLock::default(),
            initial_node_count: 0,
            proxies: Vec::new(),
        })
    }

    /// Creates a cluster of nodes 1, 2 and 3, which know each other's addresses, without starting them.
    pub fn with_three_nodes(folder: &Path, args: &[&str], network: Network<'_>) -> Result<Self> {
        let mut replicas = Self::new(folder, args)?;
        replicas.initial_node_count = 3;

        let hosts = match network {
            Network::Hosts(hosts) => Some(hosts),
            _ => None,
        };
        let mut slots = (1..=3)
            .map(|id| Slot::new(folder, id, hosts))
            .collect::<Result<Vec<_>>>()?;

        let addresses: Vec<_> = slots.iter().map(|slot| slot.address).collect();
        for (id, slot) in (1..).zip(&mut slots) {
            let mut peers = Vec::new();
            for (to, address) in (1..).zip(&addresses) {
                peers.push(match network {
                    Network::Proxies if to == id => {
                        // A node advertises its own entry in `--peers`. If that were its real address, the others would
                        // connect to it directly and bypass a blocked proxy.
                        format!("{to}={UNUSED_ADDRESS}")
                    }
                    Network::Proxies => {
                        let proxy = Proxy::new(*address)?;
                        let peer = format!("{to}={}", proxy.address);
                        replicas.proxies.push((id, to, proxy));
                        peer
                    }
                    _ => format!("{to}={address}"),
                });
            }

            let listen = slot.address.to_string();
            let peers = peers.join(",");
            let line = [
                "--id",
                &id.to_string(),
                "--peers",
                &peers,
                "--listen",
                &listen,
            ];
            slot.cluster_args = line.map(str::to_owned).into();
        }

        replicas.replica_slots = RwLock::new(slots.into_iter().map(Arc::new).collect());
        Ok(replicas)
    }

    /// The numbers of all replicas, from 1. In a cluster created by [`Self::with_three_nodes`], they are the node ids.
    #[must_use]
    pub fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.all_replicas().len() as u64
    }

    fn all_replicas(&self) -> Vec<Arc<Slot>> {
        let slots = self
            .replica_slots
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        slots.clone()
    }

    /// Returns the replica with number `id`, counted from 1.
    #[must_use]
    pub fn replica(&self, id: u64) -> Arc<Slot> {
        Arc::clone(&self.all_replicas()[id as usize - 1])
    }

    /// The client that sends control requests to node `id`.
    #[must_use]
    pub fn client(&self, id: u64) -> Arc<Link> {
        Arc::clone(&self.replica(id).link)
    }

    /// The clients that send control requests, one for each node.
    #[must_use]
    pub fn clients(&self) -> Vec<Arc<Link>> {
        self.ids().map(|id| self.client(id)).collect()
    }

    /// Starts all nodes, waits for a leader, and returns its id.
    pub fn start_all(&self) -> Result<u64> {
        for slot in self.all_replicas() {
            self.start(&slot, &[])?;
        }
        Ok(self.wait_leader()?.number)
    }

    /// Starts node `id`.
    pub fn start_node(&self, id: u64) -> Result<()> {
        self.start(&self.replica(id), &[])
    }

    /// Starts the replica in `slot` with its own cluster arguments (`--peers`, `--lead` or `--join`), followed by
    /// `more`.
    pub fn start(&self, slot: &Slot, more: &[&str]) -> Result<()> {
        let line: Vec<_> = slot.cluster_args.iter().map(String::as_str).collect();
        self.start_with_args(slot, &[&line, more].concat())
    }

    /// Starts the replica in `slot` with `cluster_args` instead of its own cluster arguments.
    pub fn start_with_args(&self, slot: &Slot, cluster_args: &[&str]) -> Result<()> {
        let address = slot.address.to_string();
        let at: &[&str] = if cluster_args.contains(&"--peers") {
            &[]
        } else {
            &["--at", &address]
        };
        let args: Vec<_> = self.common_args.iter().map(String::as_str).collect();
        slot.start(&[cluster_args, at, &args].concat())
    }

    /// Starts the replica in `slot` with its usual arguments, waits until it is running, and returns its id.
    pub fn start_and_wait(&self, slot: &Slot) -> Result<u64> {
        self.start(slot, &[])?;
        self.wait_running(slot)
    }

    /// Partitions node `id` from the others. Has no effect unless the network has proxies.
    pub fn isolate_node(&self, id: u64) {
        let involves_node = |(from, to, _): &&(u64, u64, Proxy)| *from == id || *to == id;
        let proxies = self.proxies.iter().filter(involves_node);
        proxies.for_each(|(.., proxy)| proxy.block());
    }

    /// Unblocks all proxies, which ends any partition.
    pub fn heal_partition(&self) {
        self.proxies.iter().for_each(|(.., proxy)| proxy.restore());
    }

    /// Adds a replica that will be started with `cluster_args`, such as `--lead`. Does not start its process.
    pub fn add(&self, cluster_args: &[&str]) -> Result<Arc<Slot>> {
        let mut slots = self
            .replica_slots
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let mut slot = Slot::new(&self.folder, slots.len() as u64 + 1, None)?;
        slot.cluster_args = cluster_args.iter().map(|&arg| arg.to_owned()).collect();
        let slot = Arc::new(slot);
        slots.push(Arc::clone(&slot));
        Ok(slot)
    }

    /// Starts the node that creates the cluster, and waits until it is running.
    pub fn start_first_node(&self) -> Result<Arc<Slot>> {
        let slot = self.add(&["--lead"])?;
        self.start_and_wait(&slot)?;
        Ok(slot)
    }

    /// Starts a new node that joins through the running nodes. Does not wait until it is a member.
    pub fn join(&self, more: &[&str]) -> Result<Arc<Slot>> {
        let slot = self.add(&["--join", &self.running_addresses()])?;
        self.start(&slot, more)?;
        Ok(slot)
    }

    /// The comma-separated addresses of the running nodes.
    #[must_use]
    pub fn running_addresses(&self) -> String {
        let running = self.running();
        let addresses: Vec<_> = running.iter().map(|at| at.address.to_string()).collect();
        addresses.join(",")
    }

    /// The replicas whose process is running, ordered by number.
    #[must_use]
    pub fn running(&self) -> Vec<Arc<Slot>> {
        self.all_replicas()
            .into_iter()
            .filter(|slot| slot.is_running())
            .collect()
    }

    /// The leader, if a majority of the nodes agree on one. The node `except` is not queried.
    #[must_use]
    pub fn leader(&self, except: Option<u64>) -> Option<Arc<Slot>> {
        let mut running = self.running();
        running.retain(|slot| Some(slot.number) != except);
        let statuses: Vec<_> = running.iter().map(|at| at.link.status().ok()).collect();
        let known = statuses.iter().flatten();
        let leader = known
            .clone()
            .filter(|status| status.is_leader)
            .max_by_key(|status| status.term)?;
        let same =
            |status: &&Status| (status.term, status.leader) == (leader.term, Some(leader.id));
        // Require a majority, because a deposed leader may still report itself as the leader. Nodes that are still
        // joining do not answer, and are not counted.
        let all = known.clone().count().max(self.initial_node_count);
        if known.filter(same).count() * 2 <= all {
            return None;
        }
        let is_leader =
            |status: &Option<Status>| status.as_ref().is_some_and(|s| s.id == leader.id);
        Some(Arc::clone(&running[statuses.iter().position(is_leader)?]))
    }

    /// Waits until a majority agrees on a leader, and returns that replica.
    pub fn wait_leader(&self) -> Result<Arc<Slot>> {
        self.wait_until("a leader with a majority", || self.leader(None))
    }

    /// Waits for a leader, and returns another running node.
    pub fn find_follower(&self) -> Result<Arc<Slot>> {
        let leader = self.wait_leader()?;
        self.running()
            .into_iter()
            .find(|at| at.number != leader.number)
            .context("only the leader is running")
    }

    /// Waits until the node in `slot` is in the phase `Running`, and returns its id.
    pub fn wait_running(&self, slot: &Slot) -> Result<u64> {
        let status = self.wait_status(slot, "to take part", |status| status.is_running)?;
        Ok(status.id)
    }

    /// Waits until the status of the node in `slot` satisfies `is_ready`. `what` names the condition in the error.
    pub fn wait_status(
        &self,
        slot: &Slot,
        what: &str,
        is_ready: impl Fn(&Status) -> bool,
    ) -> Result<Status> {
        self.wait_until(&format!("{slot} {what}"), || {
            slot.link.status().ok().filter(&is_ready)
        })
    }

    /// Waits until the node in `slot` is a voter and no membership change is in progress. Returns its id.
    pub fn wait_voter(&self, slot: &Slot) -> Result<u64> {
        let id = self.wait_running(slot)?;
        let votes = |all: &Membership| all.members.iter().any(|m| m.id == id && m.votes);
        self.wait_stable_membership(&format!("node {id} to vote"), votes)?;
        Ok(id)
    }

    /// Requests the list of members from the leader.
    pub fn membership(&self) -> Result<Membership, RequestError> {
        let leader = self.leader(None).ok_or(RequestError::Disconnected)?;
        match leader.link.call(Request::Members, REQUEST_TIMEOUT)? {
            Reply::Members(members) => Ok(members),
            _ => Err(RequestError::Disconnected),
        }
    }

    /// Waits until no membership change is in progress and the members satisfy `is_ready`.
    pub fn wait_stable_membership(
        &self,
        what: &str,
        is_ready: impl Fn(&Membership) -> bool,
    ) -> Result<Membership> {
        let is_ready = |all: &Membership| all.settled && is_ready(all);
        self.wait_until(what, || self.membership().ok().filter(is_ready))
    }

    /// Asks the node in `slot` to leave the cluster, and expects its process to exit successfully.
    pub fn make_node_leave(&self, slot: &Slot) -> Result<()> {
        self.retry_request(slot, &Request::Leave)?;
        slot.expect_exit(0, "")
    }

    /// Asks the node in slot `via` to remove member `id` from the cluster.
    pub fn remove_member(&self, via: &Slot, id: u64) -> Result<()> {
        let request = Request::Change {
            remove: vec![id],
            forced: false,
        };
        self.retry_request(via, &request).map(drop)
    }

    /// Repeats a request to the node in `slot` until it succeeds, for up to [`WAIT_TIMEOUT`].
    pub fn retry_request(&self, slot: &Slot, ask: &Request) -> Result<Reply> {
        let mut last = None;
        let reply = wait_for(WAIT_TIMEOUT, || {
            let reply = slot.link.call(ask.clone(), REQUEST_TIMEOUT);
            reply.map_err(|error| last = Some(error)).ok()
        });
        reply.with_context(|| format!("{slot}: {ask:?}: {last:?}\n{}", self.diagnostics()))
    }

    /// Waits until all running nodes have applied the highest commit index among them, and returns that index.
    pub fn wait_all_applied(&self, timeout: Duration) -> Result<u64> {
        self.wait_within(timeout, "equal applied indexes", || {
            let statuses = self
                .running()
                .into_iter()
                .map(|at| at.link.status().ok())
                .collect::<Option<Vec<_>>>()?;
            let most = statuses.iter().map(|status| status.commit).max()?;
            let led = statuses.iter().any(|status| status.is_leader);
            (led && statuses.iter().all(|status| status.applied == most)).then_some(most)
        })
    }

    /// Calls `poll` until it returns a value. `what` names the condition in the timeout error.
    pub fn wait_until<T>(&self, what: &str, poll: impl FnMut() -> Option<T>) -> Result<T> {
        self.wait_within(WAIT_TIMEOUT, what, poll)
    }

    /// Like [`wait_until`](Self::wait_until), with a custom timeout.
    pub fn wait_within<T>(
        &self,
        timeout: Duration,
        what: &str,
        poll: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        wait_for(timeout, poll).with_context(|| {
            let diagnostics = self.diagnostics();
            format!("timed out after {timeout:?} waiting for {what}:\n{diagnostics}")
        })
    }

    /// The members, and the status and last log lines of each running node, for an error message.
    fn diagnostics(&self) -> String {
        let mut diagnostics = format!("  {:?}\n", self.membership());
        for at in self.running() {
            diagnostics += &format!("  {at}: {:?}\n{}", at.link.status(), at.log_tail());
        }
        diagnostics
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        for slot in self.running() {
            // Ignore the error, because the process may already have exited.
            let _ = slot.kill();
        }
    }
}
