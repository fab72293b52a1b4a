//! What the examples with an HTTP server share: their reaction to signals, and commands without unknown fields.

use std::io;
use std::marker::PhantomData;
use std::pin::Pin;

use raft_actor::{Delivered, LogIndex, Propose, StateMachine, Term, TypedRaft};
use raft_http::axum::body::Bytes;
use raft_http::wire::Json;
use raft_http::{Api, Codec, Server};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::platform::{ReloadSignal, shutdown_signal};

/// The signals that a server obeys.
pub struct Signals {
    shutdown: Pin<Box<dyn Future<Output = ()>>>,
    reload: ReloadSignal,
}

impl Signals {
    /// Catches the signals, so that they no longer end the process.
    ///
    /// # Errors
    /// The error of the operating system.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            shutdown: Box::pin(shutdown_signal()?),
            reload: ReloadSignal::listen()?,
        })
    }

    /// Waits for a [`shutdown_signal`]. Until then, each SIGHUP makes `server` reload its tokens.
    pub async fn wait_for_shutdown(&mut self, server: &Server) {
        loop {
            tokio::select! {
                () = &mut self.shutdown => return,
                () = self.reload.recv() => {
                    tracing::info!("received SIGHUP, reloading the HTTP tokens");
                    server.reload();
                }
            }
        }
    }
}

impl std::fmt::Debug for Signals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signals").finish_non_exhaustive()
    }
}

/// Like [`Api::of`], but refuses a command with an unknown field, such as a misspelt condition.
///
/// `#[serde(deny_unknown_fields)]` would also apply to the log, where a newer version may have added a field.
#[must_use]
pub fn strict_api<M: StateMachine>() -> Api {
    Api::with_codec(StrictCodec::<M>(PhantomData))
}

struct StrictCodec<M>(PhantomData<fn(M)>);

impl<M: StateMachine> Codec for StrictCodec<M> {
    fn encode(&self, json: &Json) -> Result<Propose, String> {
        let describe = |error: serde_json::Error| error.to_string();
        let command: M::Command = json.parse().map_err(describe)?;
        let understood = serde_json::to_value(&command).map_err(describe)?;
        match unknown_field(&json.parse().map_err(describe)?, &understood) {
            Some(name) => Err(format!("unknown field `{name}`")),
            None => TypedRaft::<M>::proposal(&command).map_err(|error| error.to_string()),
        }
    }

    fn decode_command(&self, command: &Bytes) -> Option<Json> {
        to_json::<M::Command>(command)
    }

    fn decode_response(&self, response: &Bytes) -> Option<Json> {
        to_json::<M::Response>(response)
    }
}

/// Returns a field that `sent` has and `understood` lacks. It searches nested objects, but not arrays.
fn unknown_field<'a>(sent: &'a Value, understood: &Value) -> Option<&'a str> {
    let mut fields = sent.as_object()?.iter();
    fields.find_map(|(name, sent)| match understood.get(name) {
        Some(understood) => unknown_field(sent, understood),
        None => Some(name),
    })
}

fn to_json<T: Serialize + DeserializeOwned>(bytes: &Bytes) -> Option<Json> {
    // Responses have the same encoding as commands.
    let encoded = Delivered {
        index: LogIndex(0),
        term: Term(0),
        replay: false,
        command: bytes.clone(),
    };
    Json::new(&encoded.command_as::<T>().ok()?).ok()
}
