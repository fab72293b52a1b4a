// The page shows only `cheap_clone`.
use raft_actor::{EntryContext, SimpleStateMachine};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl SimpleStateMachine for Counter {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, _: EntryContext, amount: u64) {
        self.0 += amount;
    }

    fn cheap_clone(&self) -> Option<Self> { Some(self.clone()) }
}
