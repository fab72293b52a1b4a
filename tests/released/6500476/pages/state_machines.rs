use std::{collections::BTreeMap, io};
use raft_actor::{ApplyError, At, Capture, Config, Raft, StateMachine, capture, restored};

#[derive(Default)]
struct Store(BTreeMap<String, u64>);

impl StateMachine for Store {
    type Command = (String, u64);
    type Response = Option<u64>;

    fn apply(&mut self, _: At, (key, value): (String, u64)) -> Result<Option<u64>, ApplyError> {
        Ok(self.0.insert(key, value))
    }
    fn snapshot(&self) -> Capture {
        capture(self.0.clone())
    }
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = restored(from)?;
        Ok(())
    }
}

async fn example(config: Config) -> anyhow::Result<()> {
let raft = Raft::start_with(config, Store::default()).await?;
let before = raft.apply::<Store>(&("answer".into(), 42)).await?;

// On any node: sees all that was acknowledged to anybody before. `read_stale` costs nothing, and may be behind.
let read = raft.read(|store: &Store| store.0.get("answer").copied()).await?;
println!("{:?}, as of entry {}", read.value, read.index);
Ok(())
}
