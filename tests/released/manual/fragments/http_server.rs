use raft_actor::{Raft, StateMachine};
use raft_http::{Access, Api, HttpConfig};

async fn serve<Store: StateMachine>(raft: &Raft) -> anyhow::Result<()> {
    let config = HttpConfig::new("0.0.0.0:8001").tls("node.pem", "node.key").access(Access::new().token_file("tokens"));
    raft_http::serve(config, raft, Api::of::<Store>()).await?;
    Ok(())
}
