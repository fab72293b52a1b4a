use std::collections::BTreeSet;
use raft_actor::{EntryContext, SimpleStateMachine};

/// Invitations with their deadlines, the earliest first.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Invitations(BTreeSet<(u64, String)>);

impl SimpleStateMachine for Invitations {
    type Command = String;
    type Response = ();

    fn apply(&mut self, at: EntryContext, name: String) {
        self.0.insert((at.log_time_ms + 60_000, name));
    }

    fn next_deadline(&self) -> Option<u64> {
        self.0.first().map(|(deadline, _)| *deadline)
    }

    fn on_deadline(&mut self, at: EntryContext) {
        self.0.retain(|(deadline, _)| *deadline > at.log_time_ms);
    }
}
