//! The commands that clients propose: bytes for a plain log, or a random key and a value for a key-value state.

use std::sync::Arc;

use actix::Addr;
use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bench_common::Workload;
use futures_util::future::try_join_all;
use processes::CommandGenerator;
use raft_actor::{CodecError, Propose, RaftActor};

/// The size of a key and its value in a newly filled state, and of the commands of most workloads.
pub(crate) const PAYLOAD_BYTES: usize = 256;
const KEY_BYTES: usize = 16;
/// Values are slices of a text of this length, which is too long for a store to notice repetitions.
const TEXT_BYTES: usize = 4 << 20;
const FILLING_CLIENTS: u64 = 2_048;

#[derive(Clone)]
pub(crate) enum Commands {
    Bytes(CommandGenerator),
    Puts(Puts),
}

impl Commands {
    /// `keys` is `None` for a plain log.
    pub(crate) fn new(workload: Workload, keys: Option<u64>) -> Self {
        match keys {
            None => Self::Bytes(workload.commands()),
            Some(keys) => Self::Puts(Puts::new(keys, workload.payload, workload.compressible)),
        }
    }

    pub(crate) fn next_proposal(&self) -> Result<Propose, CodecError> {
        match self {
            Self::Bytes(bytes) => Ok(Propose::new(bytes.next())),
            Self::Puts(puts) => Propose::of(&puts.next()),
        }
    }
}

/// Generates keys and values. Neither needs escaping in JSON.
#[derive(Clone)]
pub(crate) struct Puts {
    keys: u64,
    value_bytes: usize,
    text: Arc<str>,
}

impl Puts {
    fn new(keys: u64, payload: usize, compressible: bool) -> Self {
        let value_bytes = payload.saturating_sub(KEY_BYTES);
        let mut bytes = vec![0; (TEXT_BYTES + value_bytes).div_ceil(4) * 3];
        if !compressible {
            fastrand::fill(&mut bytes);
        }
        let text = STANDARD.encode(bytes);
        Self {
            keys,
            value_bytes,
            text: text.into(),
        }
    }

    /// Returns a random key and a value.
    pub(crate) fn next(&self) -> (String, &str) {
        self.with_key(fastrand::u64(..self.keys))
    }

    fn with_key(&self, number: u64) -> (String, &str) {
        let start = fastrand::usize(..TEXT_BYTES);
        (
            format!("{number:0KEY_BYTES$}"),
            &self.text[start..start + self.value_bytes],
        )
    }
}

/// Sets each of `keys` keys once.
pub(crate) async fn fill_state(raft: &Addr<RaftActor>, keys: u64) -> Result<()> {
    let puts = &Puts::new(keys, PAYLOAD_BYTES, false);
    let clients = (0..FILLING_CLIENTS).map(async |client| {
        for number in (client..keys).step_by(FILLING_CLIENTS as usize) {
            raft.send(Propose::of(&puts.with_key(number))?).await??;
        }
        anyhow::Ok(())
    });
    // With tokio's cooperative scheduling budget, most clients would be polled without making progress.
    tokio::task::unconstrained(try_join_all(clients)).await?;
    Ok(())
}
