//! The commands that clients propose: bytes for a plain log, a random key and a value, or a payment of TPC-B.

use actix::Addr;
use anyhow::Result;
use bench_common::{Puts, Workload};
use futures_util::future::try_join_all;
use processes::CommandGenerator;
use raft_actor::errors::CodecError;
use raft_actor::{Propose, RaftActor};

use crate::protocol::Dataset;
use crate::tpcb::Payment;

/// The size of a key and its value in a newly filled state, and of the commands of most workloads.
pub(crate) const PAYLOAD_BYTES: usize = 256;
const FILLING_CLIENTS: u64 = 2_048;

#[derive(Clone)]
pub(crate) enum Commands {
    Bytes(CommandGenerator),
    Puts(Puts),
    Transactions(Puts),
    Payments { accounts: u64 },
}

impl Commands {
    pub(crate) fn new(workload: Workload, data: Dataset) -> Self {
        match data {
            Dataset::Log => Self::Bytes(workload.commands()),
            Dataset::Accounts(accounts) => Self::Payments { accounts },
            Dataset::Keys(keys) => {
                Self::Puts(Puts::new(keys, workload.payload, workload.compressible))
            }
            Dataset::KeysInTransactions(keys) => {
                Self::Transactions(Puts::new(keys, workload.payload, workload.compressible))
            }
        }
    }

    pub(crate) fn next_proposal(&self) -> Result<Propose, CodecError> {
        match self {
            Self::Bytes(bytes) => Ok(Propose::new(bytes.next())),
            Self::Puts(puts) => Propose::of(&puts.next()),
            Self::Transactions(puts) => Propose::of(&[puts.next()]),
            Self::Payments { accounts } => Propose::of(&Payment::random(*accounts)),
        }
    }
}

/// Sets each of `keys` keys once. With `in_transactions`, each command is a list of one put.
pub(crate) async fn fill_state(
    raft: &Addr<RaftActor>,
    keys: u64,
    in_transactions: bool,
) -> Result<()> {
    let puts = &Puts::new(keys, PAYLOAD_BYTES, false);
    let clients = (0..FILLING_CLIENTS).map(async |client| {
        for number in (client..keys).step_by(FILLING_CLIENTS as usize) {
            let put = puts.with_key(number);
            let proposal = if in_transactions {
                Propose::of(&[put])?
            } else {
                Propose::of(&put)?
            };
            raft.send(proposal).await??;
        }
        anyhow::Ok(())
    });
    // With tokio's cooperative scheduling budget, most clients would be polled without making progress.
    tokio::task::unconstrained(try_join_all(clients)).await?;
    Ok(())
}
