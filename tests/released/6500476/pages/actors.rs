use actix::prelude::*;
use raft_actor::{Config, Delivered, NodeId, Propose, RaftActor, Subscribe};

struct Printer;

impl Actor for Printer {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Printer {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Self::Context) {
        println!("{} {}", event.index, String::from_utf8_lossy(&event.command));
    }
}

async fn example(config: Config) -> anyhow::Result<()> {
let raft = RaftActor::spawn(config)?;
let printer = Printer.start().recipient::<Delivered>();
raft.send(Subscribe::from_start(printer)).await??;
let committed = raft.send(Propose::new("hello")).await??;
Ok(())
}
