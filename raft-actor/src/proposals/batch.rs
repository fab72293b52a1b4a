//! The reply to a batch of proposals, which is sent when all outcomes are known.

use std::sync::{Arc, Mutex};

use crate::message::reply::Reply;
use crate::{Committed, ProposeError};

type ProposeResult = Result<Committed, ProposeError>;

struct BatchState {
    outcomes: Vec<Option<ProposeResult>>,
    remaining: usize,
    answer: Option<Reply<Vec<ProposeResult>>>,
}

/// The slot for one outcome in the reply to a batch. If the slot is dropped unfilled, the outcome is unknown.
pub(crate) struct BatchSlot {
    batch: Arc<Mutex<BatchState>>,
    at: usize,
    is_filled: bool,
}

/// Creates `count` slots. `answer` is sent when the last of them is filled.
pub(crate) fn slots(count: usize, answer: Reply<Vec<ProposeResult>>) -> Vec<BatchSlot> {
    if count == 0 {
        answer.give(Vec::new());
        return Vec::new();
    }
    let batch = Arc::new(Mutex::new(BatchState {
        outcomes: vec![None; count],
        remaining: count,
        answer: Some(answer),
    }));
    let place = |at| BatchSlot {
        batch: Arc::clone(&batch),
        at,
        is_filled: false,
    };
    (0..count).map(place).collect()
}

impl BatchSlot {
    pub(crate) fn fill(mut self, outcome: ProposeResult) {
        self.store(outcome);
    }

    fn store(&mut self, outcome: ProposeResult) {
        self.is_filled = true;
        let mut batch = raft_net::lock(&self.batch);
        batch.outcomes[self.at] = Some(outcome);
        batch.remaining -= 1;
        if batch.remaining == 0
            && let Some(answer) = batch.answer.take()
        {
            let outcomes = std::mem::take(&mut batch.outcomes);
            answer.give(outcomes.into_iter().flatten().collect());
        }
    }
}

impl Drop for BatchSlot {
    fn drop(&mut self) {
        if !self.is_filled {
            self.store(super::node_ended());
        }
    }
}
