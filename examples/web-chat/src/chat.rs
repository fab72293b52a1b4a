//! The requests to the node, and the actor that subscribes to its log.
//!
//! The subscription only wakes the sockets, which then read their lines from the state machine. So a replay after a
//! restart repeats no line, compaction needs no special case, and no lines pile up for a slow client.

use std::time::Duration;

use actix::prelude::*;
use raft_actor::messages::GetStatus;
use raft_actor::{Position, Propose, RaftActor, Read, Subscribe, UpdateBatch};
use raft_http::wire::Code;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use crate::error::Error;
use crate::room::{Command, Draft, Room};

/// A name, and the secret key that its client has chosen at random.
#[derive(Deserialize)]
pub(crate) struct Author {
    name: String,
    key: String,
}

/// The access to the node that all workers of the web server share.
pub(crate) struct Chat {
    raft: Addr<RaftActor>,
    timeout: Duration,
    /// Changes whenever the room may have new lines.
    pub(crate) changes: watch::Receiver<()>,
}

impl Chat {
    pub(crate) async fn new(raft: Addr<RaftActor>, timeout: Duration) -> anyhow::Result<Self> {
        let (sender, changes) = watch::channel(());
        let notifier = Notifier(sender).start();
        let subscribe = Subscribe::updates(Position::Now, notifier.recipient());
        raft.send(subscribe).await??;

        Ok(Self {
            raft,
            timeout,
            changes,
        })
    }

    /// Proposes a [`Command`], and returns the response of the state machine.
    pub(crate) async fn write(
        &self,
        author: Author,
        draft: Option<Draft>,
    ) -> Result<Option<u64>, Error> {
        let command = Command {
            name: author.name,
            key_hash: hex::encode(Sha256::digest(author.key)),
            draft,
        };

        // With the timeout on the proposal instead of on `send`, the error says whether the command can still be applied.
        let proposal = Propose::of(&command)?.timeout(self.timeout);
        let committed = self.raft.send(proposal).await??;
        Ok(committed.response_as()?)
    }

    /// Reads a room that has every acknowledged line. Fails if this node cannot reach a majority.
    pub(crate) async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Room) -> R + Send + 'static,
    ) -> Result<R, Error> {
        let request = Read::new(read).timeout(self.timeout);
        Ok(self.raft.send(request).await??.value)
    }

    /// Returns the id of the cluster, which changes when the cluster is reset or restored from a backup.
    pub(crate) async fn cluster_id(&self) -> Result<String, Error> {
        match self.raft.send(GetStatus).await?.cluster {
            Some(id) => Ok(id.to_string()),
            None => Err(Error::new(Code::Starting, "the cluster has no id yet")),
        }
    }
}

/// Wakes the sockets when the node has applied commands or a snapshot.
struct Notifier(watch::Sender<()>);

impl Actor for Notifier {
    type Context = Context<Self>;
}

impl Handler<UpdateBatch> for Notifier {
    type Result = ();

    fn handle(&mut self, _: UpdateBatch, _: &mut Context<Self>) {
        self.0.send_replace(());
    }
}
