//! A WebSocket, and a client that reconnects as the page does.
//!
//! Invariant: the client records every line that it receives, so a repeated line fails a test.

use std::net::TcpStream;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use test_support::{TIMEOUT, http, wait_for};
use tungstenite::{Message, WebSocket};

#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(crate) struct Line {
    pub(crate) number: u64,
    pub(crate) name: String,
    pub(crate) text: String,
}

pub(crate) fn draft(name: &str, key: &str, id: u64, text: &str) -> Message {
    let author = json!({ "name": name, "key": key });
    let draft = json!({ "id": id, "text": text });
    Message::text(json!({ "author": author, "draft": draft }).to_string())
}

pub(crate) struct Socket(pub(crate) WebSocket<TcpStream>);

impl Socket {
    pub(crate) fn open(port: u16, query: &str) -> Result<Self> {
        let stream = http::connect(port)?;
        stream.set_nodelay(true)?;

        let url = format!("ws://127.0.0.1:{port}/socket?{query}");
        let (socket, _) = tungstenite::client(url, stream)?;
        Ok(Self(socket))
    }

    pub(crate) fn next_event(&mut self) -> Result<Value> {
        match self.0.read()? {
            Message::Text(text) => Ok(serde_json::from_str(&text)?),
            other => bail!("received {other:?}"),
        }
    }

    /// Sends a draft, and returns its answer.
    pub(crate) fn exchange(&mut self, draft: Message) -> Result<Value> {
        self.0.send(draft)?;

        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            let event = self.next_event()?;
            if event["type"] != "lines" {
                return Ok(event);
            }
        }
        bail!("the draft has no answer")
    }

    /// Waits until the server closes the socket, and returns the reason.
    pub(crate) fn wait_for_close(&mut self) -> Result<String> {
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            if let Message::Close(frame) = self.0.read()? {
                return Ok(frame.context("no reason")?.reason.to_string());
            }
        }
        bail!("the socket is still open")
    }
}

#[derive(Default)]
pub(crate) struct Client {
    pub(crate) received: Vec<Line>,
    pub(crate) acknowledged: Vec<Line>,
    name: String,
    ports: Vec<u16>,
    cluster: String,
    socket: Option<Socket>,
    unanswered: Option<Message>,
}

impl Client {
    /// Creates a client that tries the ports in turn.
    pub(crate) fn new(name: &str, ports: &[u16]) -> Self {
        Self {
            name: name.into(),
            ports: ports.into(),
            ..Self::default()
        }
    }

    /// Writes a line, and waits until it is acknowledged.
    pub(crate) fn write(&mut self) -> Result<()> {
        let id = self.acknowledged.len() as u64;
        let text = format!("line {id}");
        let message = draft(&self.name, "key", id, &text);
        self.unanswered = Some(message.clone());
        if let Some(socket) = &mut self.socket
            && socket.0.send(message).is_err()
        {
            self.disconnect();
        }

        let answer = self.receive_until(|_, event| event["type"] != "lines")?;
        ensure!(
            answer["type"] == "accepted" && answer["id"] == id,
            "{answer}"
        );

        self.unanswered = None;
        self.acknowledged.push(Line {
            number: answer["number"].as_u64().context("no number")?,
            name: self.name.clone(),
            text,
        });
        Ok(())
    }

    /// Receives at least one event, and continues until the client has the line with this number.
    pub(crate) fn read_to(&mut self, number: u64) -> Result<()> {
        self.receive_until(|client, _| client.last_number() >= number)?;
        Ok(())
    }

    pub(crate) fn disconnect(&mut self) {
        self.socket = None;
        self.ports.rotate_left(1);
    }

    fn last_number(&self) -> u64 {
        self.received.last().map_or(0, |line| line.number)
    }

    fn receive_until(&mut self, is_done: impl Fn(&Self, &Value) -> bool) -> Result<Value> {
        let mut last_error = None;
        let event = wait_for(TIMEOUT, || match self.receive() {
            Ok(event) => is_done(self, &event).then_some(event),
            Err(error) => {
                last_error = Some(error);
                self.disconnect();
                None
            }
        });
        event.with_context(|| {
            format!(
                "timed out after line {}: {last_error:?}",
                self.last_number()
            )
        })
    }

    fn receive(&mut self) -> Result<Value> {
        let mut socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.connect()?,
        };
        let event = socket.next_event()?;
        self.socket = Some(socket);

        if let Some(cluster) = event["from"]["cluster"].as_str() {
            if cluster != self.cluster {
                self.cluster = cluster.into();
                self.received.clear();
            }
            self.received
                .extend(Vec::<Line>::deserialize(&event["lines"])?);
        }
        Ok(event)
    }

    fn connect(&self) -> Result<Socket> {
        let query = format!("cluster={}&after={}", self.cluster, self.last_number());
        let mut socket = Socket::open(self.ports[0], &query)?;
        if let Some(message) = &self.unanswered {
            socket.0.send(message.clone())?;
        }
        Ok(socket)
    }
}
