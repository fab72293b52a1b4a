//! Decides which entries a [`ShortenLog`] removes, and passes the request to the node.
//!
//! A consumer's position can be anywhere after its last command, and internal entries follow that command even in an idle
//! cluster. So the log is cut right after the last command. The log itself says where that is, also after a restart.
//!
//! Invariants:
//! - Every applied command up to the requested index is removed, and no entry after the last of them.
//! - SQLite's check for new migrations is no command here, because every restart of a node appends one.
//! - Entry 1 is removed even if there is no command, because a new node would otherwise apply the log again.

use actix::prelude::*;
use raft_core::LogIndex;

use crate::delivery::Delivery;
use crate::errors::{ShortenLogError, SnapshotError};
use crate::machine::disk::prefix::is_migration_check;
use crate::messages::ShortenLog;
use crate::node::Node;
use crate::subscriptions::{AppliedLog, GetAppliedLog};
use crate::{CommandOutcome, RaftActor, SubscriptionEnd, Update};

/// How many entries the first step of the search reads. Each further step reads twice as many.
const FIRST_STEP_ENTRIES: u64 = 16;
const MAX_READ_BYTES: usize = 256 << 10;

const NODE_ENDED: ShortenLogError = ShortenLogError::Snapshot(SnapshotError::NodeEnded);

impl Handler<ShortenLog> for RaftActor {
    type Result = ResponseFuture<Result<(), ShortenLogError>>;

    fn handle(&mut self, request: ShortenLog, _: &mut Self::Context) -> Self::Result {
        let shortened = shorten(request, self.node.clone(), self.delivery.clone());
        let stop_failures = self.shared.memory.stop_failures.clone();
        Box::pin(async move { shortened.await.inspect_err(|_| stop_failures.record()) })
    }
}

async fn shorten(
    mut request: ShortenLog,
    node: Addr<Node>,
    delivery: Addr<Delivery>,
) -> Result<(), ShortenLogError> {
    // The search needs applied entries. This dry run checks that, and no cursor can block it.
    request.last_removed = LogIndex::ZERO;
    node.send(request.dry_run())
        .await
        .map_err(|_| NODE_ENDED)??;

    let Ok(Ok(log)) = delivery.send(GetAppliedLog).await else {
        return Err(NODE_ENDED);
    };
    request.last_removed = find_last_removed(&log, request.through).await?;
    node.send(request).await.map_err(|_| NODE_ENDED)?
}

/// Searches backwards from `through` for the last entry that must be removed.
async fn find_last_removed(
    log: &AppliedLog,
    through: LogIndex,
) -> Result<LogIndex, ShortenLogError> {
    let mut lowest = LogIndex(1);
    let mut end = through;
    let mut step_entries = FIRST_STEP_ENTRIES;

    while end > lowest {
        let after = LogIndex(end.0.saturating_sub(step_entries)).max(lowest);
        match last_command_between(log, after, end).await {
            Ok(Some(command)) => return Ok(command),
            Ok(None) => {
                end = after;
                step_entries = step_entries.saturating_mul(2);
            }
            Err(SubscriptionEnd::Compacted { first }) => lowest = first.prev(),
            // The unreadable entries may be commands.
            Err(SubscriptionEnd::Damaged { .. }) => return Ok(end),
            Err(_) => return Err(NODE_ENDED),
        }
    }
    Ok(end)
}

/// Returns the last applied command after the entry `after`, up to the entry `end`.
async fn last_command_between(
    log: &AppliedLog,
    after: LogIndex,
    end: LogIndex,
) -> Result<Option<LogIndex>, SubscriptionEnd> {
    let mut last_command = None;
    let mut position = after;

    while position < end {
        let (updates, last_read) = log.read_after(position, MAX_READ_BYTES).await?;
        if last_read == position {
            // A node whose state may be wrong shows no entries, so any of them may be a command.
            return Ok(Some(end));
        }

        for update in updates {
            if let Update::Command {
                at,
                outcome,
                command,
                ..
            } = update
                && outcome != CommandOutcome::Refused
                && !is_migration_check(&command)
                && at.index <= end
            {
                last_command = Some(at.index);
            }
        }
        position = last_read;
    }
    Ok(last_command)
}
