//! A pair of channels: one to send commands, and one to receive committed commands.
//!
//! Invariants:
//! - An accepted command is retried until it is committed or the node stops, and is applied only once. Until then,
//!   [`UnconfirmedCommands`] counts it as pending.
//! - The node accepts the commands in the order of the queue. None is offered before the earlier ones are accepted.
//! - [`MAX_QUEUED_COMMANDS`] and [`MAX_PROPOSED_COMMANDS`] limit the commands. When the queue is full, senders wait.

use std::future::poll_fn;

use actix::{Addr, Handler, Message, MessageResult};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use tokio::sync::{mpsc, oneshot};

use super::batch_receiver::BatchReceiver;
use super::{RETRY_PAUSE, Raft};
use crate::api::unconfirmed::UnconfirmedCommands;
use crate::config::MAX_TIMEOUT;
use crate::message::{IdSource, OnBusy, Position};
use crate::{
    CommandOutcome, Committed, Delivered, LogIndex, Propose, ProposeError, RaftActor,
    SubscribeError, SubscriptionEnd, Update,
};

/// The maximum number of commands that wait to be proposed.
const MAX_QUEUED_COMMANDS: usize = 64;
/// The number of proposed commands without an outcome at which no further ones are taken from the queue.
const MAX_PROPOSED_COMMANDS: usize = 1024;

/// Sends commands to all nodes of the cluster. [`Raft::channels`] returns it. Clones share a queue.
#[derive(Clone, Debug)]
pub struct CommandSender {
    commands: mpsc::Sender<Bytes>,
    raft: Raft,
}

/// Receives all committed commands, in the same order on every node. [`Raft::channels`] returns it. It also receives
/// commands that were not sent through a [`CommandSender`].
#[derive(Debug)]
pub struct CommandReceiver(BatchReceiver);

/// The error that [`CommandReceiver::recv`] returns.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvCommandError {
    /// The state machine has refused the next command, which therefore had no effect. The next call continues after it.
    /// A node without a state machine never returns this error.
    #[error("the state machine has refused the command of entry {index}")]
    #[non_exhaustive]
    Refused {
        /// The index of the command's entry.
        index: LogIndex,
        /// The command as it was sent.
        command: Bytes,
    },
    /// The subscription has ended. Each further call returns the same error.
    #[error(transparent)]
    Ended(#[from] SubscriptionEnd),
}

pub(super) async fn open_channels(
    raft: &Raft,
    from: Position,
) -> Result<(CommandSender, CommandReceiver), SubscribeError> {
    let receiver = CommandReceiver(BatchReceiver::subscribe(raft, from).await?);

    let (commands, waiting) = mpsc::channel(MAX_QUEUED_COMMANDS);
    let proposing = propose_commands(
        raft.addr().clone(),
        waiting,
        raft.shared.unconfirmed.clone(),
    );
    raft.system.arbiter.spawn(proposing);

    let sender = CommandSender {
        commands,
        raft: raft.clone(),
    };
    Ok((sender, receiver))
}

impl CommandSender {
    /// Queues a command, which the node then proposes until it is in the log. If 64 commands are already queued, this
    /// waits until there is room.
    ///
    /// This returns before the command is committed. To see the outcome, wait until you receive the command or its
    /// [refusal](RecvCommandError::Refused), or use [`Raft::propose`] instead.
    ///
    /// The commands of a sender and its clones keep their [order](Propose#order), also if
    /// the leader changes or is busy. Only a command that the node has to propose anew loses its place: after a day
    /// without an outcome, or after a change of the leader while the cluster has no room for the node's session.
    ///
    /// [`Raft::shutdown`] and [`Raft::leave`] first wait for the queued commands, and so does a node whose last handle
    /// is dropped. The node logs a warning and gives up a command if it exceeds the size limit of another member, or if
    /// a retry could apply it twice or out of order, because the node's own session has expired. If any command may be
    /// missing from the log when the node ends, [`Raft::shutdown`] and [`Raft::ended`] return an error.
    ///
    /// # Errors
    /// [`ProposeError::TooLarge`] if the command exceeds
    /// [`Config::max_command_bytes`](crate::Config::max_command_bytes), or [`ProposeError::ShuttingDown`] if the node
    /// is stopping or has stopped.
    pub async fn send(&self, command: impl Into<Bytes>) -> Result<(), ProposeError> {
        let command = command.into();
        let len = command.len();
        let max = self.raft.shared.max_command_bytes;
        if len > max {
            return Err(ProposeError::TooLarge { len, max });
        }

        match self.commands.reserve().await {
            Ok(permit) if self.raft.shared.unconfirmed.try_accept() => {
                permit.send(command);
                Ok(())
            }
            _ => {
                self.raft.shared.memory.stop_failures.record();
                Err(ProposeError::ShuttingDown)
            }
        }
    }
}

impl CommandReceiver {
    /// Waits for the next command. If the returned future is dropped, no command is lost.
    ///
    /// # Errors
    /// [`RecvCommandError::Refused`] in place of a command that a state machine has refused. If the next commands were
    /// removed from the log, the subscription ends with [`SubscriptionEnd::Compacted`]. In this case, use
    /// [`Raft::updates`], which returns a snapshot or a gap in their place and then continues.
    pub async fn recv(&mut self) -> Result<Delivered, RecvCommandError> {
        loop {
            match poll_fn(|cx| self.0.poll_recv(cx)).await? {
                Update::Command {
                    at,
                    outcome: CommandOutcome::Refused,
                    command,
                    ..
                } => {
                    return Err(RecvCommandError::Refused {
                        index: at.index,
                        command,
                    });
                }
                Update::Command {
                    at,
                    replay,
                    command,
                    ..
                } => {
                    return Ok(Delivered {
                        index: at.index,
                        term: at.term,
                        replay,
                        command,
                    });
                }
                update @ (Update::Snapshot(_) | Update::Gap { .. }) => {
                    let first = update.index().next();
                    self.0.end_with(SubscriptionEnd::Compacted { first });
                }
                _ => {}
            }
        }
    }

    /// Ends the subscription, and saves its cursor after the last command that you have received; see
    /// [`Updates::finish`](crate::Updates::finish). Call it only if you have handled that command.
    pub async fn finish(self) {
        self.0.finish().await;
    }
}

/// Offers proposals to the node, which accepts them until it has no room. The response has a receiver for the outcome
/// of each accepted one.
#[derive(Message)]
#[rtype(result = "Vec<oneshot::Receiver<Result<Committed, ProposeError>>>")]
struct OfferProposals {
    proposals: Vec<Propose>,
    /// How many commands of the channel are already in flight.
    in_flight: usize,
}

impl Handler<OfferProposals> for RaftActor {
    type Result = MessageResult<OfferProposals>;

    fn handle(&mut self, offer: OfferProposals, ctx: &mut Self::Context) -> Self::Result {
        let mut outcomes = Vec::new();
        for propose in offer.proposals {
            // A fast channel must leave room for other callers.
            let in_flight = offer.in_flight + outcomes.len();
            if in_flight >= MAX_QUEUED_COMMANDS && self.queue.is_half_full() {
                break;
            }

            let reply = self.handle(propose, ctx).0;
            if reply.is_busy() {
                break;
            }

            let (caller, outcome) = oneshot::channel();
            reply.enqueue(caller);
            outcomes.push(outcome);
        }
        MessageResult(outcomes)
    }
}

/// Proposes the queued commands in order, without waiting for the outcomes of earlier ones.
async fn propose_commands(
    node: Addr<RaftActor>,
    mut waiting: mpsc::Receiver<Bytes>,
    unconfirmed: UnconfirmedCommands,
) {
    let mut gathered = Vec::new();
    let mut unaccepted = Vec::new();
    let mut proposed = FuturesOrdered::new();

    loop {
        let has_room = unaccepted.is_empty() && proposed.len() < MAX_PROPOSED_COMMANDS;
        tokio::select! {
            biased;
            Some((mut propose, outcome)) = proposed.next() => match outcome {
                // A command that the state machine refused also counts as committed, because receivers learn of it.
                Ok(_)
                | Err(
                    ProposeError::Refused { .. }
                    | ProposeError::ResponseForgotten { .. }
                    | ProposeError::ResponseNotEncoded { .. },
                ) => unconfirmed.record_outcome(true),
                Err(error) if prepare_retry(&mut propose, &error) => unaccepted.push(propose),
                Err(error) => {
                    tracing::warn!("a broadcast command failed and is not retried: {error}");
                    unconfirmed.record_outcome(false);
                    if let ProposeError::ShuttingDown | ProposeError::Failed(_) = error {
                        waiting.close();
                    }
                }
            },
            1.. = waiting.recv_many(&mut gathered, MAX_QUEUED_COMMANDS), if has_room => {
                unaccepted.extend(gathered.drain(..).map(waiting_proposal));
            }
            () = tokio::time::sleep(RETRY_PAUSE), if !unaccepted.is_empty() => {}
            else => return,
        }
        if unaccepted.is_empty() {
            continue;
        }

        let offer = OfferProposals {
            proposals: unaccepted.clone(),
            in_flight: proposed.len(),
        };
        // If the node has ended, its remaining commands stay pending, so they are reported as missing.
        let Ok(outcomes) = node.send(offer).await else {
            return;
        };

        for (propose, outcome) in unaccepted.drain(..outcomes.len()).zip(outcomes) {
            proposed.push_back(async {
                let outcome = outcome.await.unwrap_or(Err(ProposeError::ShuttingDown));
                (propose, outcome)
            });
        }
    }
}

/// Creates a proposal that the node repeats for as long as possible, so that it keeps its place in the order.
fn waiting_proposal(command: Bytes) -> Propose {
    let mut propose = Propose::new(command).timeout(MAX_TIMEOUT);
    propose.on_busy = OnBusy::Wait;
    propose
}

/// Returns whether a proposal can be retried after this error. Changes the proposal's id if necessary.
fn prepare_retry(propose: &mut Propose, error: &ProposeError) -> bool {
    match error {
        ProposeError::Busy
        | ProposeError::NoLeader { .. }
        | ProposeError::Outnumbered
        | ProposeError::Superseded => true,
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
