//! The position of one request in the log.
//!
//! Invariants:
//! - The position moves past a wanted command only when a read returns that command, so a read can be dropped at any time.
//! - A reader that waits, for entries or for memory, holds no entries.

use std::sync::Arc;

use raft_actor::errors::NodeEnded;
use raft_actor::subscriptions::AppliedLog;
use raft_actor::{CommandOutcome, LogIndex, SubscriptionEnd, Update, sql};
use tokio::time::{Instant, timeout_at};

use super::LogOptions;
use super::memory::{Chunk, Memory};
use crate::server::node::{Cluster, Node};
use crate::wire::{Code, LogEntry, Problem, Progress};

pub(super) struct Reader {
    pub(super) node: Node,
    /// The last entry that was read.
    pub(super) position: LogIndex,
    cluster: Cluster,
    log: AppliedLog,
    memory: Arc<Memory>,
    wants_bytes: bool,
    wants_refused: bool,
    /// Whether the last read reached the end of the log.
    is_live: bool,
}

impl Reader {
    /// Starts after a position, `start`, `now` or `last:N`.
    pub(super) async fn open(
        node: Node,
        memory: Arc<Memory>,
        after: &str,
        options: &LogOptions,
    ) -> Result<Self, Problem> {
        let cluster = node.cluster().await?.clone();
        let log_start = node.raft.status().await?.log_start;

        let recent = after.strip_prefix("last:").and_then(|n| n.parse().ok());
        let position = match (after, recent) {
            ("start", _) => LogIndex::ZERO,
            // The applied index would not do: after a restart, old commands follow it.
            ("now", _) => node.raft.read_index().await?,
            (_, Some(count)) => {
                let last = node.raft.read_index().await?;
                LogIndex(last.0.saturating_sub(count)).max(log_start)
            }
            _ => cluster.position(after).map_err(|mut problem| {
                if problem.code == Code::Invalid {
                    problem.detail += ", or be start, now or last:N";
                }
                problem
            })?,
        };
        if position < log_start {
            return Err(compacted(log_start.next()));
        }

        let log = node.raft.applied_log().await?;
        Ok(Self {
            is_live: position >= log.last_index(),
            node,
            position,
            cluster,
            log,
            memory,
            wants_bytes: options.bytes,
            wants_refused: options.refused,
        })
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress_at(self.position)
    }

    fn progress_at(&self, index: LogIndex) -> Progress {
        Progress {
            index: index.0,
            position: self.cluster.qualify(index),
        }
    }

    /// Waits until there are entries to read. Returns `false` from `deadline` on, even if there are some.
    pub(super) async fn wait(&self, deadline: Instant) -> Result<bool, NodeEnded> {
        if Instant::now() >= deadline {
            return Ok(false);
        }

        match timeout_at(deadline, self.log.wait_for_entry_after(self.position)).await {
            Ok(Ok(())) => Ok(true),
            Ok(Err(ended)) => Err(ended),
            Err(_) => Ok(false),
        }
    }

    /// Reads the next entries, and encodes at most `limit` of their commands with the new position. Returns `None` if
    /// they contain no command.
    pub(super) async fn read(
        &mut self,
        limit: usize,
        encode: impl Fn(Vec<LogEntry>, Progress) -> Vec<u8>,
    ) -> Result<Option<Chunk>, Problem> {
        let mut reserved = None;
        loop {
            let (turn, max_bytes) = self.memory.begin_read(self.is_live).await;
            let applied = self.log.last_index();
            let (updates, last) = match self.log.read_after(self.position, max_bytes).await {
                Ok(read) => read,
                Err(SubscriptionEnd::Compacted { first }) => return Err(compacted(first)),
                // With this code, clients continue on another node.
                Err(end) => return Err(Problem::new(Code::ShuttingDown, end)),
            };

            let entries: Vec<_> = updates
                .filter_map(|update| self.to_entry(update))
                .take(limit)
                .collect();
            let last = entries.get(limit - 1).map_or(last, |at| LogIndex(at.index));

            let held = if entries.is_empty() {
                Ok(None)
            } else {
                let bytes = encode(entries, self.progress_at(last));
                self.memory.hold(bytes, reserved.take()).map(Some)
            };
            drop(turn);

            match held {
                Ok(chunk) => {
                    self.position = last;
                    self.is_live = last >= applied;
                    return Ok(chunk);
                }
                Err(size) => reserved = self.memory.reserve(size).await,
            }
        }
    }

    fn to_entry(&self, update: Update) -> Option<LogEntry> {
        let Update::Command {
            at,
            outcome,
            command,
            ..
        } = update
        else {
            return None;
        };
        if outcome == CommandOutcome::Refused && !self.wants_refused {
            return None;
        }

        let (sql, command) = match self.node.raft.sql_hook() {
            Some(_) => (sql::describe(&command), sql::without_secret(command)),
            None => (None, command),
        };
        let (command, command_base64) = if self.wants_bytes {
            (None, Some(command.into()))
        } else {
            self.node.api.decode(&command)
        };

        Some(LogEntry {
            index: at.index.0,
            term: at.term.0,
            position: self.cluster.qualify(at.index),
            log_time_ms: at.log_time_ms,
            unix_time_ms: at.unix_time_ms(),
            command,
            command_base64,
            sql,
            refused: match outcome {
                CommandOutcome::Applied => Some(false),
                CommandOutcome::Refused => Some(true),
                _ => None,
            },
        })
    }
}

fn compacted(first: LogIndex) -> Problem {
    let detail = format_args!(
        "the log of this node begins at entry {first}: run a query and continue after its position, or skip the \
         missing commands with after=last:N"
    );
    Problem {
        first: Some(first.0),
        ..Problem::new(Code::Compacted, detail)
    }
}
