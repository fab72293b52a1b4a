use std::{collections::HashMap, io, sync::Arc};
use raft_actor::{ApplyError, EntryContext, Raft, SnapshotWriter, StateMachine};
use raft_actor::{Fatal, FingerprintWriter, block_on, fingerprint_of, read_snapshot, write_snapshot};

/// The time of each page's last visit.
#[derive(Clone, Default)]
struct Store(Arc<tokio::sync::RwLock<HashMap<String, u64>>>);

impl StateMachine for Store {
    type Command = String;
    type Response = Option<u64>;

    fn apply(&mut self, at: EntryContext, page: String) -> Result<Option<u64>, ApplyError> {
        let now = at.unix_time_ms().ok_or_else(|| ApplyError::new("no time of day yet"))?;
        block_on(async { Ok(self.0.write().await.insert(page, now)) })
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&*block_on(self.0.read()))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        *block_on(self.0.write()) = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(&*block_on(self.0.read()))))
    }
}

async fn visit(raft: &Raft, store: &Store, page: String) -> anyhow::Result<Option<u64>> {
    raft.apply::<Store>(&page).await?;
    raft.read_index().await?;
    Ok(store.0.read().await.get(&page).copied())
}
