//! A pair of channels: one for commands, one for delivered commands.
//!
//! Invariants:
//! - An accepted command is proposed until it is in the log, once, or the node ends. When the last sender is dropped,
//!   the task no longer repeats failed proposals, so it ends.
//! - At most [`WAITING`] commands wait, and as many are being proposed. Then senders wait.

use actix::Addr;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::{Event, Events, Position, RETRY, Raft};
use crate::message::Naming;
use crate::{Delivered, Propose, ProposeError, RaftActor, SubscribeError, SubscriptionEnd};

/// The most commands that wait to be proposed.
const WAITING: usize = 64;

/// Sends commands to all nodes of the cluster. [`Raft::channels`] returns it. Clones share a queue.
#[derive(Clone, Debug)]
pub struct CommandSender {
    commands: mpsc::Sender<Bytes>,
    raft: Raft,
}

/// Receives all committed commands, in the same order on every node. [`Raft::channels`] returns it. It also receives
/// commands that were not sent through a [`CommandSender`].
#[derive(Debug)]
pub struct CommandReceiver(Events);

pub(super) async fn channels(
    raft: &Raft,
    from: Position,
) -> Result<(CommandSender, CommandReceiver), SubscribeError> {
    let receiver = CommandReceiver(Events::of(raft, from).await?);
    let (commands, waiting) = mpsc::channel(WAITING);
    // The task keeps the node running until it has proposed the accepted commands.
    let raft = raft.clone();
    let proposing = raft.clone();
    raft.running.arbiter.spawn(async move {
        broadcast(&proposing.running.node, waiting).await;
        drop(proposing);
    });
    Ok((CommandSender { commands, raft }, receiver))
}

impl CommandSender {
    /// Queues a command, which the node then proposes until it is in the log. If 64 commands are already queued, this
    /// waits until there is room.
    ///
    /// This returns before the command is committed. To see the outcome, wait until you receive the command, or use
    /// [`Raft::propose`] instead. The commands of one sender keep their order, unless the leader changes or the node is
    /// busy.
    ///
    /// If a command cannot be applied, the node logs a warning and drops it. This happens if the state machine refuses
    /// the command, or if the command exceeds the size limit of another member. The node also stops retrying a command
    /// once all senders have been dropped, or if a retry could apply the command twice. The latter can happen when the
    /// node's own session, which detects duplicates, has expired. Queued commands are lost if the node stops.
    ///
    /// # Errors
    /// [`ProposeError::TooLarge`] if the command exceeds
    /// [`Config::max_command_bytes`](crate::Config::max_command_bytes), or [`ProposeError::ShuttingDown`] if the node
    /// has stopped.
    pub async fn send(&self, command: impl Into<Bytes>) -> Result<(), ProposeError> {
        let command = command.into();
        let (len, max) = (command.len(), self.raft.max_command_bytes);
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }
        let sent = self.commands.send(command).await;
        sent.map_err(|_| ProposeError::ShuttingDown)
    }
}

impl CommandReceiver {
    /// Waits for the next command. If the returned future is dropped, no command is lost.
    ///
    /// # Errors
    /// [`SubscriptionEnd::NodeEnded`], or [`SubscriptionEnd::Compacted`] if the next commands were removed from the
    /// log. In this case, use [`Raft::subscribe`], which delivers a snapshot or an [`Event::Gap`] in their place and
    /// then continues.
    pub async fn recv(&mut self) -> Result<Delivered, SubscriptionEnd> {
        let first = match self.0.recv().await? {
            Event::Delivered(delivered) => return Ok(delivered),
            Event::Snapshot(snapshot) => snapshot.last().index.next(),
            Event::Gap { first, .. } => first,
        };
        let end = SubscriptionEnd::Compacted { first };
        self.0.end_with(end);
        Err(end)
    }
}

/// Proposes the waiting commands together, as often as necessary, and then those that have arrived meanwhile.
async fn broadcast(node: &Addr<RaftActor>, mut waiting: mpsc::Receiver<Bytes>) {
    let mut gathered = Vec::new();
    while waiting.recv_many(&mut gathered, WAITING).await > 0 {
        let mut proposals: Vec<_> = gathered.drain(..).map(Propose::new).collect();
        loop {
            // Each message has its own address. Otherwise, an address that has filled the mailbox would wait before the
            // rest is sent.
            let send = |propose: &Propose| node.clone().send(propose.clone());
            let sent: Vec<_> = proposals.iter().map(send).collect();
            let mut again = Vec::new();
            for (mut propose, sent) in proposals.into_iter().zip(sent) {
                let outcome = sent.await.unwrap_or(Err(ProposeError::ShuttingDown));
                let Err(error) = outcome else { continue };
                match next_try(&mut propose, &error) {
                    NextTry::Done => {}
                    NextTry::Again if waiting.is_closed() => {
                        tracing::warn!(
                            "dropped a broadcast command, because its sender is gone: {error}"
                        );
                    }
                    NextTry::Again => again.push(propose),
                    NextTry::Ended => {
                        tracing::warn!("dropped broadcast commands: {error}");
                        return;
                    }
                }
            }
            if again.is_empty() {
                break;
            }
            proposals = again;
            tokio::time::sleep(RETRY).await;
        }
    }
}

enum NextTry {
    Done,
    Again,
    Ended,
}

/// What to do after an error. Changes the id of the proposal if necessary.
fn next_try(propose: &mut Propose, error: &ProposeError) -> NextTry {
    match error {
        ProposeError::Busy | ProposeError::NoLeader { .. } | ProposeError::Superseded => {
            NextTry::Again
        }
        ProposeError::Unknown { id: Some(id), .. } => {
            propose.naming = Naming::Client {
                id: *id,
                done_below: 0,
            };
            NextTry::Again
        }
        ProposeError::ShuttingDown | ProposeError::Failed(_) => NextTry::Ended,
        // The state machine has refused the command, or the session of its id has expired.
        error => {
            tracing::warn!("a broadcast command failed and is not retried: {error}");
            NextTry::Done
        }
    }
}
