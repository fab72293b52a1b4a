use std::{collections::BTreeMap, io};
use raft_actor::{ApplyError, At, Capture, Config, NodeId, Raft, StateMachine, capture, restored};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Request {
    Set { key: String, value: String },
}

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl StateMachine for Store {
    type Command = Request;
    type Response = Option<String>;

    fn apply(&mut self, _: At, request: Request) -> Result<Option<String>, ApplyError> {
        match request {
            Request::Set { key, value } => Ok(self.0.insert(key, value)),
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

async fn first(config: Config) -> anyhow::Result<()> {
    let raft = Raft::lead_with(config, Store::default()).await?;
    let request = Request::Set { key: "a".into(), value: "1".into() };
    raft.apply::<Store>(&request).await?;
    Ok(raft.ended().await?)
}

async fn second(config: Config) -> anyhow::Result<()> {
    let raft = Raft::join_with(config, ["127.0.0.1:7001"], Store::default()).await?;
    // On any node, as of all that was acknowledged before.
    let read = raft.read(|store: &Store| store.0.get("a").cloned()).await?;
    println!("{:?}", read.value);
    raft.set_priority(NodeId(1), 10).await?;
    raft.leave().await?;
    Ok(())
}
const _: fn() = || drop((first(Config::at("127.0.0.1:7001")), second(Config::at("127.0.0.1:7002"))));
