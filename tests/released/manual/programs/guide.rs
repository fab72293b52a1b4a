use std::collections::BTreeMap;
use raft_actor::{Config, EntryContext, Position, Raft, SimpleStateMachine};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Store(BTreeMap<String, u64>);

impl SimpleStateMachine for Store {
    type Command = (String, u64);
    type Response = Option<u64>;

    fn apply(&mut self, _: EntryContext, (key, value): (String, u64)) -> Option<u64> {
        self.0.insert(key, value)
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let number: u64 = std::env::args().nth(1).expect("pass 1, 2 or 3").parse()?;
    let base_port: u64 = std::env::var("BASE_PORT")?.parse()?;
    let address = |n: u64| format!("127.0.0.1:{}", base_port + n);
    let config = Config::at(address(number)).cluster([1, 2, 3].map(address)).data_dir(format!("store/{number}"));
    let config = config.propose_timeout(test_support::TIMEOUT);
    let raft = Raft::start_with(config, Store::default()).await?;
    let store = raft.of::<Store>();

    store.apply(&(format!("node {number}"), 42)).await?;
    println!("{} keys", store.read(|store| store.0.len()).await?.value);

    let mut updates = store.updates(Position::Start).await?;
    loop {
        tokio::select! {
            applied = updates.recv_applied() => println!("{:?}", applied?),
            _ = tokio::signal::ctrl_c() => return Ok(raft.shutdown().await?),
        }
    }
}
