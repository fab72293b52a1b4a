use std::{collections::BTreeMap, time::Duration};
use raft_actor::{EntryContext, Position, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Mail(String),
    Sent((u64, u64)),
}

/// The unsent mails. The key of a mail is the term and the index of its command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Outbox(BTreeMap<(u64, u64), String>);

impl SimpleStateMachine for Outbox {
    type Command = Command;
    type Response = ();

    fn apply(&mut self, at: EntryContext, command: Command) {
        match command {
            Command::Mail(text) => self.0.insert((at.term.0, at.index.0), text),
            Command::Sent(key) => self.0.remove(&key),
        };
    }
}

async fn send_mails(raft: &Raft) -> anyhow::Result<()> {
    let outbox = raft.of::<Outbox>();
    let mut changes = outbox.updates(Position::Now).await?; // Before the read, so that no change is missed.
    loop {
        let first = outbox.read(|outbox| outbox.0.iter().next().map(|(key, text)| (*key, text.clone())));
        let Some((key, text)) = first.await?.value else {
            changes.recv().await?;
            continue;
        };
        println!("mail {key:?}: {text}"); // The side effect.
        outbox.apply(&Command::Sent(key)).await?;
    }
}

async fn run_mailer(raft: &Raft) -> anyhow::Result<()> {
    let task = |_term| async move {
        while let Err(error) = send_mails(raft).await {
            eprintln!("retrying: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    Ok(raft.while_leader(task).await?)
}
