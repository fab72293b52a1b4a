use raft_actor::{StateMachine, testing::TestCluster};

async fn fail_over<M: StateMachine + Default>(command: &M::Command) -> anyhow::Result<()> {
    let mut cluster = TestCluster::new(3)?.start_with(M::default).await?;
    let old = cluster.leader().await?;
    cluster.kill(old).await?;

    let new = cluster.leader().await?;
    cluster.node(new).of::<M>().apply(command).await?;
    cluster.restart(old).await?;
    Ok(())
}
