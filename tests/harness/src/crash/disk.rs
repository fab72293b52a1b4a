//! A simulated disk that loses unsynced data: it models what a file system contains after a power loss.
//!
//! It gives the guarantees of ext4 (ordered journal, data in writeback or ordered mode) and no more:
//! - `fsync` and `fdatasync` make a file's contents, its size and the name it was created with durable.
//! - Creating, renaming, removing and resizing are journaled in order. A power loss keeps a prefix of the journal, at
//!   least as much as the last sync of an affected file or folder required.
//! - Each unsynced page (or 512-byte sector) survives or is lost independently, in any order. A file that grew without
//!   a sync may or may not have its new size, with zeros where pages were lost.
//!
//! Two more faults can be switched on:
//! - [Unordered names](Disk::with_unordered_names), which is all that POSIX promises. A change to a directory entry is
//!   durable only after its folder is synced. A power loss keeps any subset of the unsynced changes.
//! - A [failed sync](Disk::set_failing_sync). As on Linux, the pages stay readable and count as clean, so no later sync
//!   writes them.
//!
//! Invariant: after a power loss, the surviving bytes become the synced state, and no other state is carried over.

mod file;

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::io::Errno;

use crate::random::Random;
use file::File;

/// The size in bytes of the pages in which unsynced data is tracked.
pub const PAGE_BYTES: usize = 4096;
/// The inode number of the root folder.
pub const ROOT_INODE: u64 = 1;

type FolderEntries = BTreeMap<String, u64>;

/// Which unsynced data a power loss discards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLoss {
    /// All unsynced data is lost.
    All,
    /// No data is lost, as if everything had just been written back.
    Nothing,
    /// Each file loses all dirty pages after a randomly chosen page.
    TrailingPages,
    /// A random subset of the dirty pages is lost.
    RandomPages,
    /// A random subset of the dirty sectors is lost.
    RandomSectors,
}

impl DataLoss {
    /// All kinds of data loss, so that a test can choose one at random.
    pub const KINDS: [Self; 5] = [
        Self::All,
        Self::Nothing,
        Self::TrailingPages,
        Self::RandomPages,
        Self::RandomSectors,
    ];
}

/// The metadata of a file or folder that `stat` returns.
#[derive(Clone, Copy, Debug)]
pub struct Attributes {
    /// Whether this is a folder rather than a regular file.
    pub is_folder: bool,
    /// The length in bytes; 0 for a folder.
    pub size: u64,
    /// The Unix permission bits.
    pub mode: u16,
    /// The number of names that lead to the inode. The kernel refuses a new hard link if this number is 0.
    pub link_count: u32,
}

#[derive(Clone, Debug)]
enum InodeContent {
    Folder(FolderEntries),
    File(File),
}

#[derive(Clone, Debug)]
struct Inode {
    mode: u16,
    link_count: u32,
    content: InodeContent,
    /// The journal length after this inode's last change. A sync commits the journal up to that length.
    journal_len_at_change: usize,
    /// The length of the journal when this inode was last synced.
    journal_len_at_sync: usize,
}

/// A journal record: one change of a name or size.
#[derive(Clone, Debug)]
enum JournalRecord {
    Create(u64, String, u64),
    Remove(u64, String),
    /// A rename. The fields are the old folder and name, the new folder and name, and the renamed inode.
    Rename(u64, String, u64, String, u64),
    /// A change of a file's size. The new size is stored in the [`File`].
    Resize,
}

/// An in-memory file system that tracks which of its data is durable. Files and folders are addressed by inode number.
#[derive(Clone, Debug)]
pub struct Disk {
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    /// The contents of the folders before the first change in the journal.
    durable_folders: BTreeMap<u64, FolderEntries>,
    journal: Vec<JournalRecord>,
    /// The number of journal records that are durable.
    durable_record_count: usize,
    call_count: u64,
    power_off_at_call: Option<u64>,
    is_powered_off: bool,
    ignores_syncs: bool,
    has_unordered_names: bool,
    sync_count: u64,
    failing_sync_number: Option<u64>,
    reused_log_count: u64,
    /// How long the mounted file system waits before it syncs a file.
    pub sync_delay: Duration,
}

impl Default for Disk {
    fn default() -> Self {
        let root = Inode {
            mode: 0o755,
            link_count: 1,
            content: InodeContent::Folder(FolderEntries::new()),
            journal_len_at_change: 0,
            journal_len_at_sync: 0,
        };
        Self {
            inodes: [(ROOT_INODE, root)].into(),
            next_inode: ROOT_INODE + 1,
            durable_folders: [(ROOT_INODE, FolderEntries::new())].into(),
            journal: Vec::new(),
            durable_record_count: 0,
            call_count: 0,
            power_off_at_call: None,
            is_powered_off: false,
            ignores_syncs: false,
            has_unordered_names: false,
            sync_count: 0,
            failing_sync_number: None,
            reused_log_count: 0,
            sync_delay: Duration::ZERO,
        }
    }
}

/// The result of a file system call. The error is `EIO` if the power is off or a sync fails.
type CallResult<T> = Result<T, Errno>;

impl Disk {
    /// Creates an empty disk on which a directory entry is durable only after its folder is synced.
    #[must_use]
    pub fn with_unordered_names() -> Self {
        Self {
            has_unordered_names: true,
            ..Self::default()
        }
    }

    /// Makes the sync with this number fail, counting from 1. `None` disables the fault.
    pub fn set_failing_sync(&mut self, number: Option<u64>) {
        self.failing_sync_number = number;
    }

    /// The number of syncs so far.
    #[must_use]
    pub fn sync_count(&self) -> u64 {
        self.sync_count
    }
    /// Schedules a power loss just before the `calls`-th call from now, counting only calls that change or sync data.
    pub fn power_off_after_calls(&mut self, calls: u64) {
        self.power_off_at_call = Some(self.call_count + calls.max(1));
    }

    /// Turns the power off now. All calls fail until [`Self::apply_power_loss`] is called.
    pub fn power_off(&mut self) {
        self.is_powered_off = true;
    }

    /// Whether the power has failed.
    #[must_use]
    pub fn is_powered_off(&self) -> bool {
        self.is_powered_off
    }

    /// Returns the number of file system calls so far that changed or synced data.
    #[must_use]
    pub fn call_count(&self) -> u64 {
        self.call_count
    }

    /// Returns how many times a log file was renamed in order to be reused.
    #[must_use]
    pub fn reused_log_count(&self) -> u64 {
        self.reused_log_count
    }

    /// Makes all syncs until the next power loss report success without doing anything.
    pub fn ignore_syncs(&mut self) {
        self.ignores_syncs = true;
    }

    fn count_call(&mut self) -> CallResult<()> {
        self.call_count += 1;
        self.is_powered_off |= self.power_off_at_call == Some(self.call_count);
        self.check_power()
    }

    fn check_power(&self) -> CallResult<()> {
        if self.is_powered_off {
            Err(Errno::IO)
        } else {
            Ok(())
        }
    }

    fn inode(&self, number: u64) -> CallResult<&Inode> {
        self.inodes.get(&number).ok_or(Errno::NOENT)
    }

    fn folder(&self, number: u64) -> CallResult<&FolderEntries> {
        match &self.inode(number)?.content {
            InodeContent::Folder(folder) => Ok(folder),
            InodeContent::File(_) => Err(Errno::INVAL),
        }
    }

    fn folder_mut(&mut self, number: u64) -> CallResult<&mut FolderEntries> {
        match self.inodes.get_mut(&number).map(|inode| &mut inode.content) {
            Some(InodeContent::Folder(folder)) => Ok(folder),
            Some(InodeContent::File(_)) => Err(Errno::INVAL),
            None => Err(Errno::NOENT),
        }
    }

    fn file_mut(&mut self, number: u64) -> CallResult<&mut File> {
        match self.inodes.get_mut(&number).map(|inode| &mut inode.content) {
            Some(InodeContent::File(file)) => Ok(file),
            Some(InodeContent::Folder(_)) => Err(Errno::INVAL),
            None => Err(Errno::NOENT),
        }
    }

    fn add_links(&mut self, number: u64, count: i32) {
        if let Some(inode) = self.inodes.get_mut(&number) {
            inode.link_count = inode.link_count.saturating_add_signed(count);
        }
    }

    fn append_to_journal(&mut self, change: JournalRecord, affected: &[u64]) {
        self.journal.push(change);
        for number in affected {
            if let Some(inode) = self.inodes.get_mut(number) {
                inode.journal_len_at_change = self.journal.len();
            }
        }
    }

    /// Returns the inode number of `name` in the folder `parent`.
    pub fn lookup(&self, parent: u64, name: &str) -> CallResult<u64> {
        self.check_power()?;
        self.folder(parent)?.get(name).copied().ok_or(Errno::NOENT)
    }

    /// Returns the metadata of an inode.
    pub fn attributes(&self, number: u64) -> CallResult<Attributes> {
        self.check_power()?;
        let inode = self.inode(number)?;
        let (is_folder, size) = match &inode.content {
            InodeContent::Folder(_) => (true, 0),
            InodeContent::File(file) => (false, file.size()),
        };
        Ok(Attributes {
            is_folder,
            size,
            mode: inode.mode,
            link_count: inode.link_count,
        })
    }

    /// Returns the names in a folder, with their inode numbers.
    pub fn list_folder(&self, number: u64) -> CallResult<Vec<(String, u64)>> {
        self.check_power()?;
        Ok(self.folder(number)?.clone().into_iter().collect())
    }

    /// Creates a file or a folder, and returns its inode number.
    pub fn create(
        &mut self,
        parent: u64,
        name: &str,
        is_folder: bool,
        mode: u16,
    ) -> CallResult<u64> {
        let number = self.next_inode;
        let content = if is_folder {
            InodeContent::Folder(FolderEntries::new())
        } else {
            InodeContent::File(File::default())
        };
        self.next_inode += 1;
        let inode = Inode {
            mode,
            link_count: 0,
            content,
            journal_len_at_change: 0,
            journal_len_at_sync: 0,
        };
        self.inodes.insert(number, inode);
        self.link(number, parent, name)
    }

    /// Creates a hard link to an inode, and returns the inode number.
    pub fn link(&mut self, number: u64, parent: u64, name: &str) -> CallResult<u64> {
        self.count_call()?;
        let folder = self.folder_mut(parent)?;
        if folder.contains_key(name) {
            return Err(Errno::EXIST);
        }
        folder.insert(name.to_owned(), number);
        self.add_links(number, 1);
        let change = JournalRecord::Create(parent, name.to_owned(), number);
        self.append_to_journal(change, &[parent, number]);
        Ok(number)
    }

    /// Removes `name` from the folder `parent`. The inode remains usable through open handles.
    pub fn remove(&mut self, parent: u64, name: &str, is_folder: bool) -> CallResult<()> {
        self.count_call()?;
        let number = *self.folder(parent)?.get(name).ok_or(Errno::NOENT)?;
        match (&self.inode(number)?.content, is_folder) {
            (InodeContent::Folder(folder), true) if !folder.is_empty() => {
                return Err(Errno::NOTEMPTY);
            }
            (InodeContent::Folder(_), true) | (InodeContent::File(_), false) => {}
            _ => return Err(Errno::INVAL),
        }
        self.folder_mut(parent)?.remove(name);
        self.add_links(number, -1);
        self.append_to_journal(JournalRecord::Remove(parent, name.to_owned()), &[parent]);
        Ok(())
    }

    /// Renames a file or folder. An existing entry with the new name is replaced.
    pub fn rename(&mut self, from: u64, name: &str, to: u64, new_name: &str) -> CallResult<()> {
        self.count_call()?;
        self.reused_log_count += u64::from(name.ends_with(".log") || name.ends_with(".segment"));
        let number = self.folder_mut(from)?.remove(name).ok_or(Errno::NOENT)?;
        if let Some(replaced) = self.folder_mut(to)?.insert(new_name.to_owned(), number) {
            self.add_links(replaced, -1);
        }
        let change = JournalRecord::Rename(from, name.to_owned(), to, new_name.to_owned(), number);
        self.append_to_journal(change, &[from, to]);
        Ok(())
    }

    /// Sets the permission bits.
    pub fn set_mode(&mut self, number: u64, mode: u16) -> CallResult<()> {
        self.count_call()?;
        self.inodes.get_mut(&number).ok_or(Errno::NOENT)?.mode = mode;
        Ok(())
    }

    /// Sets a file's length.
    pub fn resize(&mut self, number: u64, size: u64) -> CallResult<()> {
        self.count_call()?;
        let at = self.journal.len();
        let file = self.file_mut(number)?;
        file.resize(at, size);
        self.append_to_journal(JournalRecord::Resize, &[number]);
        Ok(())
    }

    /// Reads up to `length` bytes, including unsynced data.
    pub fn read(&mut self, number: u64, offset: u64, length: usize) -> CallResult<Vec<u8>> {
        self.check_power()?;
        Ok(self.file_mut(number)?.read(offset, length))
    }

    /// Writes to the page cache. The data is not durable until the file is synced.
    pub fn write(&mut self, number: u64, offset: u64, bytes: &[u8]) -> CallResult<()> {
        self.count_call()?;
        self.file_mut(number)?.write(offset, bytes);
        Ok(())
    }

    /// Makes a file's contents or a folder's names durable.
    pub fn sync(&mut self, number: u64) -> CallResult<()> {
        self.count_call()?;
        if self.ignores_syncs {
            return Ok(());
        }
        let inode = self.inodes.get_mut(&number).ok_or(Errno::NOENT)?;
        self.sync_count += 1;
        if self.failing_sync_number == Some(self.sync_count) {
            if let InodeContent::File(file) = &mut inode.content {
                file.fail_sync();
            }
            return Err(Errno::IO);
        }
        inode.journal_len_at_sync = self.journal.len();
        if !self.has_unordered_names {
            self.durable_record_count = self.durable_record_count.max(inode.journal_len_at_change);
        }
        if let InodeContent::File(file) = &mut inode.content {
            file.sync();
        }
        Ok(())
    }

    /// Discards unsynced data as `loss` specifies, and restores the power. Returns a description of what survived.
    pub fn apply_power_loss(&mut self, loss: DataLoss, random: &mut Random) -> String {
        let open = self.journal.len() - self.durable_record_count;
        let kept = match loss {
            DataLoss::All => 0,
            DataLoss::Nothing => open,
            DataLoss::TrailingPages | DataLoss::RandomPages | DataLoss::RandomSectors => {
                random.below(open as u64 + 1) as usize
            }
        };

        let journal = std::mem::take(&mut self.journal);
        let mut folders = std::mem::take(&mut self.durable_folders);
        let durable = self.durable_record_count + kept;
        for (at, change) in journal.into_iter().enumerate() {
            let survives = match change {
                JournalRecord::Create(folder, ..)
                | JournalRecord::Remove(folder, _)
                | JournalRecord::Rename(_, _, folder, ..)
                    if self.has_unordered_names =>
                {
                    let is_synced = self
                        .inode(folder)
                        .is_ok_and(|folder| at < folder.journal_len_at_sync);
                    is_synced || random.below(open as u64) < kept as u64
                }
                _ => at < durable,
            };
            if !survives {
                continue;
            }

            match change {
                JournalRecord::Create(parent, name, number) => {
                    if self.folder(number).is_ok() {
                        folders.insert(number, FolderEntries::new());
                    }
                    folders.entry(parent).or_default().insert(name, number);
                }
                JournalRecord::Remove(parent, name) => {
                    folders.entry(parent).or_default().remove(&name);
                }
                JournalRecord::Rename(from, name, to, new_name, number) => {
                    folders.entry(from).or_default().remove(&name);
                    folders.entry(to).or_default().insert(new_name, number);
                }
                JournalRecord::Resize => {}
            }
        }

        let mut dirty = 0;
        let mut lost = 0;
        let mut reached = vec![ROOT_INODE];
        let mut inodes = BTreeMap::<u64, Inode>::new();
        while let Some(number) = reached.pop() {
            let Some(mut inode) = self.inodes.remove(&number) else {
                inodes.entry(number).and_modify(|seen| seen.link_count += 1);
                continue;
            };
            inode.link_count = 1;
            inode.journal_len_at_change = 0;
            inode.journal_len_at_sync = 0;
            match &mut inode.content {
                InodeContent::Folder(folder) => {
                    *folder = folders.get(&number).cloned().unwrap_or_default();
                    reached.extend(folder.values());
                }
                InodeContent::File(file) => {
                    dirty += file.dirty_page_count();
                    lost += file.apply_power_loss(loss, durable, random);
                }
            }
            inodes.insert(number, inode);
        }

        folders.retain(|number, _| inodes.contains_key(number));
        self.inodes = inodes;
        self.durable_folders = folders;
        self.durable_record_count = 0;
        self.power_off_at_call = None;
        self.is_powered_off = false;
        self.ignores_syncs = false;

        format!(
            "{loss:?}: {kept} of {open} name and size changes kept, {lost} of {dirty} dirty pages lost or torn"
        )
    }
}

#[cfg(test)]
mod tests;
