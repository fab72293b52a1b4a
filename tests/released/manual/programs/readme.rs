use actix::prelude::*;
use raft_actor::{Config, Delivered, Propose, RaftActor, Shutdown, Subscribe};

struct Printer;
impl Actor for Printer { type Context = Context<Self>; }

impl Handler<Delivered> for Printer {
    type Result = ();
    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) { println!("{} {:?}", event.index, event.command) }
}

#[actix::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init(); // Shows the node's log.
    let id = std::env::args().nth(1).expect("pass 1, 2 or 3").parse()?;
    let base_port: u16 = std::env::var("BASE_PORT")?.parse()?;
    let address = |n: u16| format!("127.0.0.1:{}", base_port + n);
    let config = Config::at(address(id)).cluster([1, 2, 3].map(address)).data_dir(format!("data/{id}"));
    let config = config.propose_timeout(test_support::TIMEOUT);
    let raft = RaftActor::start(config).await?;
    raft.send(Subscribe::from_start(Printer.start().recipient::<Delivered>())).await??;
    println!("{:?}", raft.send(Propose::new(format!("hello from {id}"))).await?);
    tokio::signal::ctrl_c().await?;
    Ok(raft.send(Shutdown).await??)
}
