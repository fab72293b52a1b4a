//! `Raft`: a node for applications without actix.
//!
//! The actors of the node run in an actix system on a separate thread. The handle sends them messages, as any actor
//! could, and contains none of the node's logic. It takes the database for a direct read from shared memory.
//!
//! Invariants:
//! - No method needs a runtime or blocks its thread. Timers run in the actix system.
//! - No call waits forever: it returns when the response arrives, or when the responding actor has stopped.

mod batch_receiver;
mod channels;
mod leader_task;
mod methods;
mod session;
mod system;
mod typed;
mod updates;

use std::sync::Arc;
use std::time::Duration;

use actix::{Handler, Message};
use bytes::Bytes;

pub use channels::{CommandReceiver, CommandSender, RecvCommandError};
pub use leader_task::{Leadership, TaskResult, WatchLeadership};
pub use session::Session;
use system::NodeSystem;
pub(crate) use system::{HandleSystem, SharedState};
pub use typed::TypedRaft;
pub use updates::{RecvAppliedError, Updates};

use crate::machine::MachineKind;
use crate::{Propose, RaftActor};

/// The delay before retrying a request that was temporarily refused.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A handle to a node. Its async methods work with any executor.
///
/// This example starts one of three nodes, changes and reads the replicated state, and follows the log:
///
/// ```
/// use raft_actor::{ApplyError, Config, EntryContext, Position, Raft, SimpleStateMachine};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Users(std::collections::BTreeSet<String>);
///
/// impl SimpleStateMachine for Users {
///     type Command = String;
///     type Response = bool;
///
///     fn apply(&mut self, _: EntryContext, name: String) -> bool {
///         self.0.insert(name)
///     }
/// }
///
/// # futures_executor::block_on(async {
/// let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
/// # let nodes = ["memory/users:1"];
/// let config = Config::at(nodes[0]).cluster(nodes).data_dir("data/1");
/// # let config = config.memory(raft_actor::MemoryDisk::new());
/// let raft = Raft::start_with(config, Users::default()).await?;
///
/// let users = raft.of::<Users>();
/// users.apply(&"ann".into()).await?;
/// assert!(users.read(|users| users.0.contains("ann")).await?.value);
///
/// let mut updates = users.updates(Position::Start).await?;
/// let (_, name) = updates.recv_applied().await?;
/// assert_eq!(name, "ann");
///
/// raft.shutdown().await?;
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
///
/// | section | main methods |
/// |---|---|
/// | [Start and stop](#start-and-stop) | [`start_with`](Self::start_with), [`start`](Self::start), [`shutdown`](Self::shutdown) |
/// | [Propose and read](#propose-and-read) | [`of`](Self::of), [`apply`](Self::apply), [`propose`](Self::propose), [`read`](Self::read) |
/// | [Follow the log](#follow-the-log) | [`updates`](Self::updates) |
/// | [Retry safely](#retry-safely) | [`cancel`](Self::cancel), [`open_session`](Self::open_session) |
/// | [Members and the leader](#members-and-the-leader) | [`remove`](Self::remove), [`leave`](Self::leave), [`while_leader`](Self::while_leader) |
/// | [Monitoring](#monitoring) | [`report`](Self::report), [`health`](Self::health), [`metrics`](Self::metrics) |
/// | [Maintenance](#maintenance) | [`open_backup`](Self::open_backup), [`compare`](Self::compare), [`versions`](Self::versions) |
///
/// Most programs do not need the other ways to [follow the log](#other-ways-to-follow-the-log) or to
/// [add a node](#other-ways-to-add-a-node). If your application uses actix,
/// you can send messages to [`RaftActor`](crate::RaftActor) instead of calling these methods.
///
/// The node runs on threads of its own, and clones of the handle refer to the same node. The node keeps running as long
/// as there is a clone, or a value that was made from one, such as a [`TypedRaft`], [`Updates`] or a [`Session`]. When
/// the last of them is dropped, the node shuts down in the background. This usually takes milliseconds, and at most 30
/// s. Before you exit the application or reuse the data folder, call [`shutdown`](Self::shutdown). Exiting without this
/// call is like a crash: no committed command is lost.
#[derive(Clone)]
pub struct Raft {
    system: Arc<NodeSystem>,
    machine_kind: MachineKind,
    pub(crate) shared: SharedState,
}

impl Raft {
    /// Sends `message` to the node, and returns the response. Fails with `node_ended` if the actor has stopped.
    async fn request<M, T, E>(&self, message: M, node_ended: E) -> Result<T, E>
    where
        M: Message<Result = Result<T, E>> + Send + 'static,
        M::Result: Send,
        RaftActor: Handler<M>,
    {
        self.addr().send(message).await.unwrap_or(Err(node_ended))
    }
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Raft").finish_non_exhaustive()
    }
}

/// Creates a proposal from bytes, as [`Propose::new`] does.
impl<T: Into<Bytes>> From<T> for Propose {
    fn from(command: T) -> Self {
        Self::new(command)
    }
}
