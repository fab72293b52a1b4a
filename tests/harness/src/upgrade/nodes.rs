//! Starts replicas of either build, and creates released clusters at a given library version.
//!
//! Invariant: no replica switches its cluster to a newer version before the test allows it.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use test_support::wait_for;

use super::Setup;
use super::versions::{self, RELEASED_VERSION};
use crate::builds::Build;
use crate::chat::cluster::Cluster;
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::slot::Slot;

/// The log index of the switch with which a new cluster of one node selects its versions.
const FIRST_SWITCH_INDEX: u64 = 2;

impl Setup<'_> {
    /// Starts the replica of `build` in `slot`, and waits until it is running.
    pub(super) fn start(&self, replicas: &Replicas, slot: &Slot, build: Build) -> Result<()> {
        slot.set_harness((build == Build::Released).then(|| self.builds.released("harness")));
        replicas.start(slot, &["--no-automatic-upgrade"])?;
        replicas.wait_running(slot).map(drop)
    }

    /// Creates a cluster of one released node, which uses `version`.
    pub(super) fn start_first_node(&self, replicas: &Replicas, version: u32) -> Result<Arc<Slot>> {
        let slot = replicas.add(&["--lead"])?;
        match version {
            // The replica uses `Config::as_first_release`.
            0 => {}
            RELEASED_VERSION => self.create_folder(replicas, &slot)?,
            _ => create_older_folder(replicas, &slot, version)?,
        }

        self.start(replicas, &slot, Build::Released)?;
        Ok(slot)
    }

    /// Creates a cluster of three released voters, which uses `version`.
    pub(super) fn start_three_voters(
        &self,
        replicas: &Replicas,
        version: u32,
    ) -> Result<[Arc<Slot>; 3]> {
        let slots = [
            self.start_first_node(replicas, version)?,
            self.join(replicas, Build::Released)?,
            self.join(replicas, Build::Released)?,
        ];
        for slot in &slots {
            replicas.wait_voter(slot)?;
        }
        Ok(slots)
    }

    /// Starts a new node of `build`, and waits until it has joined.
    pub(super) fn join(&self, replicas: &Replicas, build: Build) -> Result<Arc<Slot>> {
        let slot = replicas.add(&["--join", &replicas.running_addresses()])?;
        self.start(replicas, &slot, build)?;
        Ok(slot)
    }

    /// Lets the released demo-chat create a cluster without commands in the folder of `slot`. Unlike the released
    /// replica, that program selects its first version as a user's program does.
    fn create_folder(&self, replicas: &Replicas, slot: &Slot) -> Result<()> {
        let demo_chat = self.builds.demo_chat(Build::Released);
        let log_dir = replicas.folder.join("creation");
        let mut cluster = Cluster::new(&demo_chat, &log_dir, &[slot.address.port()])?;

        let args = cluster.node_args_mut(1)?;
        args.peers.clear();
        args.address_and_join_list = Some((slot.address.to_string(), None));
        args.data_folder.clone_from(&slot.data_dir);

        cluster.start_all()?;
        let node = cluster.node(1)?;
        wait_for(WAIT_TIMEOUT, || {
            let status = node.status(WAIT_TIMEOUT).ok()?;
            (status.applied >= FIRST_SWITCH_INDEX).then_some(())
        })
        .with_context(|| format!("the new cluster has no version:\n{}", node.log_tail(15)))?;

        cluster.stop(1).map(drop)
    }
}

/// Lets the current replica create a cluster without commands at the library version `version`, as an earlier release
/// did. No released program can select such a version.
fn create_older_folder(replicas: &Replicas, slot: &Slot, version: u32) -> Result<()> {
    let first_version = format!("--first-library-version={version}");
    replicas.start(slot, &["--no-automatic-upgrade", &first_version])?;
    replicas.wait_running(slot)?;
    replicas.wait_until(&format!("{slot} to use version {version}"), || {
        versions::expect_in_use(slot, version).ok()
    })?;
    slot.kill()
}
