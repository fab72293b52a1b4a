//! Checks that state is durable before a message reports it. Each such message is compared with the sender's disk when
//! it is released.
//!
//! - `claimed-before-durable`: the reported term, vote or log is not on the disk.
//! - `vote-once`: a node votes twice in one term, even across restarts.

use raft_core::{AppendOutcome, DurableMessage, LogId, LogIndex, NodeId, VoteResponse};

use crate::disk::Disk;
use crate::history::History;
use crate::violation::{Check, ensure};

/// Checks a `message` that `node` is about to send to `to` against the node's `disk`.
pub(crate) fn check_message_is_durable(
    history: &mut History,
    node: NodeId,
    disk: &Disk,
    to: NodeId,
    message: &DurableMessage,
) -> Check {
    let term = message.term();
    let durable = disk.hard_state;
    ensure!(
        term <= durable.term,
        "claimed-before-durable",
        "node {node} reports term {term}, but {durable:?} is on its disk"
    );

    let vote = match message {
        DurableMessage::RequestVote(request) => {
            // The entry named in the vote request need not be the last one on disk, because more entries may have been
            // written since the request was created.
            ensure!(
                disk.contains(request.last),
                "claimed-before-durable",
                "node {node} asks for votes with {}, but its disk ends at {}",
                request.last,
                disk.last_log_id()
            );
            Some(node)
        }
        DurableMessage::VoteResponse(VoteResponse { granted: true, .. }) => Some(to),
        DurableMessage::VoteResponse(_) => None,
        DurableMessage::AppendResponse(response) => {
            if let AppendOutcome::Accepted { matched } = response.outcome
                && matched > LogIndex::ZERO
            {
                let theirs = history.entry_of_leader(term, matched);
                ensure!(
                    theirs.is_some_and(|id: LogId| disk.contains(id)),
                    "claimed-before-durable",
                    "node {node} acknowledges {matched} in term {term}, where its leader has {theirs:?}, but \
                     its disk has term {:?} there",
                    disk.term_at(matched)
                );
            }
            None
        }
    };

    if let Some(candidate) = vote {
        let on_disk = durable.term > term || durable.voted_for == Some(candidate);
        ensure!(
            on_disk,
            "claimed-before-durable",
            "node {node} votes for {candidate} in term {term}, but {durable:?} is on its disk"
        );
        history.record_vote(node, term, candidate)?;
    }
    Ok(())
}
