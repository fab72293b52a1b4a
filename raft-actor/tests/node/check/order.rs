//! Lists whose order differs between replicas.

use std::collections::{HashMap, HashSet};

use raft_actor::testing::{Rule, check, check_by_fingerprint};
use raft_actor::{EntryContext, SimpleStateMachine};
use serde::{Deserialize, Serialize, Serializer};

#[derive(Default, Serialize, Deserialize)]
struct Tasks<const IS_SORTED: bool> {
    #[serde(serialize_with = "as_list")]
    waiting: HashSet<u8>,
    groups: HashMap<u8, HashSet<u8>>,
    queue: Vec<u8>,
}

/// Collects a set into a list, as correct programs do.
fn as_list<S: Serializer>(set: &HashSet<u8>, to: S) -> Result<S::Ok, S::Error> {
    set.iter().collect::<Vec<_>>().serialize(to)
}

impl<const IS_SORTED: bool> SimpleStateMachine for Tasks<IS_SORTED> {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, task: u8) {
        self.waiting.insert(task);
        self.groups.entry(task / 2).or_default().insert(task % 2);

        self.queue = self.waiting.iter().copied().collect();
        if IS_SORTED {
            self.queue.sort_unstable();
        }
    }
}

#[test]
fn a_list_in_the_order_of_a_hash_set_is_found() {
    let by_view = check(
        Tasks::<false>::default,
        |rng| rng.u8(..6),
        |tasks| tasks.queue.clone(),
    );
    assert_eq!(
        by_view.seeds(20).try_run().unwrap_err().rule,
        Rule::Deterministic
    );

    let by_fingerprint = check_by_fingerprint(Tasks::<false>::default, |rng| rng.u8(..6));
    let failure = by_fingerprint.seeds(20).try_run().unwrap_err();
    assert_eq!(failure.rule, Rule::Deterministic);
    assert!(failure.details.contains("`state.queue`"), "{failure}");
}

#[test]
fn sets_may_have_any_order() {
    check_by_fingerprint(Tasks::<true>::default, |rng| rng.u8(..6))
        .seeds(20)
        .run();
}
