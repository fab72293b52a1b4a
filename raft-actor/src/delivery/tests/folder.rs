//! Data folders with a given log, for tests.

use std::fs;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{
    ClusterId, Entry, EntryKind, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta,
    SnapshotWrite, Term,
};
use raft_storage::{Batch, MetadataUpdate, OpenedStore, StoreKind, open_folder};
use tempfile::TempDir;

use crate::delivery::Replica;
use crate::{
    ApplyError, BytesStateMachine, EntryContext, Fatal, FingerprintWriter, SnapshotWriter,
};

const NODE: NodeId = NodeId(1);

/// Counts its commands.
#[derive(Default)]
pub(crate) struct Counter {
    pub(crate) count: u8,
    pub(crate) version: u32,
    /// If this is set, the counter stores its state itself, together with this ledger.
    pub(crate) persisted: Option<Bytes>,
}

impl BytesStateMachine for Counter {
    fn apply(&mut self, _: EntryContext, _: &Bytes) -> Result<Bytes, ApplyError> {
        self.count += 1;
        Ok(Bytes::new())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.count;
        Box::new(move |to| to.write_all(&[count]))
    }

    fn restore(&mut self, from: &mut dyn std::io::Read) -> std::io::Result<()> {
        from.read_exact(std::slice::from_mut(&mut self.count))
    }

    fn supported_version(&self) -> u32 {
        self.version
    }

    fn is_persistent(&self) -> bool {
        self.persisted.is_some()
    }

    fn load_persisted(&mut self) -> std::io::Result<Option<Bytes>> {
        Ok(self.persisted.clone())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

/// Returns the entries of a log with this data, all in `term`.
pub(crate) fn log_of(term: u64, data: impl IntoIterator<Item = Bytes>) -> Vec<Entry> {
    let entry = |(index, data)| Entry::new(Term(term), LogIndex(index), EntryKind::Command, data);
    (1..).zip(data).map(entry).collect()
}

pub(crate) fn command_at(log_time_ms: u64) -> Bytes {
    let command = Bytes::new();
    let mut data = Vec::new();
    crate::ledger::Request::Plain { command }.encode_into(log_time_ms, &mut data);
    data.into()
}

/// Returns a replica with a [`Counter`] that has applied `entries`.
pub(crate) fn replica_after(entries: &[Entry]) -> Replica {
    let mut replica = Replica::new(Some(Box::new(Counter::default())));
    for entry in entries {
        replica
            .apply(entry, &mut crate::delivery::replica::Batch::InMemory)
            .unwrap();
    }
    replica
}

/// Returns a folder whose snapshot covers `covered` of the entries, and whose log lacks the first `removed` ones.
pub(crate) fn folder_of(entries: &[Entry], covered: usize, removed: usize) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut store = open(&folder).store;
    let members = Configuration::of_folders([(NODE, Incarnation(1))]);
    let identity = MetadataUpdate {
        node: Some(NODE),
        known: Some(members.clone()),
        cluster: Some(ClusterId(1)),
        ..MetadataUpdate::default()
    };
    store.record(&identity).unwrap();
    let hard_state = HardState {
        term: entries[entries.len() - 1].id.term,
        voted_for: None,
    };
    let mut batch = Batch::new();
    batch.push(Some(hard_state), None, entries.into());
    store.write(&batch).unwrap();

    if covered > 0 {
        let snapshot = SnapshotMeta {
            last: entries[covered - 1].id,
            configuration: members.into(),
        };
        let state = replica_after(&entries[..covered]).capture_state().unwrap();
        state.write(store.snapshots().as_ref(), &snapshot).unwrap();
        let mut batch = Batch::new();
        batch.push_snapshot(SnapshotWrite {
            snapshot,
            log_start: entries[..removed].last().map_or(LogId::ZERO, |it| it.id),
            replaces_log: false,
        });
        store.write(&batch).unwrap();
    }
    store.close().unwrap();
    folder
}

pub(crate) fn open(folder: &TempDir) -> OpenedStore {
    open_folder(folder, Some(NODE), StoreKind::Segments).unwrap()
}

pub(crate) fn open_with_damaged_snapshot(folder: &TempDir) -> OpenedStore {
    let opened = open(folder);
    for file in fs::read_dir(folder.path().join("snapshots")).unwrap() {
        let path = file.unwrap().path();
        let bytes: Vec<_> = fs::read(&path)
            .unwrap()
            .into_iter()
            .map(|byte| !byte)
            .collect();
        fs::write(path, bytes).unwrap();
    }
    opened
}
