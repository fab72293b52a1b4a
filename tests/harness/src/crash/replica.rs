//! A replica whose data folder is a simulated disk.

use std::fs;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result};
use processes::lock;

use super::disk::{DataLoss, Disk};
use super::fuse::MountedDisk;
use crate::random::Random;
use crate::replicas::slot::Slot;

pub(crate) struct MountedReplica {
    pub(crate) slot: Arc<Slot>,
    pub(crate) disk: Arc<Mutex<Disk>>,
    mounted: Option<MountedDisk>,
}

impl MountedReplica {
    pub(crate) fn mount(slot: Arc<Slot>) -> Result<Self> {
        fs::create_dir(&slot.data_dir)?;
        let disk = Arc::new(Mutex::new(match slot.number {
            1 => Disk::default(),
            _ => Disk::with_unordered_names(),
        }));
        let mounted = Some(MountedDisk::mount(Arc::clone(&disk), &slot.data_dir)?);
        Ok(Self {
            slot,
            disk,
            mounted,
        })
    }

    /// Discards unsynced data of the stopped node.
    pub(crate) fn lose_unsynced_data(&mut self, random: &mut Random) -> Result<String> {
        let loss = match random.below(2) {
            0 => DataLoss::All,
            _ => random.pick(&[
                DataLoss::TrailingPages,
                DataLoss::RandomPages,
                DataLoss::RandomSectors,
            ]),
        };
        self.restore_power(loss, random)
    }

    /// Turns the disk on again after `loss`. Mounting it again also empties the kernel's cache.
    pub(crate) fn restore_power(&mut self, loss: DataLoss, random: &mut Random) -> Result<String> {
        self.mounted.take().context("mounted")?.unmount()?;
        let lost = lock(&self.disk).apply_power_loss(loss, random);
        self.mounted = Some(MountedDisk::mount(
            Arc::clone(&self.disk),
            &self.slot.data_dir,
        )?);
        Ok(lost)
    }
}
