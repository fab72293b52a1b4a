use raft_actor::{Event, Position, Raft};
async fn example(raft: Raft) -> anyhow::Result<()> {
let mut events = raft.subscribe(Position::Cursor("mailer".into())).await?;
loop {
    match events.recv().await? {
        Event::Delivered(event) => println!("{} again: {}", event.index, event.replay),
        Event::Snapshot(mut state) => drop(std::io::copy(&mut state, &mut std::io::stdout())?),
        Event::Gap { from, first } => println!("nothing is left from {from} to {first}"),
    }
}
}
