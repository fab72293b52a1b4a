//! The methods of [`Raft`] that report on the whole cluster.

use actix::{Handler, Message, ResponseFuture};

use super::actor::forward;
use crate::{AdvertiseUrl, ClusterReport, GetReport, NodeEnded, Raft, RaftActor};

impl Raft {
    /// Returns a report of the whole cluster: each member's health, lag and versions, and the recent history.
    ///
    /// The node asks its peers at most about once a second, or sooner after an election or another event in the
    /// history. It waits at most 400 ms for them, and then uses their last answers. It needs no leader.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/report:1")]).memory(MemoryDisk::new());
    /// # let raft = Raft::start(config).await?;
    /// let report = raft.report().await?;
    /// println!("{} more voters can fail", report.tolerance.now);
    /// for member in &report.members {
    ///     if let Some(why) = &member.unhealthy {
    ///         println!("node {}: {why}", member.id);
    ///     }
    /// }
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] if the node was shut down.
    pub async fn report(&self) -> Result<ClusterReport, NodeEnded> {
        self.addr()
            .send(GetReport::cluster())
            .await
            .unwrap_or(Err(NodeEnded))
    }

    /// Returns a [report](Self::report) without asking the peers. Their details are missing, or those of earlier
    /// reports.
    ///
    /// # Errors
    /// [`NodeEnded`] if the node was shut down.
    pub async fn local_report(&self) -> Result<ClusterReport, NodeEnded> {
        self.addr()
            .send(GetReport::local())
            .await
            .unwrap_or(Err(NodeEnded))
    }

    /// Sets the [label](Self::set_label) `url`, which the reports of all members also show in this node's details. A
    /// server of raft-http does this itself.
    ///
    /// Reports replace the hosts `0.0.0.0` and `[::]` by the host of the node's address. They omit a URL that does not
    /// begin with `http://` or `https://`, is longer than 300 bytes, or contains anything but visible ASCII.
    pub fn advertise_url(&self, url: impl Into<String>) {
        self.addr().do_send(AdvertiseUrl(url.into()));
    }

    /// Counts the content of `source` among this node's warnings, until its owner drops it.
    #[doc(hidden)]
    pub fn add_warning_source(&self, source: &crate::shared::memory::WarningSource) {
        self.shared.memory.add_warning_source(source);
    }
}

forward! {
    GetReport => node, Err(NodeEnded);
    AdvertiseUrl => node, ();
}
