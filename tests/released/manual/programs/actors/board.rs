use std::collections::BTreeMap;

use raft_actor::{EntryContext, SimpleStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
pub struct Post {
    pub text: String,
}

/// All posts, by the index of their log entry.
#[derive(Default, Serialize, Deserialize)]
pub struct Board {
    pub posts: BTreeMap<u64, Post>,
}

impl SimpleStateMachine for Board {
    type Command = Post;
    type Response = usize;

    fn apply(&mut self, at: EntryContext, post: Post) -> usize {
        self.posts.insert(at.index.0, post);
        self.posts.len()
    }
}
