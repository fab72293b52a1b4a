//! A pair of channels: one to send commands, and one to receive committed commands.
//!
//! Invariants:
//! - An accepted command is retried until it is committed or the node stops, and is applied only once. Until then,
//!   [`UnconfirmedCommands`] counts it as pending.
//! - At most [`MAX_QUEUED_COMMANDS`] commands are queued, and at most as many again are being proposed. When the
//!   queue is full, senders wait.

use actix::Addr;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::{Event, Events, Position, RETRY_PAUSE, Raft};
use crate::api::unconfirmed::UnconfirmedCommands;
use crate::message::IdSource;
use crate::proposals::queue::MAX_TIMEOUT;
use crate::{Delivered, Propose, ProposeError, RaftActor, SubscribeError, SubscriptionEnd};

/// The maximum number of commands that wait to be proposed.
const MAX_QUEUED_COMMANDS: usize = 64;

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

pub(super) async fn open_channels(
    raft: &Raft,
    from: Position,
) -> Result<(CommandSender, CommandReceiver), SubscribeError> {
    let receiver = CommandReceiver(Events::subscribe(raft, from).await?);
    let (commands, waiting) = mpsc::channel(MAX_QUEUED_COMMANDS);
    let raft = raft.clone();
    let proposing = propose_commands(raft.addr().clone(), waiting, raft.unconfirmed.clone());
    raft.system.arbiter.spawn(proposing);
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
    /// [`Raft::shutdown`] and [`Raft::leave`] first wait for the queued commands, and so does a node whose last handle
    /// is dropped. The node logs a warning and gives up a command if it exceeds the size limit of another member, or if
    /// a retry could apply it twice, because the node's own session has expired. If any command may be missing from the
    /// log when the node ends, [`Raft::shutdown`] and [`Raft::ended`] return an error.
    ///
    /// # Errors
    /// [`ProposeError::TooLarge`] if the command exceeds
    /// [`Config::max_command_bytes`](crate::Config::max_command_bytes), or [`ProposeError::ShuttingDown`] if the node
    /// is stopping or has stopped.
    pub async fn send(&self, command: impl Into<Bytes>) -> Result<(), ProposeError> {
        let command = command.into();
        let (len, max) = (command.len(), self.raft.max_command_bytes);
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }
        let permit = self.commands.reserve().await.ok();
        let permit = permit.filter(|_| self.raft.unconfirmed.try_accept());
        permit.ok_or(ProposeError::ShuttingDown)?.send(command);
        Ok(())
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

/// Proposes the queued commands as a batch, with retries, and then continues with the commands queued in the meantime.
async fn propose_commands(
    node: Addr<RaftActor>,
    mut waiting: mpsc::Receiver<Bytes>,
    unconfirmed: UnconfirmedCommands,
) {
    let mut gathered = Vec::new();
    while waiting.recv_many(&mut gathered, MAX_QUEUED_COMMANDS).await > 0 {
        // Use the longest timeout, because a retry would send a duplicate over a connection that may just be slow.
        let propose = |command| Propose::new(command).timeout(MAX_TIMEOUT);
        let mut proposals: Vec<_> = gathered.drain(..).map(propose).collect();
        loop {
            // Each proposal is sent through its own clone of the actor's address. With a shared address, a full mailbox
            // would delay the remaining proposals.
            let send = |propose: &Propose| node.clone().send(propose.clone());
            let sent: Vec<_> = proposals.iter().map(send).collect();
            let mut again = Vec::new();
            for (mut propose, sent) in proposals.into_iter().zip(sent) {
                let outcome = sent.await.unwrap_or(Err(ProposeError::ShuttingDown));
                match outcome {
                    // A command that the state machine refused also counts as committed, because receivers still get
                    // it.
                    Ok(_)
                    | Err(ProposeError::Refused { .. } | ProposeError::ResponseForgotten { .. }) => {
                        unconfirmed.record_outcome(true)
                    }
                    Err(error) if prepare_retry(&mut propose, &error) => again.push(propose),
                    Err(error) => {
                        tracing::warn!("a broadcast command failed and is not retried: {error}");
                        unconfirmed.record_outcome(false);
                        if let ProposeError::ShuttingDown | ProposeError::Failed(_) = error {
                            waiting.close();
                        }
                    }
                }
            }
            if again.is_empty() {
                break;
            }
            proposals = again;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns whether a proposal can be retried after this error. Changes the proposal's id if necessary.
fn prepare_retry(propose: &mut Propose, error: &ProposeError) -> bool {
    match error {
        ProposeError::Busy | ProposeError::NoLeader { .. } | ProposeError::Superseded => true,
        ProposeError::Unknown { id: Some(id), .. } => {
            propose.id_source = IdSource::Client {
                id: *id,
                done_below: 0,
            };
            true
        }
        _ => false,
    }
}
