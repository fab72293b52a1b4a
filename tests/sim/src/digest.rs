//! A digest of a whole run. The same seed must produce the same digest, or the run is not reproducible.

use std::hash::{Hash, Hasher};

use raft_core::{Effect, Input};

use crate::hasher::FastHasher;
use crate::machine::mix;

pub(crate) fn hash_input(digest: u64, now: u64, node: usize, input: &Input) -> u64 {
    let mut hasher = FastHasher::default();
    input.hash(&mut hasher);
    mix(mix(digest, now ^ ((node as u64) << 48)), hasher.finish())
}

pub(crate) fn hash_effects(digest: u64, effects: &[Effect]) -> u64 {
    let mut hasher = FastHasher::default();
    for effect in effects {
        std::mem::discriminant(effect).hash(&mut hasher);
        match effect {
            Effect::Persist(persist) => persist.hash(&mut hasher),
            Effect::Send { to, message } => (to, message).hash(&mut hasher),
            Effect::SendSnapshot { to, message } => (to, message).hash(&mut hasher),
            Effect::Commit(commit) => (commit.through, commit.entries.len()).hash(&mut hasher),
            Effect::Restore(meta) => meta.hash(&mut hasher),
            Effect::Read { request, from, .. } => (request, from).hash(&mut hasher),
            Effect::Appended { first, term, count } => (first, term, count).hash(&mut hasher),
            Effect::ReadReady(ready) => ready.hash(&mut hasher),
            Effect::ReadFailed { reads, .. } => reads.hash(&mut hasher),
            Effect::ConfigurationChanged(configuration) => configuration.hash(&mut hasher),
            Effect::TransferEnded { to } => to.hash(&mut hasher),
            Effect::SteppedDown(why) => why.hash(&mut hasher),
            Effect::RoleChanged { role, term, leader } => (role, term, leader).hash(&mut hasher),
            Effect::Ignored { from, .. } => from.hash(&mut hasher),
            Effect::Rejected(_) | Effect::Halt(_) => {}
        }
    }
    mix(digest, hasher.finish())
}
