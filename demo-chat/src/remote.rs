//! The chat as a client of a cluster's HTTP servers, for `demo-chat connect`.
//!
//! Invariants:
//! - One batch of messages is sent at a time, so that the messages keep their order.
//! - Received messages reach the screen or the printer as the same actix messages that a node sends.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use futures_util::StreamExt as _;
use raft_actor::{Compacted, Delivered, DeliveredBatch, LogIndex, Term};
use raft_http::wire::{Code, Effect, Json, LogEntry, LogPage};
use raft_http::{Client, ClientError, LogEvent, Method};
use tokio::sync::{mpsc, oneshot};

use crate::chat::{Message, describe_too_long};
use crate::node::Outcome;

/// The chat begins with the last entries of the log.
const START: &str = "last:1000";
/// The limits on the number of messages and bytes in an outgoing batch. The message limit also applies to received
/// batches.
const MAX_BATCH_MESSAGES: usize = 256;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// How long the chat waits for the leader to confirm a new connection, and to close its session.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the chat can reach its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum Connection {
    #[default]
    Connecting,
    Connected {
        url: String,
    },
    Lost {
        reason: String,
    },
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connecting => f.write_str("connecting to the cluster"),
            Self::Connected { url } => write!(f, "connected to {url}"),
            Self::Lost { reason } => {
                write!(f, "no connection to the cluster, trying again: {reason}")
            }
        }
    }
}

type Outgoing = (Json, oneshot::Sender<Outcome>);
/// A change of the connection, or the error that ends the chat.
type Change = Result<Connection, ClientError>;

pub(crate) struct Remote {
    client: Client,
    /// This channel is unbounded, because both user interfaces limit the number of messages in flight.
    outbox: mpsc::UnboundedSender<Outgoing>,
    changes: (mpsc::Sender<Change>, mpsc::Receiver<Change>),
    pub(crate) connection: Connection,
}

impl Remote {
    pub(crate) fn start(client: Client) -> Self {
        let (outbox, outgoing) = mpsc::unbounded_channel();
        actix::spawn(send(client.clone(), outgoing));
        Self {
            client,
            outbox,
            changes: mpsc::channel(1),
            connection: Connection::default(),
        }
    }

    pub(crate) fn subscribe(
        &self,
        messages: Recipient<DeliveredBatch>,
        gaps: Recipient<Compacted>,
    ) {
        let client = self.client.clone();
        let changes = self.changes.0.clone();
        actix::spawn(async move {
            if let Some(error) = receive(&client, &messages, &gaps, &changes).await {
                let _ = changes.send(Err(error)).await;
            }
        });
    }

    /// Queues a message at once, and returns its outcome later.
    pub(crate) fn propose(&self, message: &Message) -> impl Future<Output = Outcome> + use<> {
        let (answer, outcome) = oneshot::channel();
        // Serializing two strings as JSON cannot fail.
        let json = Json::new(message).unwrap_or_default();
        let _ = self.outbox.send((json, answer));

        async {
            outcome
                .await
                .unwrap_or_else(|_| Outcome::Unknown("the client has ended".into()))
        }
    }

    /// Waits until the connection changes. Nothing is lost if the future is dropped.
    pub(crate) async fn changed(&mut self) -> Change {
        let (_, changes) = &mut self.changes;
        // The channel never closes, because this value has a sender.
        self.connection = changes.recv().await.unwrap_or(Ok(Connection::Connecting))?;
        Ok(self.connection.clone())
    }

    /// Closes the client's session. If the request fails, the session expires later.
    pub(crate) fn close(&self) -> impl Future<Output = ()> + use<> {
        let client = self.client.clone();
        async move {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, client.close()).await;
        }
    }
}

async fn send(client: Client, mut outgoing: mpsc::UnboundedReceiver<Outgoing>) {
    let mut waiting = Vec::new();
    while outgoing.recv_many(&mut waiting, MAX_BATCH_MESSAGES).await > 0 {
        while !waiting.is_empty() {
            let mut bytes = 0;
            let mut count = 0;
            for (json, _) in &waiting {
                bytes += json.as_str().len();
                if count > 0 && bytes > MAX_BATCH_BYTES {
                    break;
                }
                count += 1;
            }
            let (messages, answers): (Vec<_>, Vec<_>) = waiting.drain(..count).unzip();

            let results = client.propose_batch(messages).await;
            for (result, answer) in results.into_iter().zip(answers) {
                let outcome = match result {
                    Ok(applied) => Outcome::Committed(applied.index),
                    Err(error) => outcome_of(&error),
                };
                let _ = answer.send(outcome);
            }
        }
    }
}

fn outcome_of(error: &ClientError) -> Outcome {
    let reason = match error.code() {
        Some(Code::TooLarge) => describe_too_long(error),
        _ => error.to_string(),
    };

    match error.effect() {
        Effect::None => Outcome::Failed(reason),
        _ => Outcome::Unknown(reason),
    }
}

/// Streams log entries to `messages`. Returns the error that stopped the stream, or `None` if the program is exiting.
async fn receive(
    client: &Client,
    messages: &Recipient<DeliveredBatch>,
    gaps: &Recipient<Compacted>,
    changes: &mpsc::Sender<Change>,
) -> Option<ClientError> {
    let read_after = |after: &str| client.events(after).ready_chunks(MAX_BATCH_MESSAGES);
    let mut events = read_after(START);
    let mut last = 0;
    let mut is_connected = None;

    loop {
        let mut batch = Vec::new();
        let mut change = None;
        let mut end = None;
        for event in events.next().await? {
            match event {
                Ok(LogEvent::Command(entry)) => {
                    last = entry.index;
                    change = Some(Ok(()));
                    batch.push(delivered(entry));
                }
                Ok(LogEvent::Progress(progress)) => {
                    last = progress.index;
                    change = Some(Ok(()));
                }
                Ok(LogEvent::Interrupted(error)) => change = Some(Err(error)),
                Ok(_) => {}
                Err(error) => end = Some(error),
            }
        }

        if !batch.is_empty() {
            messages.send(DeliveredBatch(Arc::new(batch))).await.ok()?;
        }

        if let Some(error) = end {
            let first = error
                .problem()
                .filter(|problem| problem.code == Code::Compacted)
                .and_then(|problem| problem.first)
                .map(LogIndex);
            let Some(first) = first else {
                return Some(error);
            };

            let gap = Compacted::Gap {
                from: LogIndex(last).next(),
                first,
            };
            gaps.send(gap).await.ok()?;
            last = first.prev().0;
            events = read_after(&last.to_string());
        }

        let connection = match change {
            Some(Err(_)) if is_connected == Some(false) => continue,
            Some(Ok(())) if is_connected == Some(true) => continue,
            Some(Err(error)) => Connection::Lost {
                reason: error.to_string(),
            },
            Some(Ok(())) if has_leader(client).await => Connection::Connected {
                url: client.url().to_owned(),
            },
            _ => continue,
        };
        is_connected = Some(matches!(connection, Connection::Connected { .. }));
        changes.send(Ok(connection)).await.ok()?;
    }
}

/// Checks that the cluster has a leader. An open stream does not prove that: a node without a leader also accepts a
/// stream, and closes it a few seconds later.
async fn has_leader(client: &Client) -> bool {
    client
        .with_timeout(CONFIRM_TIMEOUT)
        .call::<LogPage>(Method::GET, "/v1/log?after=now&limit=1", None)
        .await
        .is_ok()
}

fn delivered(entry: LogEntry) -> Delivered {
    let command = match entry.command {
        None => entry.command_base64.unwrap_or_default().0,
        Some(json) => match json.parse() {
            Ok(Message { from, text }) => Message::encode(&from, &text).into(),
            Err(_) => json.as_str().to_owned().into(),
        },
    };

    Delivered::new(LogIndex(entry.index), Term(entry.term), command)
}
