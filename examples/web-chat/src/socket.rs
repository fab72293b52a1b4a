//! One WebSocket. One task proposes the client's drafts, and another task sends the room's lines.
//!
//! Invariants:
//! - A disconnect cancels no proposal: the drafts that the server has read are still proposed, in their order. A reset can
//!   discard unread ones, so a client repeats each draft that has no answer.
//! - A socket has one proposal at a time, and actix-ws queues up to 32 outgoing messages. At these limits, only this
//!   client waits.

use std::io::ErrorKind;
use std::time::Duration;

use actix_web::web;
use actix_ws::{
    AggregatedMessage, AggregatedMessageStream, CloseCode, CloseReason, ProtocolError, Session,
};
use anyhow::Result;
use raft_http::wire::{Code, Problem};
use serde::{Deserialize, Serialize};

use crate::chat::{Author, Chat};
use crate::error::Error;
use crate::room::{Draft, Line, Room};

/// How often an idle socket checks for a majority, and shows the client that the connection works.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const MAX_BATCH_LINES: usize = 20;

/// A client's position, which is valid on every node of the cluster.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Bookmark {
    pub(crate) cluster: String,
    /// The number of the last line that the client has.
    pub(crate) after: u64,
}

#[derive(Deserialize)]
struct Request {
    author: Author,
    draft: Draft,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Event<'a> {
    /// The next lines that the room still has. A heartbeat has no lines.
    Lines {
        from: &'a Bookmark,
        lines: &'a [Line],
    },
    /// The draft is committed, as the line with this number.
    Accepted { id: u64, number: Option<u64> },
    /// The state machine has refused the draft, so the client must not send it again.
    Refused { id: u64, problem: Problem },
}

pub(crate) async fn serve(
    chat: web::Data<Chat>,
    mut session: Session,
    messages: AggregatedMessageStream,
    bookmark: Bookmark,
) {
    let sender = actix::spawn({
        let chat = chat.clone();
        let mut session = session.clone();
        async move {
            let result = send_lines(&chat, &mut session, bookmark).await;
            close(session, result).await;
        }
    });

    let result = receive_drafts(&chat, &mut session, messages).await;
    sender.abort();
    close(session, result).await;
}

async fn send_lines(chat: &Chat, session: &mut Session, mut bookmark: Bookmark) -> Result<()> {
    let mut changes = chat.changes.clone();
    loop {
        // A subscription stays open on a node without a majority. This read fails there, which closes the socket.
        let after = bookmark.after;
        let next_batch = move |room: &Room| {
            room.lines_after(after)
                .take(MAX_BATCH_LINES)
                .cloned()
                .collect()
        };
        let lines: Vec<Line> = chat.read(next_batch).await?;

        let event = Event::Lines {
            from: &bookmark,
            lines: &lines,
        };
        session.text(serde_json::to_string(&event)?).await?;
        if let Some(line) = lines.last() {
            bookmark.after = line.number;
        }

        if lines.len() < MAX_BATCH_LINES {
            tokio::select! {
                changed = changes.changed() => changed?,
                () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {}
            }
        }
    }
}

/// Ignores failures to answer, because a client that has disconnected may have sent further drafts before.
async fn receive_drafts(
    chat: &Chat,
    session: &mut Session,
    mut messages: AggregatedMessageStream,
) -> Result<()> {
    while let Some(message) = messages.recv().await {
        match message {
            Ok(AggregatedMessage::Text(text)) => {
                let event = propose(chat, serde_json::from_str(&text)?).await?;
                let _ = session.text(serde_json::to_string(&event)?).await;
            }
            Ok(AggregatedMessage::Ping(bytes)) => {
                let _ = session.pong(&bytes).await;
            }
            Ok(AggregatedMessage::Close(_)) => break,
            Ok(_) => {}
            // actix-ws reports a disconnect before the messages that are still in its buffer.
            Err(ProtocolError::Io(error)) if error.kind() != ErrorKind::InvalidData => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn propose(chat: &Chat, request: Request) -> Result<Event<'static>> {
    let id = request.draft.id;
    match chat.write(request.author, Some(request.draft)).await {
        Ok(number) => Ok(Event::Accepted { id, number }),
        Err(Error(problem)) if problem.code == Code::Refused => Ok(Event::Refused { id, problem }),
        // The socket closes, so that no later draft overtakes this draft. The client sends them again.
        Err(error) => Err(error.into()),
    }
}

async fn close(session: Session, result: Result<()>) {
    let reason = match result {
        Ok(()) => CloseReason::from(CloseCode::Normal),
        Err(error) => CloseReason::from((CloseCode::Error, error.to_string())),
    };
    let _ = session.close(Some(reason)).await;
}
