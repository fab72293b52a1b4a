//! Runs one cluster at a time, and reuses it for consecutive workloads that need the same setup.

use std::path::Path;

use anyhow::{Context as _, Result};

use crate::cluster::{Cluster, Setup};

/// Keeps the cluster of the most recent workload running, so that it can be reused.
#[derive(Default)]
pub(crate) struct ClusterCache {
    current: Option<Cluster>,
    /// Whether a subscriber in any stopped cluster missed a command.
    missed_deliveries: bool,
}

impl ClusterCache {
    /// Returns a warmed-up cluster with this setup. A running cluster with another setup is stopped first.
    pub(crate) fn get_or_start(&mut self, setup: Setup, data: &Path) -> Result<&mut Cluster> {
        if self
            .current
            .as_ref()
            .is_none_or(|cluster| cluster.setup != setup)
        {
            self.stop()?;
            self.current
                .insert(Cluster::start(setup, data)?)
                .warm_up()?;
        }
        self.current.as_mut().context("no cluster is running")
    }

    /// Stops the current cluster. Returns whether all subscribers of all clusters so far received every command.
    pub(crate) fn stop(&mut self) -> Result<bool> {
        if let Some(mut cluster) = self.current.take() {
            self.missed_deliveries |= !cluster.wait_for_deliveries()?;
            cluster.check_balances()?;
            cluster.stop()?;
        }
        Ok(!self.missed_deliveries)
    }
}
