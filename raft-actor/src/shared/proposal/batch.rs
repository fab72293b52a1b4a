//! The reply to a batch of proposals, which is sent when all outcomes are known.

use std::sync::{Arc, Mutex};

use crate::message::reply::Reply;
use crate::{Committed, ProposeError};

type ProposeResult = Result<Committed, ProposeError>;

struct BatchState {
    outcomes: Vec<Option<ProposeResult>>,
    missing_outcomes: usize,
    reply: Option<Reply<Vec<ProposeResult>>>,
}

/// Receives the outcome of one proposal in a batch. If this value is dropped before it is filled, the outcome is
/// reported as unknown.
pub(crate) struct BatchReply {
    batch: Arc<Mutex<BatchState>>,
    index_in_batch: usize,
    is_filled: bool,
}

/// Creates one sender for each of the `count` proposals in a batch. `answer` is sent when all senders have been filled
/// with an outcome.
pub(crate) fn replies(count: usize, answer: Reply<Vec<ProposeResult>>) -> Vec<BatchReply> {
    if count == 0 {
        answer.send(Vec::new());
        return Vec::new();
    }

    let batch = Arc::new(Mutex::new(BatchState {
        outcomes: vec![None; count],
        missing_outcomes: count,
        reply: Some(answer),
    }));
    (0..count)
        .map(|index_in_batch| BatchReply {
            batch: Arc::clone(&batch),
            index_in_batch,
            is_filled: false,
        })
        .collect()
}

impl BatchReply {
    pub(crate) fn fill(mut self, outcome: ProposeResult) {
        self.store_outcome(outcome);
    }

    fn store_outcome(&mut self, outcome: ProposeResult) {
        self.is_filled = true;
        let mut batch = raft_net::lock(&self.batch);
        batch.outcomes[self.index_in_batch] = Some(outcome);
        batch.missing_outcomes -= 1;

        if batch.missing_outcomes == 0
            && let Some(answer) = batch.reply.take()
        {
            let outcomes = std::mem::take(&mut batch.outcomes);
            answer.send(outcomes.into_iter().flatten().collect());
        }
    }
}

impl Drop for BatchReply {
    fn drop(&mut self) {
        if !self.is_filled {
            self.store_outcome(super::node_ended());
        }
    }
}
