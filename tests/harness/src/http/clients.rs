//! The client processes of [`super::kill`]. Each keeps a journal, from which it resumes after it was killed.
//!
//! Invariants:
//! - A client uses nothing that it has not saved: a session, a sequence number or a position.
//! - A client continues on the next node after an error. It exits only if it gets an answer that must never occur.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use raft_http::wire::Json;
use raft_http::{LogEvent, SessionState};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use test_support::http::{ACCEPT_EVENTS, Response, call, send};

use super::cluster::{Program, index_and_text};

/// The pause between two requests, which leaves processor time for the nodes that restart.
const PAUSE: Duration = Duration::from_millis(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Role {
    /// Repeats each command with its proposal id until it is acknowledged.
    Writer,
    /// The same with `raft_http::Client`.
    RustWriter,
    /// Uses the Python client from threads and forked processes. After a kill, it continues with new commands.
    PythonWriter,
    /// Sends each command once, without an id. Only its errors can say that a command had no effect.
    SingleAttempts,
    /// Repeats commands without an id. This is wrong, and the test must notice it.
    WriterWithoutIds,
    /// Reads server-sent events.
    Events,
    /// The same with `raft_http::Client`.
    RustEvents,
    /// Polls `/v1/log` for pages of JSON instead of opening a stream.
    Pages,
    /// Reads pages of the log with the Python client. After `compacted`, it continues at the position of a query.
    PythonPages,
}

impl Role {
    /// Returns the text of a writer's command.
    pub(super) fn text(self, sequence: u64) -> String {
        format!("{self:?} {sequence} Zoë\u{2028}")
    }

    pub(super) fn is_writer(self) -> bool {
        !matches!(
            self,
            Self::Events | Self::RustEvents | Self::Pages | Self::PythonPages
        )
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct ClientArgs {
    role: Role,
    program: Program,
    journal: PathBuf,
    ports: Vec<u16>,
}

/// A line of a journal.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record {
    /// The id of the session, or the whole state of the Rust client's session.
    Session(String),
    /// The command will never be sent again after the next attempt.
    Spent {
        sequence: u64,
    },
    Acknowledged {
        sequence: u64,
        index: u64,
    },
    /// An error had `effect: none`.
    NoEffect {
        sequence: u64,
    },
    /// The indexes and texts of commands, and the position after them.
    Received {
        commands: Vec<(u64, String)>,
        position: String,
    },
    /// The log was compacted, and a query has replaced the commands up to this index.
    Compacted {
        index: u64,
        position: String,
    },
}

struct Client {
    args: ClientArgs,
    journal: File,
    session: Option<String>,
    /// The sequence number of the next command.
    sequence: u64,
    position: String,
}

/// The client must exit with this error, instead of trying another node.
#[derive(Debug)]
struct Fatal;

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("this answer must never occur")
    }
}

/// Runs a client until it is killed.
pub(crate) fn run_client(args: ClientArgs) -> Result<bool> {
    let journal = File::options()
        .append(true)
        .create(true)
        .open(&args.journal)?;
    let saved = fs::read_to_string(&args.journal)?;
    // A kill can interrupt a write.
    let saved = &saved[..saved.rfind('\n').map_or(0, |end| end + 1)];
    journal.set_len(saved.len() as u64)?;

    let role = args.role;
    let mut ports = args.ports.clone();
    let mut client = Client {
        args,
        journal,
        session: None,
        sequence: 1,
        position: "start".to_owned(),
    };
    for line in saved.lines() {
        client.apply(serde_json::from_str(line)?);
    }

    let first = std::process::id() as usize % ports.len();
    ports.rotate_left(first);
    loop {
        let result = match role {
            Role::Writer | Role::SingleAttempts | Role::WriterWithoutIds => {
                client.propose(ports[0])
            }
            Role::Events => client.read_events(ports[0]),
            Role::Pages => client.read_page(ports[0]),
            Role::PythonWriter | Role::PythonPages => bail!("python_client.py has this role"),
            Role::RustWriter | Role::RustEvents => {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()?;
                return runtime.block_on(client.use_rust_client(&ports));
            }
        };
        match result {
            Err(error) if error.is::<Fatal>() => return Err(error),
            // These two also change the node without an error, so that they often reach one that has just started.
            Ok(()) if !matches!(role, Role::Pages | Role::SingleAttempts) => {}
            _ => ports.rotate_left(1),
        }
        thread::sleep(PAUSE);
    }
}

/// Returns the status and the JSON of a response. No request of these clients deserves a 4xx.
fn read_answer(response: Response) -> Result<(u16, Value)> {
    let status = response.status;
    let answer = response.json()?;
    match status {
        200 | 503 | 504 => Ok((status, answer)),
        _ => Err(anyhow::anyhow!("{answer}").context(Fatal)),
    }
}

fn text_of(value: &Value) -> Result<String> {
    Ok(value.as_str().context(Fatal)?.to_owned())
}

impl Client {
    fn apply(&mut self, record: Record) {
        match record {
            Record::Session(session) => self.session = Some(session),
            Record::Spent { sequence } | Record::Acknowledged { sequence, .. } => {
                self.sequence = sequence + 1
            }
            Record::NoEffect { .. } => {}
            Record::Received { position, .. } | Record::Compacted { position, .. } => {
                self.position = position
            }
        }
    }

    fn save(&mut self, record: Record) -> Result<()> {
        let line = serde_json::to_string(&record)? + "\n";
        self.journal.write_all(line.as_bytes()).context(Fatal)?;
        self.apply(record);
        Ok(())
    }

    fn next_command(&self) -> Value {
        self.args
            .program
            .command("client", &self.args.role.text(self.sequence))
    }

    fn propose(&mut self, port: u16) -> Result<()> {
        let sequence = self.sequence;
        let command = self.next_command().to_string();
        let response = match (self.args.role, &self.session) {
            (Role::Writer, None) => {
                let session = text_of(&call(port, "POST /v1/sessions", "")?["session"])?;
                return self.save(Record::Session(session));
            }
            (Role::Writer, Some(session)) => {
                let id = format!("Raft-Proposal: {session}.{sequence}");
                send(
                    port,
                    "POST /v1/commands",
                    &[&id, &format!("Raft-Done-Below: {sequence}")],
                    &command,
                )?
            }
            (role, _) => {
                if role == Role::SingleAttempts {
                    self.save(Record::Spent { sequence })?;
                }
                send(port, "POST /v1/commands", &[], &command)?
            }
        };

        let (status, answer) = read_answer(response)?;
        if status == 200 {
            let index = answer["index"].as_u64().context(Fatal)?;
            return self.save(Record::Acknowledged { sequence, index });
        }
        // Without an id, the effect is only that of one attempt.
        if answer["effect"] == "none" && self.args.role != Role::WriterWithoutIds {
            self.save(Record::NoEffect { sequence })?;
        }
        bail!("{answer}")
    }

    fn read_events(&mut self, port: u16) -> Result<()> {
        let last = format!("Last-Event-ID: {}", self.position);
        let headers = if self.position == "start" {
            &[ACCEPT_EVENTS][..]
        } else {
            &[ACCEPT_EVENTS, &last]
        };
        let mut stream = send(port, "GET /v1/log?after=start", headers, "")?;
        if stream.status != 200 {
            // A standard client would not connect again.
            return Err(anyhow::anyhow!("{}", stream.text()?).context(Fatal));
        }
        loop {
            let event = stream.next_event()?;
            let commands = match event.name.as_str() {
                "command" => vec![index_and_text(&event.data).context(Fatal)?],
                "progress" => Vec::new(),
                _ => bail!("{event:?}"),
            };
            let position = event.id.context(Fatal)?;
            self.save(Record::Received { commands, position })?;
        }
    }

    fn read_page(&mut self, port: u16) -> Result<()> {
        let line = format!("GET /v1/log?after={}&limit=100&wait=1", self.position);
        let (200, page) = read_answer(send(port, &line, &[], "")?)? else {
            bail!("the node is not available");
        };
        let entries = page["entries"].as_array().context(Fatal)?;
        let commands = entries
            .iter()
            .map(index_and_text)
            .collect::<Result<_>>()
            .context(Fatal)?;
        self.save(Record::Received {
            commands,
            position: text_of(&page["next"])?,
        })
    }

    /// The Rust client handles all failures of nodes itself, so each of its errors ends the process.
    async fn use_rust_client(&mut self, ports: &[u16]) -> Result<bool> {
        let client = raft_http::Client::new(ports.iter().map(|port| format!("127.0.0.1:{port}")))?;
        if self.args.role == Role::RustEvents {
            let mut events = client.events(&self.position);
            loop {
                if let LogEvent::Command(entry) =
                    events.next().await.context("the stream has ended")??
                {
                    let commands = vec![index_and_text(&serde_json::to_value(&entry)?)?];
                    self.save(Record::Received {
                        commands,
                        position: entry.position,
                    })?;
                }
            }
        }

        let session = match &self.session {
            Some(saved) => {
                let mut state: SessionState = serde_json::from_str(saved)?;
                state
                    .outstanding
                    .retain(|sequence| *sequence >= self.sequence);
                client.resume_session(state)
            }
            None => client.open_session().await?,
        };

        loop {
            let sequence = session
                .state()
                .outstanding
                .pop_first()
                .unwrap_or_else(|| session.reserve());
            self.save(Record::Session(serde_json::to_string(&session.state())?))?;
            let index = session
                .propose_as(sequence, Json::new(&self.next_command())?)
                .await?
                .index;
            self.save(Record::Acknowledged { sequence, index })?;
            tokio::time::sleep(PAUSE).await;
        }
    }
}
