use raft_actor::{Config, NodeId, Position, Raft};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let id: u64 = std::env::args().nth(1).unwrap_or_default().parse()?;
    let peers = (1..=3).map(|n| (NodeId(n), format!("127.0.0.1:{}", 7000 + n)));
    let config = Config::new(NodeId(id)).peers(peers).data_dir(format!("data/{id}"));

    let raft = Raft::start(config).await?;
    let (to_raft, mut from_raft) = raft.channels(Position::Start).await?;

    to_raft.send("hello").await?;
    loop {
        let message = from_raft.recv().await?;
        println!("{} {:?}", message.index, message.command);
    }
}
