use raft_actor::{ChangeMembership, Config, NodeId, Raft};
async fn example() -> anyhow::Result<()> {
let one = Raft::lead(Config::at("127.0.0.1:7001").data_dir("data/a")).await?;
let two = Raft::join(Config::at("127.0.0.1:7002").data_dir("data/b"), ["127.0.0.1:7001"]).await?;

// As its leader sees it: who is there, how many more may die, and whose fault it is if that is fewer than it could be.
println!("{:?}", two.members().await?.tolerance);
one.change(ChangeMembership::new().remove(NodeId(3)).promote(NodeId(4))).await?;
two.leave().await?;
Ok(())
}
