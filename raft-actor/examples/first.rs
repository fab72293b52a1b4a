//! Runs one node of a three-node cluster. The command-line argument is the node's number: 1, 2 or 3. The node listens
//! on that number plus 7000, or plus an optional second argument.

use raft_actor::monitoring::Phase;
use raft_actor::{Config, Position, Raft, Update};

fn main() {
    if let Err(error) = raft_actor::block_on(run_node()) {
        eprintln!("error: {error}");
        std::process::exit(1);
    }
}

async fn run_node() -> Result<(), Box<dyn std::error::Error>> {
    let number = std::env::args()
        .nth(1)
        .and_then(|n| n.parse().ok())
        .ok_or("expected a number: 1, 2 or 3")?;
    let base: u64 = match std::env::args().nth(2) {
        Some(base) => base.parse()?,
        None => 7000,
    };

    let address = |n: u64| format!("127.0.0.1:{}", base + n);
    let config = Config::at(address(number)).cluster([1, 2, 3].map(address));

    eprintln!("waiting for the other nodes");
    let raft = Raft::start(config.data_dir(format!("data/{number}"))).await?;
    let mut node = raft.watch().await?;
    node.wait_for(|node| node.leader.is_some() || matches!(node.phase, Phase::Failed(_)))
        .await?;

    let committed = raft.propose(format!("hello from {number}")).await?;
    println!("committed at {}", committed.index);

    let mut updates = raft.updates(Position::Start).await?;
    loop {
        if let Update::Command { at, command, .. } = updates.recv().await? {
            let text = String::from_utf8_lossy(&command);
            println!("{} {text}", at.index);
        }
    }
}
