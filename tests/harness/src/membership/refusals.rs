//! Nodes that must not be admitted. Each is refused with a specific reason, and the cluster is unaffected.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};

use super::{join_two_voters, kill_when_removed, new_cluster, wait_member};
use crate::crash::harm::copy;
use crate::replicas::cluster::Replicas;
use crate::replicas::program::{DEPARTED, NOT_STARTED};
use crate::replicas::slot::Slot;
use crate::report::Report;

pub(crate) fn run(report: &mut Report) -> Result<()> {
    let members = new_cluster(report, "refusals")?;
    let other = new_cluster(report, "others")?;
    let founder = members.lead()?;
    let followers = join_two_voters(&members)?;
    other.lead()?;
    // The founder is not necessarily the current leader.
    let ours = TestCluster {
        members: &members,
        founder,
        followers,
    };
    let mut refused = 0;
    let mut check = |what: &str, done: Result<()>| -> Result<()> {
        done.with_context(|| what.to_owned())?;
        refused += 1;
        report.print(&format!("refused: {what}"));
        Ok(())
    };
    check("an unreachable joining node", ours.unreachable_joiner())?;
    check(
        "a replacement for a node that is running",
        ours.replace_running_node(),
    )?;
    check(
        "the folder of another cluster",
        ours.join_other_cluster(&other),
    )?;
    check("a join while joins are disabled", joins_disabled(report))?;
    check(
        "a removed node's folder and id",
        ours.restart_removed_node(),
    )?;
    check(
        "a founder that lost its folder and creates a cluster again",
        ours.recreate_cluster(),
    )?;
    check("an old copy of a folder", ours.restore_old_copy())?;
    check("a folder that is in use", ours.folder_in_use())?;
    check(
        "swapped folders (found at new addresses)",
        ours.swap_folders(),
    )?;
    report.figures.add_exactly("refusals", refused, "count", 9);
    Ok(())
}

struct TestCluster<'a> {
    members: &'a Replicas,
    founder: Arc<Slot>,
    followers: [Arc<Slot>; 2],
}

/// The leader, its term, and the log index of the current membership.
type ClusterState = (u64, u64, u64);

impl TestCluster<'_> {
    fn cluster_state(&self) -> Result<ClusterState> {
        let members = self.members;
        let all = members.wait_settled("pending changes to finish", |_| true)?;
        Ok((all.leader, all.term, all.index))
    }

    /// Runs `action`, and checks that the leader, the term and the membership stay the same.
    fn expect_unaffected<T>(&self, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let before = self.cluster_state()?;
        let done = action()?;
        let after = self.cluster_state()?;
        ensure!(
            before == after,
            "leader, term and membership changed from {before:?} to {after:?}"
        );
        Ok(done)
    }

    /// Starts a replica, and expects it to exit with `why` in its log without affecting the cluster.
    fn refused(&self, slot: &Slot, cluster_args: &[&str], why: &str) -> Result<()> {
        self.expect_unaffected(|| {
            self.members.start_with(slot, cluster_args)?;
            slot.expect_exit(NOT_STARTED, why)
        })
    }

    fn unreachable_joiner(&self) -> Result<()> {
        let slot = self.members.add(&[])?;
        let to = self.members.addresses();
        // Nothing listens on the advertised address.
        let line = ["--join", &to, "--advertise", "127.0.0.1:1"];
        self.refused(&slot, &line, "does not answer at 127.0.0.1:1")
    }

    fn replace_running_node(&self) -> Result<()> {
        let slot = self.members.add(&[])?;
        let to = self.members.addresses();
        let follower = self.members.follower()?;
        let id = self.members.wait_running(&follower)?.to_string();
        let line = ["--join", &to, "--replace", &id];
        self.refused(&slot, &line, "while it is running")
    }

    /// A member of each cluster is restarted with the addresses of the other cluster.
    fn join_other_cluster(&self, other: &Replicas) -> Result<()> {
        let slot = self.members.follower()?;
        let theirs = other.addresses();
        let (their_leader, ours) = (other.wait_leader()?, self.members.addresses());
        slot.kill()?;
        self.refused(&slot, &["--join", &theirs], "belongs to cluster")?;
        self.members.start_and_wait(&slot)?;
        their_leader.kill()?;
        self.expect_unaffected(|| {
            other.start_with(&their_leader, &["--join", &ours])?;
            their_leader.expect_exit(NOT_STARTED, "belongs to cluster")
        })?;
        other.start(&their_leader, &[])?;
        other.wait_leader().map(drop)
    }

    fn restart_removed_node(&self) -> Result<()> {
        let slot = self.members.join(&[])?;
        let id = wait_member(self.members, &slot)?;
        slot.kill()?;
        self.members.remove(&*self.members.follower()?, id)?;
        self.expect_unaffected(|| {
            self.members.start(&slot, &[])?;
            kill_when_removed(self.members, &slot)
        })?;
        self.expect_unaffected(|| {
            let to = self.members.addresses();
            self.members.start_with(&slot, &["--join", &to])?;
            slot.expect_exit(DEPARTED, "was removed")
        })?;
        // A new, empty folder must not be able to reuse the removed id.
        slot.wipe()?;
        let mut peers = format!("{id}={}", slot.address);
        for at in self.members.running() {
            peers += &format!(",{}={}", self.members.wait_running(&at)?, at.address);
        }
        self.expect_unaffected(|| {
            let line = ["--id", &id.to_string(), "--peers", &peers];
            self.members.start_with(&slot, &line)?;
            self.wait_failure(&slot)?;
            slot.kill()
        })
    }

    /// Waits until the node in `slot` has failed, and returns the reason.
    fn wait_failure(&self, slot: &Slot) -> Result<String> {
        let what = format!("{slot} to be refused");
        self.members
            .wait(&what, || slot.link.status().ok()?.failure)
    }

    fn recreate_cluster(&self) -> Result<()> {
        let slot = &self.founder;
        let lost = slot.data.with_extension("lost");
        slot.kill()?;
        fs::rename(&slot.data, &lost).context("move a folder away")?;
        // The founder may have been the leader. Wait for the election, which would otherwise count as a disturbance.
        self.members.wait_leader()?;
        self.refused(slot, &["--lead"], "expects node 1 at this address")?;
        slot.wipe()?;
        fs::rename(&lost, &slot.data).context("restore a folder")?;
        self.members.start_and_wait(slot).map(drop)
    }

    fn restore_old_copy(&self) -> Result<()> {
        let slot = self.members.follower()?;
        let [old, new] = ["old", "new"].map(|extension| slot.data.with_extension(extension));
        slot.kill()?;
        copy(&slot.data, &old)?;
        // Start the node twice, so that the peers have already seen the start counter that the copy would use next.
        for _ in 0..2 {
            self.members.start(&slot, &[])?;
            self.members.wait("both peers to be connected", || {
                (slot.link.status().ok()?.connected == 2).then_some(())
            })?;
            slot.kill()?;
        }
        fs::rename(&slot.data, &new).context("put a folder aside")?;
        fs::rename(&old, &slot.data).context("put a copy in its place")?;
        self.expect_unaffected(|| {
            self.members.start(&slot, &[])?;
            let failure = self.wait_failure(&slot)?;
            ensure!(failure.contains("old copy"), "{failure}");
            slot.kill()
        })?;
        slot.wipe()?;
        fs::rename(&new, &slot.data).context("put a folder back")?;
        self.members.start_and_wait(&slot).map(drop)
    }

    fn folder_in_use(&self) -> Result<()> {
        let (slot, of) = (self.members.add(&[])?, self.members.follower()?);
        std::os::unix::fs::symlink(&of.data, &slot.data).context("link a folder")?;
        let to = self.members.addresses();
        let refused = self.refused(&slot, &["--join", &to], "another process");
        fs::remove_file(&slot.data).context("unlink a folder")?;
        refused
    }

    /// A node's identity is in its folder. After two folders are swapped, the cluster finds both nodes at their new
    /// addresses.
    fn swap_folders(&self) -> Result<()> {
        let [one, two] = &self.followers;
        let id = |slot: &Slot| self.members.wait_running(slot);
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
            let at = |slot: &Slot, id| {
                let mut them = all.members.iter();
                them.any(|m| m.id == id && m.address == slot.address.to_string() && m.healthy)
            };
            (all.ids() == ids && at(two, before.0) && at(one, before.1)).then_some(())
        })
    }
}

/// A cluster that was started with `--no-joins` refuses a joining node.
fn joins_disabled(report: &Report) -> Result<()> {
    let members = new_cluster(report, "closed")?;
    let slot = members.add(&["--lead", "--no-joins"])?;
    members.start_and_wait(&slot)?;
    let joiner = members.add(&[])?;
    members.start_with(&joiner, &["--join", &members.addresses()])?;
    joiner.expect_exit(NOT_STARTED, "does not let nodes join")
}
