use std::collections::BTreeMap;
use raft_actor::{EntryContext, SimpleStateMachine};
use raft_http::{Api, Service};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

#[derive(Default, Serialize, Deserialize)]
struct Notes {
    by_key: BTreeMap<String, String>,
}

impl SimpleStateMachine for Notes {
    type Command = Command;
    type Response = Option<String>;

    fn apply(&mut self, _: EntryContext, command: Command) -> Option<String> {
        match command {
            Command::Put { key, value } => self.by_key.insert(key, value),
            Command::Delete { key } => self.by_key.remove(&key),
        }
    }
}

fn main() -> std::process::ExitCode {
    Service::from_args().run(Notes::default(), |_raft| {
        Api::of::<Notes>().queries(|notes: &Notes, key: String| notes.by_key.get(&key).cloned())
    })
}
