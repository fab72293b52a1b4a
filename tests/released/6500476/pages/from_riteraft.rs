use std::{collections::BTreeMap, io};
use raft_actor::{ApplyError, At, Capture, Config, Raft, StateMachine, capture, restored};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Message {
    Insert { key: u64, value: String },
}

#[derive(Default)]
struct Store(BTreeMap<u64, String>);

impl StateMachine for Store {
    type Command = Message;
    type Response = Option<String>;

    fn apply(&mut self, _: At, message: Message) -> Result<Option<String>, ApplyError> {
        match message {
            Message::Insert { key, value } => Ok(self.0.insert(key, value)),
        }
    }
    fn snapshot(&self) -> Capture {
        capture(self.0.clone())
    }
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0 = restored(from)?;
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut args = std::env::args().skip(1);
    let address = args.next().unwrap_or("127.0.0.1:7001".into());
    let config = Config::at(&address).data_dir(format!("data/{address}"));
    let raft = match args.next() {
        Some(peer) => Raft::join_with(config, [peer], Store::default()).await?,
        None => Raft::lead_with(config, Store::default()).await?,
    };

    let value = "one".to_owned();
    raft.apply::<Store>(&Message::Insert { key: 1, value }).await?;
    let read = raft.read(|store: &Store| store.0.get(&1).cloned()).await?;
    println!("{:?}", read.value);
    Ok(raft.ended().await?)
}
