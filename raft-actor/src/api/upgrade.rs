//! Lets a node switch versions once the program's migrations have succeeded.

use actix::{Handler, Message, ResponseFuture};

use crate::RaftActor;
use crate::node::Node;

/// Ends [`Config::hold_upgrade`](crate::Config::hold_upgrade); see
/// [`Raft::release_upgrade`](crate::Raft::release_upgrade).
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
