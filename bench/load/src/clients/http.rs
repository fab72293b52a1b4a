//! A lean HTTP/1.1 client with one connection, which it keeps open. It shares the CPUs with the nodes, so it supports
//! only the responses that raft-http sends.
//!
//! Invariant: a command counts only if its response has a log index above that of the client's previous command.

use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::commands::Commands;
use crate::tpcb::Payment;

#[derive(Deserialize)]
struct Applied {
    index: u64,
}

#[derive(Deserialize)]
struct BatchResult {
    result: Applied,
}

#[derive(Deserialize)]
struct BatchResults {
    results: Vec<BatchResult>,
}

pub(super) struct HttpClient {
    server: SocketAddr,
    commands: Commands,
    /// The number of commands in each request. One command goes to `/v1/commands`, and several go to `/v1/batches`.
    batch_size: usize,
    /// The request up to the value of `Content-Length`.
    request_start: String,
    /// `None` before the first request, and after an error.
    stream: Option<TcpStream>,
    request_body: String,
    /// Holds each request, and then its response.
    buffer: Vec<u8>,
    last_index: u64,
}

impl HttpClient {
    pub(super) fn new(server: SocketAddr, commands: Commands, batch_size: usize) -> Self {
        let (route, format) = match (batch_size, &commands) {
            (1, Commands::Bytes(_)) => ("commands", "octet-stream"),
            (1, _) => ("commands", "json"),
            _ => ("batches", "json"),
        };
        Self {
            server,
            commands,
            batch_size,
            request_start: format!(
                "POST /v1/{route} HTTP/1.1\r\nHost: {server}\r\nContent-Type: application/{format}\r\nContent-Length: "
            ),
            stream: None,
            request_body: String::new(),
            buffer: Vec::new(),
            last_index: 0,
        }
    }

    /// Sends one request, checks its response, and returns the number of commands.
    pub(super) async fn commit(&mut self) -> Result<u64> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let stream = TcpStream::connect(self.server).await?;
                stream.set_nodelay(true)?;
                stream
            }
        };

        self.encode_request()?;
        stream.write_all(&self.buffer).await?;

        self.buffer.clear();
        loop {
            let count = stream.read_buf(&mut self.buffer).await?;
            ensure!(count > 0, "the server closed the connection");
            let checked = check_response(&self.buffer, self.batch_size, self.last_index);
            let response = || String::from_utf8_lossy(&self.buffer).into_owned();
            if let Some(index) = checked.with_context(response)? {
                self.stream = Some(stream);
                self.last_index = index;
                return Ok(self.batch_size as u64);
            }
        }
    }

    fn encode_request(&mut self) -> Result<()> {
        let command;
        let json = &mut self.request_body;
        json.clear();

        let body = match (self.batch_size, &self.commands) {
            (1, Commands::Bytes(bytes)) => {
                command = bytes.next();
                &command[..]
            }
            (1, Commands::Puts(puts)) => {
                let (key, value) = puts.next();
                json.extend([r#"[""#, &key, r#"",""#, value, r#""]"#]);
                json.as_bytes()
            }
            (1, Commands::Payments { accounts }) => {
                *json = serde_json::to_string(&Payment::random(*accounts))?;
                json.as_bytes()
            }
            (size, commands) => {
                json.push_str(r#"{"commands":["#);
                for _ in 0..size {
                    match commands {
                        Commands::Bytes(bytes) => {
                            json.push_str(r#"{"command_base64":""#);
                            STANDARD.encode_string(bytes.next(), json);
                            json.push_str(r#""},"#);
                        }
                        Commands::Payments { accounts } => {
                            let payment = serde_json::to_string(&Payment::random(*accounts))?;
                            json.extend([r#"{"command":"#, &payment, "},"]);
                        }
                        Commands::Puts(puts) => {
                            let (key, value) = puts.next();
                            json.extend([r#"{"command":[""#, &key, r#"",""#, value, r#""]},"#]);
                        }
                        Commands::Transactions(_) => bail!("transactions need --http-client"),
                    }
                }
                json.pop();
                json.push_str("]}");
                json.as_bytes()
            }
        };

        self.buffer.clear();
        write!(self.buffer, "{}{}\r\n\r\n", self.request_start, body.len())?;
        self.buffer.extend_from_slice(body);
        Ok(())
    }
}

/// Checks that `count` commands were applied in order after `last_index`. Returns the index of the last one, or `None`
/// if the response is incomplete.
fn check_response(response: &[u8], count: usize, mut last_index: u64) -> Result<Option<u64>> {
    let Some(end) = response.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
        return Ok(None);
    };
    let head = str::from_utf8(&response[..end])?;
    let body = &response[end + 4..];
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    if body.len() < length.context("the length is missing")?.parse()? {
        return Ok(None);
    }
    ensure!(head.starts_with("HTTP/1.1 200 "), "the status is not 200");
    let results = match count {
        1 => vec![BatchResult {
            result: serde_json::from_slice(body)?,
        }],
        _ => serde_json::from_slice::<BatchResults>(body)?.results,
    };
    ensure!(results.len() == count, "expected {count} results");
    for BatchResult { result } in results {
        ensure!(result.index > last_index, "the indexes do not increase");
        last_index = result.index;
    }
    Ok(Some(last_index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_responses_with_new_indexes_count() {
        let response = |status, body: &str| {
            let length = body.len();
            format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}").into_bytes()
        };
        let one = response(200, r#"{"index":7}"#);
        assert_eq!(check_response(&one, 1, 6).unwrap(), Some(7));
        assert!((0..one.len()).all(|end| check_response(&one[..end], 1, 6).unwrap().is_none()));
        assert!(check_response(&one, 1, 7).is_err());
        assert!(check_response(&response(422, r#"{"index":7}"#), 1, 6).is_err());

        let batch = |second| format!(r#"{{"results":[{{"result":{{"index":7}}}},{second}]}}"#);
        let two = response(200, &batch(r#"{"result":{"index":9}}"#));
        assert_eq!(check_response(&two, 2, 6).unwrap(), Some(9));
        assert!(check_response(&two, 3, 6).is_err());
        assert!(check_response(&response(200, &batch(r#"{"error":{}}"#)), 2, 6).is_err());
    }
}
