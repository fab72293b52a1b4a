use std::collections::BTreeMap;
use raft_actor::{EntryContext, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Mail(String),
    Sent((u64, u64)),
}

/// The unsent mails. The key of a mail is the term and the index of its command.
#[derive(Default, Serialize, Deserialize)]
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
    loop {
        let first = outbox.wait_for(|outbox| outbox.0.first_key_value().map(|(key, text)| (*key, text.clone())));
        let (key, text) = first.await?.value;
        println!("mail {key:?}: {text}"); // The side effect.
        outbox.apply(&Command::Sent(key)).await?;
    }
}

async fn run_mailer(raft: &Raft) -> anyhow::Result<()> {
    Ok(raft.while_leader(|_term| send_mails(raft)).await?)
}
