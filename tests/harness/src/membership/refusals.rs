//! Tests nodes that must not be admitted to a cluster. Each must be refused with a specific reason, and the cluster
//! must be unaffected.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use test_support::copy_folder_linking_tables;

use super::{join_two_voters, kill_when_removed, new_cluster, wait_healthy_member};
use crate::replicas::cluster::Replicas;
use crate::replicas::program::{EXIT_NOT_STARTED, EXIT_REMOVED};
use crate::replicas::slot::Slot;
use crate::report::Report;

pub(crate) fn test_refusals(report: &mut Report) -> Result<()> {
    let members = new_cluster(report, "refusals")?;
    let other = new_cluster(report, "others")?;
    let founder = members.start_first_node()?;
    let followers = join_two_voters(&members)?;
    other.start_first_node()?;
    // The node that created the cluster (`founder`) is not necessarily the current leader.
    let ours = TestCluster {
        replicas: &members,
        founder,
        followers,
    };

    let check = |what: &str, done: Result<()>| -> Result<()> {
        done.with_context(|| what.to_owned())?;
        report.print_progress(&format!("refused: {what}"));
        Ok(())
    };

    check("an unreachable joining node", ours.unreachable_joiner())?;
    check(
        "a replacement for a node that is running",
        ours.test_replacing_running_node(),
    )?;
    check(
        "the folder of another cluster",
        ours.join_other_cluster(&other),
    )?;
    check(
        "a join while joins are disabled",
        test_joins_disabled(report),
    )?;
    check(
        "a removed node's folder and id",
        ours.test_restarting_removed_node(),
    )?;
    check(
        "a founder that lost its folder and creates a cluster again",
        ours.test_recreating_cluster(),
    )?;
    check("an old copy of a folder", ours.test_restoring_old_folder())?;
    check("a folder that is in use", ours.test_folder_in_use())?;
    check(
        "swapped folders (found at new addresses)",
        ours.test_swapped_folders(),
    )?;
    Ok(())
}

struct TestCluster<'a> {
    replicas: &'a Replicas,
    founder: Arc<Slot>,
    followers: [Arc<Slot>; 2],
}

/// The leader, its term, and the log index of the current membership.
type ClusterState = (u64, u64, u64);

impl TestCluster<'_> {
    fn cluster_state(&self) -> Result<ClusterState> {
        let members = self.replicas;
        let all = members.wait_stable_membership("pending changes to finish", |_| true)?;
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
    fn expect_refused(&self, slot: &Slot, cluster_args: &[&str], why: &str) -> Result<()> {
        self.expect_unaffected(|| {
            self.replicas.start_with_args(slot, cluster_args)?;
            slot.expect_exit(EXIT_NOT_STARTED, why)
        })
    }

    fn unreachable_joiner(&self) -> Result<()> {
        let slot = self.replicas.add(&[])?;
        let to = self.replicas.running_addresses();
        // Nothing listens on the advertised address.
        let line = ["--join", &to, "--advertise", "127.0.0.1:1"];
        self.expect_refused(&slot, &line, "does not answer at 127.0.0.1:1")
    }

    fn test_replacing_running_node(&self) -> Result<()> {
        let slot = self.replicas.add(&[])?;
        let to = self.replicas.running_addresses();
        let follower = self.replicas.find_follower()?;
        let id = self.replicas.wait_running(&follower)?.to_string();
        let line = ["--join", &to, "--replace", &id];
        self.expect_refused(&slot, &line, "while it is running")
    }

    /// Restarts a member of each of two clusters with the addresses of the other cluster, and expects both to be
    /// refused.
    fn join_other_cluster(&self, other: &Replicas) -> Result<()> {
        let slot = self.replicas.find_follower()?;
        let theirs = other.running_addresses();
        let their_leader = other.wait_leader()?;
        let ours = self.replicas.running_addresses();
        slot.kill()?;
        self.expect_refused(&slot, &["--join", &theirs], "belongs to cluster")?;
        self.replicas.start_and_wait(&slot)?;
        their_leader.kill()?;
        self.expect_unaffected(|| {
            other.start_with_args(&their_leader, &["--join", &ours])?;
            their_leader.expect_exit(EXIT_NOT_STARTED, "belongs to cluster")
        })?;
        other.start(&their_leader, &[])?;
        other.wait_leader().map(drop)
    }

    fn test_restarting_removed_node(&self) -> Result<()> {
        let slot = self.replicas.join(&[])?;
        let id = wait_healthy_member(self.replicas, &slot)?;
        slot.kill()?;
        self.replicas
            .remove_member(&*self.replicas.find_follower()?, id)?;

        self.expect_unaffected(|| {
            self.replicas.start(&slot, &[])?;
            kill_when_removed(self.replicas, &slot)
        })?;
        self.expect_unaffected(|| {
            let to = self.replicas.running_addresses();
            self.replicas.start_with_args(&slot, &["--join", &to])?;
            slot.expect_exit(EXIT_REMOVED, "was removed")
        })?;

        // A node with a new, empty folder must not be able to reuse the id of the removed node.
        slot.delete_data_dir()?;
        let mut peers = format!("{id}={}", slot.address);
        for at in self.replicas.running() {
            peers += &format!(",{}={}", self.replicas.wait_running(&at)?, at.address);
        }
        self.expect_unaffected(|| {
            let line = ["--id", &id.to_string(), "--peers", &peers];
            self.replicas.start_with_args(&slot, &line)?;
            self.wait_failure(&slot)?;
            slot.kill()
        })
    }

    /// Waits until the node in `slot` has failed, and returns the reason.
    fn wait_failure(&self, slot: &Slot) -> Result<String> {
        let what = format!("{slot} to be refused");
        self.replicas
            .wait_until(&what, || slot.link.status().ok()?.failure)
    }

    fn test_recreating_cluster(&self) -> Result<()> {
        let slot = &self.founder;
        let lost = slot.data_dir.with_extension("lost");
        slot.kill()?;
        fs::rename(&slot.data_dir, &lost).context("move a folder away")?;
        // The killed node may have been the leader. Wait for the election now, so that the check below does not blame
        // the refused node for it.
        self.replicas.wait_leader()?;
        self.expect_refused(slot, &["--lead"], "expects node 1 at this address")?;
        slot.delete_data_dir()?;
        fs::rename(&lost, &slot.data_dir).context("restore a folder")?;
        self.replicas.start_and_wait(slot).map(drop)
    }

    fn test_restoring_old_folder(&self) -> Result<()> {
        let slot = self.replicas.find_follower()?;
        let [old, new] = ["old", "new"].map(|extension| slot.data_dir.with_extension(extension));
        slot.kill()?;
        copy_folder_linking_tables(&slot.data_dir, &old)?;
        // Start the node twice. Each start increments a counter in its folder, so the peers will already have seen the
        // value that the old copy uses next.
        for _ in 0..2 {
            self.replicas.start(&slot, &[])?;
            self.replicas.wait_until("both peers to be connected", || {
                (slot.link.status().ok()?.connected == 2).then_some(())
            })?;
            slot.kill()?;
        }
        fs::rename(&slot.data_dir, &new).context("put a folder aside")?;
        fs::rename(&old, &slot.data_dir).context("put a copy in its place")?;
        self.expect_unaffected(|| {
            self.replicas.start(&slot, &[])?;
            let failure = self.wait_failure(&slot)?;
            ensure!(failure.contains("old copy"), "{failure}");
            slot.kill()
        })?;
        slot.delete_data_dir()?;
        fs::rename(&new, &slot.data_dir).context("put a folder back")?;
        self.replicas.start_and_wait(&slot).map(drop)
    }

    fn test_folder_in_use(&self) -> Result<()> {
        let slot = self.replicas.add(&[])?;
        let of = self.replicas.find_follower()?;
        std::os::unix::fs::symlink(&of.data_dir, &slot.data_dir).context("link a folder")?;
        let to = self.replicas.running_addresses();
        let refused = self.expect_refused(&slot, &["--join", &to], "another process");
        fs::remove_file(&slot.data_dir).context("unlink a folder")?;
        refused
    }

    /// A node's identity is in its folder. After two folders are swapped, the cluster finds both nodes at their new
    /// addresses.
    fn test_swapped_folders(&self) -> Result<()> {
        let [one, two] = &self.followers;
        let id = |slot: &Slot| self.replicas.wait_running(slot);
        let before = (id(one)?, id(two)?);

        let aside = one.data_dir.with_extension("aside");
        one.kill()?;
        two.kill()?;
        for (from, to) in [
            (&one.data_dir, &aside),
            (&two.data_dir, &one.data_dir),
            (&aside, &two.data_dir),
        ] {
            fs::rename(from, to).context("swap two folders")?;
        }

        self.replicas.start(one, &[])?;
        self.replicas.start(two, &[])?;
        ensure!(
            (id(two)?, id(one)?) == before,
            "the ids did not move with the folders"
        );

        let ids = BTreeSet::from([id(&self.founder)?, before.0, before.1]);
        self.replicas
            .wait_until("healthy nodes after the swap", || {
                let all = self.replicas.membership().ok()?;
                let at = |slot: &Slot, id| {
                    all.members
                        .iter()
                        .any(|m| m.id == id && m.address == slot.address.to_string() && m.healthy)
                };
                (all.ids() == ids && at(two, before.0) && at(one, before.1)).then_some(())
            })
    }
}

/// A cluster that was started with `--no-joins` refuses a joining node.
fn test_joins_disabled(report: &Report) -> Result<()> {
    let members = new_cluster(report, "closed")?;
    let slot = members.add(&["--lead", "--no-joins"])?;
    members.start_and_wait(&slot)?;
    let joiner = members.add(&[])?;
    members.start_with_args(&joiner, &["--join", &members.running_addresses()])?;
    joiner.expect_exit(EXIT_NOT_STARTED, "does not let nodes join")
}
