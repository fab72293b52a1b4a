//! A blocking HTTP/1.1 client for servers on loopback. Its steps are separate, so that a test can stall, half close or
//! abandon a connection.
//!
//! Invariant: a body that ends early is an error, and an incomplete event is never returned.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::TIMEOUT;

/// The header that asks for server-sent events.
pub const ACCEPT_EVENTS: &str = "Accept: text/event-stream";

/// A response whose headers have arrived.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    stream: BufReader<TcpStream>,
    is_chunked: bool,
    /// The number of bytes that the body still lacks, if the headers state its length.
    missing_bytes: Option<usize>,
    /// The part of the body that has arrived and was not returned yet.
    unread: Vec<u8>,
}

/// A server-sent event.
#[derive(Debug, Default)]
pub struct Event {
    /// The field `event`.
    pub name: String,
    /// The field `id`.
    pub id: Option<String>,
    /// The field `data`.
    pub data: Value,
}

/// Returns the text of a request up to its body. `line` is a method and a path, such as `GET /livez`. Unless `headers`
/// says otherwise, the host is 127.0.0.1, and a request to a route of raft-actor-http is JSON.
#[must_use]
pub fn head(line: &str, headers: &[&str], body_bytes: usize) -> String {
    let lacks = |name: &str| !headers.iter().any(|it| it.to_lowercase().starts_with(name));
    let mut lines = headers.to_vec();
    if lacks("host:") {
        lines.push("Host: 127.0.0.1");
    }
    if lacks("content-type:") && line.contains(" /v1/") {
        lines.push("Content-Type: application/json");
    }
    let lines = lines.join("\r\n");
    format!("{line} HTTP/1.1\r\n{lines}\r\nContent-Length: {body_bytes}\r\n\r\n")
}

/// Opens a connection whose reads and writes time out.
pub fn connect(port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), TIMEOUT)
        .with_context(|| format!("connect to port {port}"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends a request, and waits for the headers of the response.
pub fn send(port: u16, line: &str, headers: &[&str], body: impl AsRef<[u8]>) -> Result<Response> {
    send_on(connect(port)?, line, headers, body)
}

/// Like [`send`], on a new connection that the caller has opened.
pub fn send_on(
    stream: TcpStream,
    line: &str,
    headers: &[&str],
    body: impl AsRef<[u8]>,
) -> Result<Response> {
    write_request(
        &stream,
        line,
        &[headers, &["Connection: close"]].concat(),
        body,
    )?;
    receive_head(stream, line)
}

/// Sends a request without waiting for its response.
pub fn write_request(
    mut stream: &TcpStream,
    line: &str,
    headers: &[&str],
    body: impl AsRef<[u8]>,
) -> Result<()> {
    let head = head(line, headers, body.as_ref().len());
    Ok(stream.write_all(&[head.as_bytes(), body.as_ref()].concat())?)
}

/// Waits for the headers of the response to the request `line`.
pub fn receive_head(stream: TcpStream, line: &str) -> Result<Response> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let read = stream
            .read_line(&mut head)
            .with_context(|| line.to_owned())?;
        ensure!(read > 0, "{line}: the connection was closed");
    }
    let head = head.to_lowercase();
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    Ok(Response {
        status: head.split(' ').nth(1).context("no status")?.parse()?,
        is_chunked: head.contains("transfer-encoding: chunked"),
        missing_bytes: length.map(str::parse).transpose()?,
        head,
        unread: Vec::new(),
        stream,
    })
}

/// Sends a request, and returns the status and the body of the response.
pub fn exchange(
    port: u16,
    line: &str,
    headers: &[&str],
    body: impl AsRef<[u8]>,
) -> Result<(u16, String)> {
    let response = send(port, line, headers, body)?;
    Ok((response.status, response.text()?))
}

/// Returns the port in the first `http://` address of a text, such as the line that a server prints.
#[must_use]
pub fn port_in(text: &str) -> Option<u16> {
    let (authority, _) = text.split_once("http://")?.1.split_once('/')?;
    authority.rsplit_once(':')?.1.parse().ok()
}

/// Sends a request that must succeed, and returns its JSON.
pub fn call(port: u16, line: &str, body: &str) -> Result<Value> {
    Ok(serde_json::from_str(
        &send(port, line, &[], body)?.successful()?.text()?,
    )?)
}

/// Gets a path that must answer with success, and returns its text.
pub fn get(port: u16, path: &str) -> Result<String> {
    send(port, &format!("GET {path}"), &[], "")?
        .successful()?
        .text()
}

/// Opens a stream of the commands after a position.
pub fn subscribe(port: u16, after: &str) -> Result<Response> {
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
    pub fn successful(self) -> Result<Self> {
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
        if let Some(missing) = &mut self.missing_bytes {
            let mut rest = vec![0; std::mem::take(missing)];
            self.stream
                .read_exact(&mut rest)
                .context("the body ended early")?;
            self.unread.extend(&rest);
            return Ok(!rest.is_empty());
        }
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
    pub fn discard(mut self) -> Result<u64> {
        Ok(std::io::copy(&mut self.stream, &mut std::io::sink())?)
    }

    /// Reads the rest of the body.
    pub fn text(mut self) -> Result<String> {
        while self.receive()? {}
        Ok(String::from_utf8_lossy(&self.unread).into_owned())
    }

    /// Reads the rest of the body as JSON.
    pub fn json(self) -> Result<Value> {
        Ok(serde_json::from_str(&self.text()?)?)
    }

    /// Waits for the next event that has a name.
    pub fn next_event(&mut self) -> Result<Event> {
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
    pub fn next_after_progress(&mut self) -> Result<Event> {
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
