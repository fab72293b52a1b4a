//! Three nodes agree on one value: where to have dinner.
//!
//! Each node proposes a restaurant at the same time. Every node applies the proposals in the same order, and the state
//! machine keeps the first one, so all nodes get the same result. The result stays the same when the leader stops, and
//! when all nodes restart.

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use raft_actor::testing::TestCluster;
use raft_actor::{EntryContext, NodeId, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};

/// Three nodes agree on where to have dinner.
#[derive(Parser)]
#[command(name = "dinner")]
struct Args;

/// The restaurant, or `None` before the first proposal.
#[derive(Default, Serialize, Deserialize)]
struct Dinner(Option<String>);

impl SimpleStateMachine for Dinner {
    /// The proposed restaurant.
    type Command = String;
    /// The restaurant that was proposed first.
    type Response = String;

    fn apply(&mut self, _: EntryContext, proposed: String) -> String {
        self.0.get_or_insert(proposed).clone()
    }
}

/// Starts three nodes in this process. Each has its own address and data folder, as it would on a machine of its own.
async fn start(cluster: &TestCluster) -> Result<Vec<(NodeId, Raft)>> {
    let mut nodes = Vec::new();
    for id in [1, 2, 3].map(NodeId) {
        let config = cluster.config(id);
        nodes.push((id, Raft::start_with(config, Dinner::default()).await?));
    }
    Ok(nodes)
}

async fn propose((id, node): &(NodeId, Raft), restaurant: &str) -> Result<String> {
    let result = node.of::<Dinner>().apply(&restaurant.to_owned()).await?;
    println!("node {id} proposed {restaurant}, result: {result}");
    Ok(result)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    Args::parse();
    // `TestCluster` provides the settings of three nodes, with temporary data folders.
    let cluster = TestCluster::new(3)?;

    let mut nodes = start(&cluster).await?;
    let (one, two, three) = tokio::try_join!(
        propose(&nodes[0], "the noodle bar"),
        propose(&nodes[1], "the pizzeria"),
        propose(&nodes[2], "the taverna"),
    )?;
    let mut results = vec![one, two, three];

    // The other two nodes are a majority, so they continue with a new leader. The result does not change.
    let (_, first) = &nodes[0];
    let mut view = first.watch().await?;
    let leader = view.wait_for(|view| view.leader.is_some()).await?.leader;
    let position = nodes
        .iter()
        .position(|(id, _)| Some(*id) == leader)
        .context("the leader is not one of the three nodes")?;

    let (id, node) = nodes.remove(position);
    node.shutdown().await?;
    println!("stopped the leader, node {id}");
    results.push(propose(&nodes[0], "the bakery").await?);

    // The result is on disk, so it also survives a restart of all nodes.
    for (_, node) in &nodes {
        node.shutdown().await?;
    }
    println!("restarting all nodes");
    let nodes = start(&cluster).await?;

    for (id, node) in &nodes {
        let read = node.of::<Dinner>().read(|dinner| dinner.0.clone()).await?;
        let restaurant = read.value.context("the result was lost")?;
        println!("node {id} reads: {restaurant}");
        results.push(restaurant);
    }

    for (_, node) in &nodes {
        node.shutdown().await?;
    }

    ensure!(
        results.iter().all(|result| *result == results[0]),
        "the nodes have different results: {results:?}"
    );
    println!("all nodes agree on {}", results[0]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::{Rng, check};

    use super::*;

    fn check_replication(seeds: u64) {
        // Without this line, each run tries other commands.
        fastrand::seed(1);

        let restaurant = |rng: &mut Rng| format!("restaurant {}", rng.u8(..3));
        check(Dinner::default, restaurant, |dinner| dinner.0.clone())
            .seeds(seeds)
            .run();
    }

    #[test]
    fn the_choice_is_replicated_correctly() {
        check_replication(20);
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn the_choice_is_replicated_correctly() {
            super::check_replication(200);
        }
    }
}
