//! Three replicas with a state machine are upgraded one at a time, rolled back and upgraded again, under client load.
//!
//! - The first node changed in each direction stays offline until the leader has compacted the entries it missed, so
//!   the state passes between the versions as a snapshot, in both directions.
//! - After each change, a client retries a proposal from before the first change and must get the same response.
//! - In the mixed cluster, a node of each version joins through a leader of the other version, then leaves.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::{Run, Version, is_refused, switch};
use crate::random::Random;
use crate::replicas::client::{Named, Session, propose};
use crate::replicas::cluster::{PATIENCE, Replicas};
use crate::replicas::machine::{Command, Response};
use crate::replicas::marks::{Timeline, under_load};
use crate::replicas::place::Place;
use crate::replicas::protocol::Ask;
use crate::report::Report;

/// Frequent snapshots and a short log, so that a node that was offline for a second needs a snapshot.
const ARGS: [&str; 4] = ["--every-entries", "200", "--margin", "50"];
/// Enough data for a snapshot to be sent in several pieces.
const BULK: Command = Command::Fill { chunks: 3, seed: 7 };

pub(super) fn run(run: &Run, report: &mut Report) -> Result<()> {
    let members = Replicas::new(&run.dir.join("state"), &ARGS)?;
    let places = start_three(run, &members, Version::Released)?;
    let session = Session::open(&members.links(), PATIENCE)?;
    let mut random = Random::new(run.seed);
    let mut joined = 0;
    let seen = under_load(&members, &mut random, |timeline, random| {
        let mut state = State {
            run,
            members: &members,
            timeline,
            places: places
                .into_iter()
                .map(|at| (at, Version::Released))
                .collect(),
            told: Vec::new(),
        };
        state.ask_first(&session)?;
        let ways = [Version::Present, Version::Released, Version::Present];
        for to in &ways[..run.form(3, 2)] {
            joined += state.all(*to, random)?;
        }
        if !run.quick {
            state.switches()?;
        }
        Ok(())
    })?;
    report.say(&format!("state: {joined} joined and left, {seen}"));
    let figures = &mut report.figures;
    figures.exactly("state_lost", seen.lost, "count", 0);
    figures.exactly("state_twice", seen.twice, "count", 0);
    figures.at_least("state_marks", seen.marks, "count", 500);
    figures.at_least("joined", joined, "count", run.form(12, 2));
    Ok(())
}

/// Starts a cluster of three voters.
pub(super) fn start_three(
    run: &Run,
    members: &Replicas,
    version: Version,
) -> Result<Vec<Arc<Place>>> {
    let places = (0..3).map(|_| come(run, members, version));
    let places = places.collect::<Result<Vec<_>>>()?;
    for place in &places {
        members.wait_voter(place)?;
    }
    Ok(places)
}

/// Starts one more node. The first node creates the cluster, and later ones join it.
fn come(run: &Run, members: &Replicas, version: Version) -> Result<Arc<Place>> {
    let addresses = members.addresses();
    let place = match addresses.is_empty() {
        true => members.add(&["--lead"])?,
        false => members.add(&["--join", &addresses])?,
    };
    run.start(members, &place, version)?;
    Ok(place)
}

/// A committed proposal whose id stays in use, so that the cluster must keep its response.
pub(super) struct Recorded<'a> {
    name: Named<'a>,
    command: Command,
    response: (u64, Response),
}

impl<'a> Recorded<'a> {
    pub(super) fn propose(place: &Place, session: &'a Session, command: Command) -> Result<Self> {
        let name = session.name();
        let response = propose(&place.link, &command, name.now(), PATIENCE)?;
        Ok(Self {
            name,
            command,
            response,
        })
    }

    /// Repeats the proposal with the same id, and expects the same index and response.
    pub(super) fn retry(&self, place: &Place) -> Result<()> {
        let (command, first) = (&self.command, self.response);
        let again = propose(&place.link, command, self.name.now(), PATIENCE)
            .with_context(|| format!("ask {place} again for {command:?}"))?;
        ensure!(
            again == first,
            "{place} answers {command:?} with {again:?}, but the first answer was {first:?}"
        );
        Ok(())
    }
}

struct State<'a> {
    run: &'a Run,
    members: &'a Replicas,
    timeline: &'a Timeline,
    places: Vec<(Arc<Place>, Version)>,
    /// The proposals made before the first version change, with their responses.
    told: Vec<Recorded<'a>>,
}

impl<'a> State<'a> {
    /// Makes the proposals that are retried after each version change.
    fn ask_first(&mut self, session: &'a Session) -> Result<()> {
        let leader = self.members.wait_leader()?;
        for command in [BULK, Command::Add(3), Command::Add(4)] {
            self.told
                .push(Recorded::propose(&leader, session, command)?);
        }
        Ok(())
    }

    /// Retries the first proposals at `place`. Equal responses show that none was applied twice.
    fn ask_again(&self, place: &Place) -> Result<()> {
        self.told.iter().try_for_each(|first| first.retry(place))
    }

    /// Changes all nodes to version `to`, one at a time. Returns how many extra nodes joined and left meanwhile.
    fn all(&mut self, to: Version, random: &mut Random) -> Result<u64> {
        let mut joined = 0;
        for changed in 0..self.places.len() {
            self.timeline.phase(&format!("{to} {}", changed + 1));
            let leader = self.members.wait_leader()?;
            let mut left = (0..self.places.len()).filter(|at| self.places[*at].1 != to);
            let next = left
                .clone()
                .find(|at| self.places[*at].0.number != leader.number);
            let at = next.or_else(|| left.next()).context("a node")?;
            self.change(at, to, changed == 0, random)?;
            let is_mixed = changed + 1 < self.places.len();
            // The short form has only one join in each direction.
            if is_mixed && (!self.run.quick || changed == 0) {
                for version in [to, to.other()] {
                    self.joins_and_leaves(version)?;
                    joined += 1;
                    if self.run.quick {
                        break;
                    }
                }
            }
        }
        Ok(joined)
    }

    /// Switches the cluster to the new library version once all nodes are upgraded. After that, a rollback must fail.
    fn switches(&self) -> Result<()> {
        self.timeline.phase("switch");
        switch(self.run, self.members, &self.members.running())?;
        let leader = self.members.wait_leader()?;
        is_refused(self.run, self.members, &leader)?;
        for (place, _) in &self.places {
            self.catches_up(place)?;
            self.ask_again(place)?;
        }
        Ok(())
    }

    /// Kills or stops a node, and restarts it on the same folder with version `to`.
    fn change(
        &mut self,
        at: usize,
        to: Version,
        by_snapshot: bool,
        random: &mut Random,
    ) -> Result<()> {
        let place = Arc::clone(&self.places[at].0);
        if random.below(2) == 0 {
            place.kill()?;
        } else {
            self.members.insist(&place, &Ask::Shutdown)?;
            place.expect_exit(0, "")?;
        }
        self.places[at].1 = to;
        if by_snapshot {
            // An upper bound on the stopped node's last index: each client has at most one uncommitted entry.
            let has = self.members.wait_leader()?.link.status()?.commit + 20;
            self.members
                .wait("the missed entries to be compacted", || {
                    let metrics = self.members.leader(None)?.link.metrics().ok()?;
                    (*metrics.get("raft_log_start_index")? > has).then_some(())
                })?;
        }
        self.run.start(self.members, &place, to)?;
        self.catches_up(&place)?;
        if by_snapshot {
            let received = place.link.metrics()?.get(RECEIVED).copied().unwrap_or(0);
            let tail = place.tail();
            ensure!(received > 0, "{place} received no snapshot: {tail}");
        }
        self.ask_again(&place)
    }

    /// Waits until the node has applied what is committed now.
    fn catches_up(&self, place: &Place) -> Result<()> {
        let commit = self.members.wait_leader()?.link.status()?.commit;
        let members = self.members;
        members.wait_status(place, &format!("to apply {commit}"), |status| {
            status.is_running && status.applied >= commit
        })?;
        Ok(())
    }

    /// A node of `version` joins through a leader of the other version, and leaves again.
    fn joins_and_leaves(&self, version: Version) -> Result<()> {
        self.led_by(version.other())?;
        let place = come(self.run, self.members, version)?;
        self.catches_up(&place)?;
        self.ask_again(&place)?;
        self.members.leave(&place)
    }

    /// Transfers the leadership to a node of this version.
    fn led_by(&self, version: Version) -> Result<()> {
        let of = |place: &Place| self.places.iter().find(|(at, _)| at.number == place.number);
        let target = self.places.iter().find(|(_, of)| *of == version);
        let id = self.members.wait_running(&target.context("a node")?.0)?;
        self.members
            .wait(&format!("a leader of the {version} version"), || {
                let leader = self.members.leader(None)?;
                if of(&leader)?.1 == version {
                    return Some(());
                }
                // A transfer may fail under load; the next poll then retries it.
                let transfer = Ask::Transfer { to: Some(id) };
                let _ = leader.link.ask(transfer, Duration::from_secs(5));
                thread::sleep(Duration::from_millis(100));
                None
            })
    }
}

const RECEIVED: &str = "raft_snapshots_total{event=\"received\"}";
