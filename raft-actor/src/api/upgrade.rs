//! Lets a node switch versions once the program's migrations have succeeded.

use actix::{Handler, Message, ResponseFuture};

use crate::node::Node;
use crate::{NodeEnded, Raft, RaftActor};

/// Ends [`Config::hold_upgrade`](crate::Config::hold_upgrade); see [`Raft::release_upgrade`].
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "bool")]
#[non_exhaustive]
pub struct ReleaseUpgrade;

impl Handler<ReleaseUpgrade> for Node {
    type Result = bool;

    fn handle(&mut self, _: ReleaseUpgrade, _: &mut Self::Context) -> bool {
        self.group.version_upgrade.release()
    }
}

super::actor::forward! {
    ReleaseUpgrade => node, false;
}

impl Raft {
    /// Ends [`Config::hold_upgrade`](crate::Config::hold_upgrade), and returns whether it was in force. With
    /// [`automatic_upgrade`](crate::Config::automatic_upgrade) off, the switch still needs its permission.
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn release_upgrade(&self) -> Result<bool, NodeEnded> {
        self.addr()
            .send(ReleaseUpgrade)
            .await
            .map_err(|_| NodeEnded)
    }
}
