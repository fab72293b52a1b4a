//! Nodes that must not be admitted. Each is refused with a specific reason, and the cluster is unaffected.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};

use super::{kill_when_removed, new_cluster, two_come, wait_member};
use crate::crash::harm::copy;
use crate::replicas::cluster::Replicas;
use crate::replicas::place::Place;
use crate::replicas::program::{DEPARTED, NOT_STARTED};
use crate::report::Report;

pub(crate) fn run(report: &mut Report) -> Result<()> {
    let members = new_cluster(report, "refusals")?;
    let other = new_cluster(report, "others")?;
    let founder = members.lead()?;
    let followers = two_come(&members)?;
    other.lead()?;
    // The founder is not necessarily the current leader.
    let ours = Ours {
        members: &members,
        founder,
        followers,
    };
    let mut refused = 0;
    let mut does = |what: &str, done: Result<()>| -> Result<()> {
        done.with_context(|| what.to_owned())?;
        refused += 1;
        report.say(&format!("refused: {what}"));
        Ok(())
    };
    does("an unreachable joining node", ours.unreachable())?;
    does(
        "a replacement for a node that is running",
        ours.replaces_the_living(),
    )?;
    does(
        "the folder of another cluster",
        ours.of_another_cluster(&other),
    )?;
    does("a join while joins are disabled", closed(report))?;
    does("a removed node's folder and id", ours.removed())?;
    does(
        "a founder that lost its folder and creates a cluster again",
        ours.founds_again(),
    )?;
    does("an old copy of a folder", ours.old_copy())?;
    does("a folder that is in use", ours.in_use())?;
    does("swapped folders (found at new addresses)", ours.swapped())?;
    report.figures.exactly("refusals", refused, "count", 9);
    Ok(())
}

struct Ours<'a> {
    members: &'a Replicas,
    founder: Arc<Place>,
    followers: [Arc<Place>; 2],
}

/// The leader, its term, and the log index of the current membership.
type Course = (u64, u64, u64);

impl Ours<'_> {
    fn course(&self) -> Result<Course> {
        let members = self.members;
        let all = members.wait_settled("pending changes to finish", |_| true)?;
        Ok((all.leader, all.term, all.index))
    }

    /// Runs `does`, and checks that the leader, the term and the membership stay the same.
    fn undisturbed<T>(&self, does: impl FnOnce() -> Result<T>) -> Result<T> {
        let before = self.course()?;
        let done = does()?;
        let after = self.course()?;
        ensure!(
            before == after,
            "leader, term and membership changed from {before:?} to {after:?}"
        );
        Ok(done)
    }

    /// Starts a replica, and expects it to exit with `why` in its log without affecting the cluster.
    fn refused(&self, place: &Place, comes_by: &[&str], why: &str) -> Result<()> {
        self.undisturbed(|| {
            self.members.start_by(place, comes_by)?;
            place.expect_exit(NOT_STARTED, why)
        })
    }

    fn unreachable(&self) -> Result<()> {
        let place = self.members.add(&[])?;
        let to = self.members.addresses();
        // Nothing listens on the advertised address.
        let line = ["--join", &to, "--advertise", "127.0.0.1:1"];
        self.refused(&place, &line, "does not answer at 127.0.0.1:1")
    }

    fn replaces_the_living(&self) -> Result<()> {
        let place = self.members.add(&[])?;
        let to = self.members.addresses();
        let follower = self.members.follower()?;
        let id = self.members.wait_running(&follower)?.to_string();
        let line = ["--join", &to, "--replace", &id];
        self.refused(&place, &line, "while it is running")
    }

    /// A member of each cluster is restarted with the addresses of the other cluster.
    fn of_another_cluster(&self, other: &Replicas) -> Result<()> {
        let place = self.members.follower()?;
        let theirs = other.addresses();
        let (their_leader, ours) = (other.wait_leader()?, self.members.addresses());
        place.kill()?;
        self.refused(&place, &["--join", &theirs], "belongs to cluster")?;
        self.members.start_and_wait(&place)?;
        their_leader.kill()?;
        self.undisturbed(|| {
            other.start_by(&their_leader, &["--join", &ours])?;
            their_leader.expect_exit(NOT_STARTED, "belongs to cluster")
        })?;
        other.start(&their_leader, &[])?;
        other.wait_leader().map(drop)
    }

    fn removed(&self) -> Result<()> {
        let place = self.members.join(&[])?;
        let id = wait_member(self.members, &place)?;
        place.kill()?;
        self.members.remove(&*self.members.follower()?, id)?;
        self.undisturbed(|| {
            self.members.start(&place, &[])?;
            kill_when_removed(self.members, &place)
        })?;
        self.undisturbed(|| {
            let to = self.members.addresses();
            self.members.start_by(&place, &["--join", &to])?;
            place.expect_exit(DEPARTED, "was removed")
        })?;
        // A new, empty folder must not be able to reuse the removed id.
        place.wipe()?;
        let mut peers = format!("{id}={}", place.address);
        for at in self.members.running() {
            peers += &format!(",{}={}", self.members.wait_running(&at)?, at.address);
        }
        self.undisturbed(|| {
            let line = ["--id", &id.to_string(), "--peers", &peers];
            self.members.start_by(&place, &line)?;
            self.wait_failure(&place)?;
            place.kill()
        })
    }

    /// Waits until the node in `place` has failed, and returns the reason.
    fn wait_failure(&self, place: &Place) -> Result<String> {
        let what = format!("{place} to be refused");
        self.members
            .wait(&what, || place.link.status().ok()?.failure)
    }

    fn founds_again(&self) -> Result<()> {
        let place = &self.founder;
        let lost = place.data.with_extension("lost");
        place.kill()?;
        fs::rename(&place.data, &lost).context("move a folder away")?;
        // The founder may have been the leader. Wait for the election, which would otherwise count as a disturbance.
        self.members.wait_leader()?;
        self.refused(place, &["--lead"], "expects node 1 at this address")?;
        place.wipe()?;
        fs::rename(&lost, &place.data).context("restore a folder")?;
        self.members.start_and_wait(place).map(drop)
    }

    fn old_copy(&self) -> Result<()> {
        let place = self.members.follower()?;
        let [old, new] = ["old", "new"].map(|extension| place.data.with_extension(extension));
        place.kill()?;
        copy(&place.data, &old)?;
        // Start the node twice, so that the peers have already seen the start number that the copy would use next.
        for _ in 0..2 {
            self.members.start(&place, &[])?;
            self.members.wait("both peers to be connected", || {
                (place.link.status().ok()?.connected == 2).then_some(())
            })?;
            place.kill()?;
        }
        fs::rename(&place.data, &new).context("put a folder aside")?;
        fs::rename(&old, &place.data).context("put a copy in its place")?;
        self.undisturbed(|| {
            self.members.start(&place, &[])?;
            let failure = self.wait_failure(&place)?;
            ensure!(failure.contains("old copy"), "{failure}");
            place.kill()
        })?;
        place.wipe()?;
        fs::rename(&new, &place.data).context("put a folder back")?;
        self.members.start_and_wait(&place).map(drop)
    }

    fn in_use(&self) -> Result<()> {
        let (place, of) = (self.members.add(&[])?, self.members.follower()?);
        std::os::unix::fs::symlink(&of.data, &place.data).context("link a folder")?;
        let to = self.members.addresses();
        let refused = self.refused(&place, &["--join", &to], "another process");
        fs::remove_file(&place.data).context("unlink a folder")?;
        refused
    }

    /// A node's identity is in its folder. After two folders are swapped, the cluster finds both nodes at their new
    /// addresses.
    fn swapped(&self) -> Result<()> {
        let [one, two] = &self.followers;
        let id = |place: &Place| self.members.wait_running(place);
        let before = (id(one)?, id(two)?);
        let aside = one.data.with_extension("aside");
        one.kill()?;
        two.kill()?;
        for (from, to) in [
            (&one.data, &aside),
            (&two.data, &one.data),
            (&aside, &two.data),
        ] {
            fs::rename(from, to).context("swap two folders")?;
        }
        self.members.start(one, &[])?;
        self.members.start(two, &[])?;
        ensure!(
            (id(two)?, id(one)?) == before,
            "the ids did not move with the folders"
        );
        let ids = BTreeSet::from([id(&self.founder)?, before.0, before.1]);
        self.members.wait("healthy nodes after the swap", || {
            let all = self.members.membership().ok()?;
            let at = |place: &Place, id| {
                let mut them = all.members.iter();
                them.any(|m| m.id == id && m.address == place.address.to_string() && m.healthy)
            };
            (all.ids() == ids && at(two, before.0) && at(one, before.1)).then_some(())
        })
    }
}

/// A cluster that was started with `--no-joins` refuses a joining node.
fn closed(report: &Report) -> Result<()> {
    let members = new_cluster(report, "closed")?;
    let place = members.add(&["--lead", "--no-joins"])?;
    members.start_and_wait(&place)?;
    let joiner = members.add(&[])?;
    members.start_by(&joiner, &["--join", &members.addresses()])?;
    joiner.expect_exit(NOT_STARTED, "does not let nodes join")
}
