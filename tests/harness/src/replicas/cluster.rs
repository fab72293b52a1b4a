//! A cluster of replicas: either three that start together, or members that join and leave.

use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use processes::{Hosts, Proxy, wait_for};

use super::client::{Link, Trouble};
use super::place::Place;
use super::protocol::{Ask, Membership, Status, Told};
use crate::report::empty;

/// The default timeout when waiting for something that must happen.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// How long a cluster may take to elect a leader and to catch up.
pub const RECOVERY: Duration = Duration::from_secs(30);
/// The timeout of one request that the node may have to forward to the leader.
const ANSWER: Duration = Duration::from_secs(15);
/// An address on which nothing listens.
const NOWHERE: &str = "127.0.0.1:1";

/// How three replicas reach each other.
#[derive(Clone, Copy, Debug)]
pub enum Network<'a> {
    /// On loopback.
    Loopback,
    /// On loopback, through proxies that can be cut.
    Proxies,
    /// Each in its own network namespace.
    Hosts(&'a Hosts),
}

/// A cluster of replica processes, which are all killed on drop.
#[derive(Debug)]
pub struct Replicas {
    /// The cluster's folder: `nodeN` is the data of slot N, and `nodeN.log` is its log.
    pub folder: PathBuf,
    args: Vec<String>,
    places: RwLock<Vec<Arc<Place>>>,
    /// The number of initial nodes in `--peers`, or 0 if the cluster grows by joins.
    listed: usize,
    /// The proxy for each ordered pair of nodes, as `(from, to, proxy)`. Empty unless the network has proxies.
    proxies: Vec<(u64, u64, Proxy)>,
}

impl Replicas {
    /// Creates a cluster without slots, in an emptied `folder`. Each replica will be started with `args`.
    pub fn new(folder: &Path, args: &[&str]) -> Result<Self> {
        empty(folder)?;
        Ok(Self {
            folder: folder.to_path_buf(),
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            places: RwLock::default(),
            listed: 0,
            proxies: Vec::new(),
        })
    }

    /// Creates a cluster of nodes 1, 2 and 3, which know each other's addresses, without starting them.
    pub fn three(folder: &Path, args: &[&str], network: Network<'_>) -> Result<Self> {
        let mut replicas = Self::new(folder, args)?;
        replicas.listed = 3;
        let hosts = match network {
            Network::Hosts(hosts) => Some(hosts),
            _ => None,
        };
        let places = (1..=3).map(|id| Place::new(folder, id, hosts));
        let mut places = places.collect::<Result<Vec<_>>>()?;
        let addresses: Vec<_> = places.iter().map(|place| place.address).collect();
        for (id, place) in (1..).zip(&mut places) {
            let mut peers = Vec::new();
            for (to, address) in (1..).zip(&addresses) {
                peers.push(match network {
                    Network::Proxies if to == id => {
                        // A node advertises its own entry in `--peers`. With its real address there, the others would
                        // dial it directly and bypass a proxy that is cut.
                        format!("{to}={NOWHERE}")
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
            let (listen, peers) = (place.address.to_string(), peers.join(","));
            let line = [
                "--id",
                &id.to_string(),
                "--peers",
                &peers,
                "--listen",
                &listen,
            ];
            place.comes_by = line.map(str::to_owned).into();
        }
        replicas.places = RwLock::new(places.into_iter().map(Arc::new).collect());
        Ok(replicas)
    }

    /// The numbers of all slots. In a cluster created by [`three`](Self::three), they are the node ids.
    #[must_use]
    pub fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.places().len() as u64
    }

    fn places(&self) -> Vec<Arc<Place>> {
        let places = self.places.read().unwrap_or_else(PoisonError::into_inner);
        places.clone()
    }

    /// The slot with number `id`.
    #[must_use]
    pub fn place(&self, id: u64) -> Arc<Place> {
        Arc::clone(&self.places()[id as usize - 1])
    }

    /// The control connection to node `id`.
    #[must_use]
    pub fn link(&self, id: u64) -> Arc<Link> {
        Arc::clone(&self.place(id).link)
    }

    /// The control connections to all nodes.
    #[must_use]
    pub fn links(&self) -> Vec<Arc<Link>> {
        self.ids().map(|id| self.link(id)).collect()
    }

    /// Starts all nodes, waits for a leader, and returns its id.
    pub fn start_all(&self) -> Result<u64> {
        for place in self.places() {
            self.start(&place, &[])?;
        }
        Ok(self.wait_leader()?.number)
    }

    /// Starts node `id`.
    pub fn start_node(&self, id: u64) -> Result<()> {
        self.start(&self.place(id), &[])
    }

    /// Starts a replica in `place` with the slot's usual arguments, followed by `more`.
    pub fn start(&self, place: &Place, more: &[&str]) -> Result<()> {
        let line: Vec<_> = place.comes_by.iter().map(String::as_str).collect();
        self.start_by(place, &[&line, more].concat())
    }

    /// Starts a replica in `place` with `comes_by` instead of the slot's usual arguments.
    pub fn start_by(&self, place: &Place, comes_by: &[&str]) -> Result<()> {
        let address = place.address.to_string();
        let at = match comes_by.contains(&"--peers") {
            true => &[][..],
            false => &["--at", &address],
        };
        let args: Vec<_> = self.args.iter().map(String::as_str).collect();
        place.start(&[comes_by, at, &args].concat())
    }

    /// Starts the replica in `place` with its usual arguments, waits until it is running, and returns its id.
    pub fn start_and_wait(&self, place: &Place) -> Result<u64> {
        self.start(place, &[])?;
        self.wait_running(place)
    }

    /// Cuts node `id` off from the others, if there are proxies between them.
    pub fn cut_off(&self, id: u64) {
        let of_it = |(from, to, _): &&(u64, u64, Proxy)| *from == id || *to == id;
        let proxies = self.proxies.iter().filter(of_it);
        proxies.for_each(|(.., proxy)| proxy.cut());
    }

    /// Restores all proxies that were cut.
    pub fn reconnect(&self) {
        self.proxies.iter().for_each(|(.., proxy)| proxy.restore());
    }

    /// Adds a slot whose replica will be started with `comes_by`, such as `--lead`. Does not start it.
    pub fn add(&self, comes_by: &[&str]) -> Result<Arc<Place>> {
        let mut places = self.places.write().unwrap_or_else(PoisonError::into_inner);
        let mut place = Place::new(&self.folder, places.len() as u64 + 1, None)?;
        place.comes_by = comes_by.iter().map(|&arg| arg.to_owned()).collect();
        let place = Arc::new(place);
        places.push(Arc::clone(&place));
        Ok(place)
    }

    /// Starts the node that creates the cluster, and waits until it is running.
    pub fn lead(&self) -> Result<Arc<Place>> {
        let place = self.add(&["--lead"])?;
        self.start_and_wait(&place)?;
        Ok(place)
    }

    /// Starts a new node that joins through the running nodes. Does not wait until it is a member.
    pub fn join(&self, more: &[&str]) -> Result<Arc<Place>> {
        let place = self.add(&["--join", &self.addresses()])?;
        self.start(&place, more)?;
        Ok(place)
    }

    /// The comma-separated addresses of the running nodes.
    #[must_use]
    pub fn addresses(&self) -> String {
        let running = self.running();
        let addresses: Vec<_> = running.iter().map(|at| at.address.to_string()).collect();
        addresses.join(",")
    }

    /// The slots that have a process, ordered by number.
    #[must_use]
    pub fn running(&self) -> Vec<Arc<Place>> {
        let places = self.places().into_iter();
        places.filter(|place| place.runs()).collect()
    }

    /// The leader, if a majority of the nodes agree on one. The node `but` is not queried.
    #[must_use]
    pub fn leader(&self, but: Option<u64>) -> Option<Arc<Place>> {
        let mut running = self.running();
        running.retain(|place| Some(place.number) != but);
        let statuses: Vec<_> = running.iter().map(|at| at.link.status().ok()).collect();
        let known = statuses.iter().flatten();
        let leads = known.clone().filter(|status| status.is_leader);
        let leads = leads.max_by_key(|status| status.term)?;
        let same = |status: &&Status| (status.term, status.leader) == (leads.term, Some(leads.id));
        // Require a majority, because a deposed leader may still report itself as the leader. Nodes that are still
        // joining do not answer, and are not counted.
        let all = known.clone().count().max(self.listed);
        if known.filter(same).count() * 2 <= all {
            return None;
        }
        let is_it = |status: &Option<Status>| status.as_ref().is_some_and(|s| s.id == leads.id);
        Some(Arc::clone(&running[statuses.iter().position(is_it)?]))
    }

    /// Waits until a majority agrees on a leader, and returns its slot.
    pub fn wait_leader(&self) -> Result<Arc<Place>> {
        self.wait("a leader with a majority", || self.leader(None))
    }

    /// Waits for a leader, and returns another running node.
    pub fn follower(&self) -> Result<Arc<Place>> {
        let leader = self.wait_leader()?;
        let mut others = self.running().into_iter();
        let other = others.find(|at| at.number != leader.number);
        other.context("only the leader is running")
    }

    /// Waits until the node in `place` is in the phase `Running`, and returns its id.
    pub fn wait_running(&self, place: &Place) -> Result<u64> {
        let status = self.wait_status(place, "to take part", |status| status.is_running)?;
        Ok(status.id)
    }

    /// Waits until the status of the node in `place` satisfies `is_ready`. `what` describes that, for the error.
    pub fn wait_status(
        &self,
        place: &Place,
        what: &str,
        is_ready: impl Fn(&Status) -> bool,
    ) -> Result<Status> {
        self.wait(&format!("{place} {what}"), || {
            place.link.status().ok().filter(&is_ready)
        })
    }

    /// Waits until the node in `place` is a voter and no membership change is in progress. Returns its id.
    pub fn wait_voter(&self, place: &Place) -> Result<u64> {
        let id = self.wait_running(place)?;
        let votes = |all: &Membership| all.members.iter().any(|m| m.id == id && m.votes);
        self.wait_settled(&format!("node {id} to vote"), votes)?;
        Ok(id)
    }

    /// Requests the list of members from the leader.
    pub fn membership(&self) -> Result<Membership, Trouble> {
        let leader = self.leader(None).ok_or(Trouble::Gone)?;
        match leader.link.ask(Ask::Members, ANSWER)? {
            Told::Members(members) => Ok(members),
            _ => Err(Trouble::Gone),
        }
    }

    /// Waits until no membership change is in progress and the members satisfy `is_ready`.
    pub fn wait_settled(
        &self,
        what: &str,
        is_ready: impl Fn(&Membership) -> bool,
    ) -> Result<Membership> {
        let is_ready = |all: &Membership| all.settled && is_ready(all);
        self.wait(what, || self.membership().ok().filter(is_ready))
    }

    /// Asks the node in `place` to leave the cluster, and expects its process to exit successfully.
    pub fn leave(&self, place: &Place) -> Result<()> {
        self.insist(place, &Ask::Leave)?;
        place.expect_exit(0, "")
    }

    /// Removes member `id` with a request to the node in `via`.
    pub fn remove(&self, via: &Place, id: u64) -> Result<()> {
        let (remove, forced) = (vec![id], false);
        self.insist(via, &Ask::Change { remove, forced }).map(drop)
    }

    /// Repeats a request to the node in `place` until it succeeds, for up to [`PATIENCE`].
    pub fn insist(&self, place: &Place, ask: &Ask) -> Result<Told> {
        let mut last = None;
        let told = wait_for(PATIENCE, || {
            let told = place.link.ask(ask.clone(), ANSWER);
            told.map_err(|error| last = Some(error)).ok()
        });
        told.with_context(|| format!("{place}: {ask:?}: {last:?}\n{}", self.seen()))
    }

    /// Waits until all running nodes have applied the highest commit index among them, and returns that index.
    pub fn converge(&self, timeout: Duration) -> Result<u64> {
        self.wait_within(timeout, "equal applied indexes", || {
            let statuses = self.running().into_iter().map(|at| at.link.status().ok());
            let statuses = statuses.collect::<Option<Vec<_>>>()?;
            let most = statuses.iter().map(|status| status.commit).max()?;
            let led = statuses.iter().any(|status| status.is_leader);
            (led && statuses.iter().all(|status| status.applied == most)).then_some(most)
        })
    }

    /// Polls `look` until it returns a value. `what` describes the condition, for the error.
    pub fn wait<T>(&self, what: &str, look: impl FnMut() -> Option<T>) -> Result<T> {
        self.wait_within(PATIENCE, what, look)
    }

    /// Like [`wait`](Self::wait), with a custom timeout.
    pub fn wait_within<T>(
        &self,
        timeout: Duration,
        what: &str,
        look: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        wait_for(timeout, look).with_context(|| {
            let seen = self.seen();
            format!("timed out after {timeout:?} waiting for {what}:\n{seen}")
        })
    }

    /// The members, and the status and last log lines of each running node, for an error message.
    fn seen(&self) -> String {
        let mut seen = format!("  {:?}\n", self.membership());
        for at in self.running() {
            seen += &format!("  {at}: {:?}\n{}", at.link.status(), at.tail());
        }
        seen
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        for place in self.running() {
            // The process may already have exited.
            let _ = place.kill();
        }
    }
}
