use raft_actor::{EntryContext, SimpleStateMachine, testing::check};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl SimpleStateMachine for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, _: EntryContext, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

fn main() { // In a test: #[test]
    check(Counter::default, |rng| rng.u64(..100), |counter| counter.0)
        .invariant(|counter| counter.0 < 1_000_000) // optional
        .strict()
        .run();
}
