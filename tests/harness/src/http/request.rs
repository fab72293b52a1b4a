//! A blocking HTTP/1.1 client with one connection for each request.
//!
//! Invariant: a body that ends early is an error, and an incomplete event is never returned.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::TIMEOUT;

pub(super) const ACCEPT_EVENTS: &str = "Accept: text/event-stream";

/// A response whose headers have arrived.
pub(super) struct Response {
    pub(super) status: u16,
    stream: BufReader<TcpStream>,
    is_chunked: bool,
    /// The part of the body that has arrived and was not returned yet.
    unread: Vec<u8>,
}

/// A server-sent event.
#[derive(Debug, Default)]
pub(super) struct Event {
    pub(super) name: String,
    pub(super) id: Option<String>,
    pub(super) data: Value,
}

/// Returns the text of a request up to its body. `line` is a method and a path, such as `GET /livez`.
pub(super) fn head(line: &str, headers: &[&str], body_bytes: usize) -> String {
    let has_host = headers.iter().any(|header| header.starts_with("Host:"));
    let host = if has_host { "" } else { "Host: 127.0.0.1\r\n" };
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    format!(
        "{line} HTTP/1.1\r\n{host}{headers}Content-Type: application/json\r\nContent-Length: {body_bytes}\r\n\r\n"
    )
}

pub(super) fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), TIMEOUT);
    let stream = stream.with_context(|| format!("connect to port {port}"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a request, and waits for the headers of the response.
pub(super) fn send(port: u16, line: &str, headers: &[&str], body: &str) -> Result<Response> {
    send_on(connect(port)?, line, headers, body)
}

/// Like [`send`], on a new connection that the caller has opened.
pub(super) fn send_on(
    stream: TcpStream,
    line: &str,
    headers: &[&str],
    body: &str,
) -> Result<Response> {
    let head = head(
        line,
        &[headers, &["Connection: close"]].concat(),
        body.len(),
    );
    (&stream).write_all((head + body).as_bytes())?;
    receive_head(stream, line)
}

/// Waits for the headers of the response to the request `line`.
pub(super) fn receive_head(stream: TcpStream, line: &str) -> Result<Response> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let read = stream
            .read_line(&mut head)
            .with_context(|| line.to_owned())?;
        ensure!(read > 0, "{line}: the connection was closed");
    }
    Ok(Response {
        status: head.split(' ').nth(1).context("no status")?.parse()?,
        is_chunked: head.to_lowercase().contains("transfer-encoding: chunked"),
        unread: Vec::new(),
        stream,
    })
}

/// Sends a request that must succeed, and returns its JSON.
pub(super) fn call(port: u16, line: &str, body: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &send(port, line, &[], body)?.successful()?.text()?,
    )?)
}

/// Gets a path that must answer with success, and returns its text.
pub(super) fn get(port: u16, path: &str) -> Result<String> {
    send(port, &format!("GET {path}"), &[], "")?
        .successful()?
        .text()
}

/// Opens a stream of the commands after a position.
pub(super) fn subscribe(port: u16, after: &str) -> Result<Response> {
    send(
        port,
        &format!("GET /v1/log?after={after}"),
        &[ACCEPT_EVENTS],
        "",
    )?
    .successful()
}

impl Response {
    /// Turns a status other than 2xx into an error.
    pub(super) fn successful(self) -> Result<Self> {
        ensure!(
            self.status / 100 == 2,
            "status {}: {}",
            { self.status },
            self.text()?.trim()
        );
        Ok(self)
    }

    /// Reads more of the body. Returns `false` at its end.
    fn receive(&mut self) -> Result<bool> {
        if !self.is_chunked {
            return Ok(self.stream.read_to_end(&mut self.unread)? > 0);
        }
        let mut size = String::new();
        self.stream.read_line(&mut size)?;
        let size = usize::from_str_radix(size.trim(), 16).context("the body ended early")?;
        let mut chunk = vec![0; size + 2];
        self.stream.read_exact(&mut chunk)?;
        self.unread.extend(&chunk[..size]);
        Ok(size > 0)
    }

    /// Discards the rest of the connection's data, and returns its length.
    pub(super) fn discard(mut self) -> Result<u64> {
        Ok(std::io::copy(&mut self.stream, &mut std::io::sink())?)
    }

    pub(super) fn text(mut self) -> Result<String> {
        while self.receive()? {}
        Ok(String::from_utf8_lossy(&self.unread).into_owned())
    }

    pub(super) fn json(self) -> Result<Value> {
        Ok(serde_json::from_str(&self.text()?)?)
    }

    /// Waits for the next event that has a name.
    pub(super) fn next_event(&mut self) -> Result<Event> {
        let mut event = Event::default();
        loop {
            let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') else {
                ensure!(self.receive()?, "the stream has ended");
                continue;
            };
            let line = String::from_utf8(self.unread.drain(..=end).collect())?;
            match line
                .split_once(':')
                .map(|(field, value)| (field, value.trim()))
            {
                Some(("event", name)) => event.name = name.to_owned(),
                Some(("id", id)) => event.id = Some(id.to_owned()),
                Some(("data", data)) => event.data = serde_json::from_str(data)?,
                None if !event.name.is_empty() => return Ok(event),
                _ => {}
            }
        }
    }

    /// Skips `progress` events, and returns the next other one.
    pub(super) fn next_after_progress(&mut self) -> Result<Event> {
        let started = std::time::Instant::now();
        loop {
            let event = self.next_event()?;
            if event.name != "progress" {
                return Ok(event);
            }
            ensure!(
                started.elapsed() < TIMEOUT,
                "the stream has only `progress` events"
            );
        }
    }
}
