//! A file on the simulated disk. It keeps both its current contents and its contents as of the last sync.
//!
//! Invariant: all bytes beyond a file's size are zero, so growing it again exposes no old data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{DataLoss, PAGE_BYTES};
use crate::random::Random;

/// The number of bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

type Page = Arc<[u8; PAGE_BYTES]>;

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    pages: BTreeMap<u64, Page>,
    size: u64,
    synced_pages: BTreeMap<u64, Page>,
    synced_size: u64,
    dirty_pages: BTreeSet<u64>,
    /// The resizes since the last sync, each as (position in the journal, new size).
    unsynced_resizes: Vec<(usize, u64)>,
}

impl File {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// The number of unsynced pages.
    pub(super) fn dirty_page_count(&self) -> usize {
        self.dirty_pages.len()
    }

    pub(super) fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let end = (offset + length as u64).min(self.size);
        let mut bytes = vec![0; end.saturating_sub(offset) as usize];
        let mut done = 0;
        while done < bytes.len() {
            let (page, at) = page_and_offset(offset + done as u64);
            let piece = (PAGE_BYTES - at).min(bytes.len() - done);
            if let Some(page) = self.pages.get(&page) {
                bytes[done..done + piece].copy_from_slice(&page[at..at + piece]);
            }
            done += piece;
        }
        bytes
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let mut done = 0;
        while done < bytes.len() {
            let (number, at) = page_and_offset(offset + done as u64);
            let piece = (PAGE_BYTES - at).min(bytes.len() - done);
            let page = self.pages.entry(number).or_insert_with(zeroed_page);
            Arc::make_mut(page)[at..at + piece].copy_from_slice(&bytes[done..done + piece]);
            self.dirty_pages.insert(number);
            done += piece;
        }
        self.size = self.size.max(offset + bytes.len() as u64);
    }

    /// Sets the length. `at` is the position of this change in the journal.
    pub(super) fn resize(&mut self, at: usize, size: u64) {
        if size < self.size {
            truncate(&mut self.pages, size);
            let (last, _) = page_and_offset(size);
            self.dirty_pages.retain(|page| *page <= last);
            if self.pages.contains_key(&last) {
                self.dirty_pages.insert(last);
            }
        }
        self.size = size;
        self.unsynced_resizes.push((at, size));
    }

    pub(super) fn sync(&mut self) {
        if self.size < self.synced_size {
            truncate(&mut self.synced_pages, self.size);
        }
        for number in std::mem::take(&mut self.dirty_pages) {
            if let Some(page) = self.pages.get(&number) {
                self.synced_pages.insert(number, Arc::clone(page));
            }
        }
        self.synced_size = self.size;
        self.unsynced_resizes.clear();
    }

    /// Simulates a failed sync: marks the dirty pages as clean without making them durable.
    pub(super) fn fail_sync(&mut self) {
        self.dirty_pages.clear();
    }

    /// Applies a power loss in which the first `durable` journal records survive. Returns the number of pages that
    /// were lost or torn.
    pub(super) fn apply_power_loss(
        &mut self,
        loss: DataLoss,
        durable: usize,
        random: &mut Random,
    ) -> usize {
        let mut pages = std::mem::take(&mut self.synced_pages);
        let mut size = self.synced_size;
        for (_, given) in self.unsynced_resizes.iter().filter(|(at, _)| *at < durable) {
            truncate(&mut pages, *given);
            size = *given;
        }

        let dirty = std::mem::take(&mut self.dirty_pages);
        let whole = match loss {
            DataLoss::Nothing => dirty.len(),
            DataLoss::TrailingPages => random.below(dirty.len() as u64 + 1) as usize,
            _ => 0,
        };
        // The share of surviving pages or sectors varies from 10% to 90%.
        let of_ten = 1 + random.below(9);

        let mut lost = 0;
        for (nth, number) in dirty.into_iter().enumerate() {
            let Some(written) = self.pages.get(&number) else {
                continue;
            };
            let sectors = match loss {
                _ if nth < whole => u8::MAX,
                DataLoss::RandomPages if random.below(10) < of_ten => u8::MAX,
                DataLoss::RandomSectors => (0..8).fold(0, |bits, at| {
                    bits | u8::from(random.below(10) < of_ten) << at
                }),
                _ => 0,
            };
            lost += usize::from(sectors != u8::MAX);

            let mut reaches = 0;
            for sector in (0..PAGE_BYTES / SECTOR_BYTES).filter(|sector| sectors >> sector & 1 == 1)
            {
                let from = sector * SECTOR_BYTES;
                let to = (sector + 1) * SECTOR_BYTES;
                let page = pages.entry(number).or_insert_with(zeroed_page);
                Arc::make_mut(page)[from..to].copy_from_slice(&written[from..to]);
                reaches = to;
            }
            if reaches > 0 {
                let end = number * PAGE_BYTES as u64 + reaches as u64;
                size = size.max(end.min(self.size));
            }
        }

        // The new size may have reached the disk without the data.
        let grown = match loss {
            DataLoss::All => false,
            DataLoss::Nothing => true,
            _ => random.below(2) == 0,
        };
        if grown {
            size = size.max(self.size);
        }
        truncate(&mut pages, size);

        *self = Self {
            pages: pages.clone(),
            size,
            synced_pages: pages,
            synced_size: size,
            ..Self::default()
        };
        lost
    }
}

/// Discards all bytes from offset `size` on.
fn truncate(pages: &mut BTreeMap<u64, Page>, size: u64) {
    let (last, at) = page_and_offset(size);
    pages.split_off(&(last + u64::from(at > 0)));
    if at > 0
        && let Some(page) = pages.get_mut(&last)
    {
        Arc::make_mut(page)[at..].fill(0);
    }
}

fn page_and_offset(offset: u64) -> (u64, usize) {
    let page = PAGE_BYTES as u64;
    (offset / page, (offset % page) as usize)
}

fn zeroed_page() -> Page {
    Arc::new([0; PAGE_BYTES])
}
