//! The methods of [`Raft`] for backups, snapshots, comparisons of the replicas and upgrades.

use raft_core::{LogId, NodeId};

use crate::backup::{BackupError, BackupStream, OpenBackup};
use crate::comparison::{Compare, CompareError, Comparison};
use crate::errors::{NodeEnded, ShortenLogError, SnapshotError};
use crate::members::{AllowUpgrade, GetVersions, ReleaseUpgrade, VersionStatus};
use crate::messages::{ShortenLog, TakeSnapshot};
use crate::{Consistency, Raft, ReadError};

/// # Maintenance
impl Raft {
    /// Opens a backup of this node's data folder; see [`OpenBackup`].
    ///
    /// ```no_run
    /// # async fn example(raft: raft_actor::Raft) -> anyhow::Result<()> {
    /// let backup = raft.open_backup(raft_actor::Consistency::Linearizable).await?;
    /// let file = std::fs::File::create_new("monday.backup")?;
    /// backup.write_to(&file)?; // This blocks.
    /// file.sync_all()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`BackupError`]. You can always repeat the request.
    pub async fn open_backup(&self, consistency: Consistency) -> Result<BackupStream, BackupError> {
        self.request(OpenBackup::new(consistency), ReadError::NodeEnded.into())
            .await
    }

    /// Takes a snapshot now and returns the last log entry that it covers; see [`TakeSnapshot`].
    ///
    /// # Errors
    /// [`SnapshotError`]. The log then keeps its entries.
    pub async fn take_snapshot(&self) -> Result<LogId, SnapshotError> {
        self.request(TakeSnapshot, SnapshotError::NodeEnded).await
    }

    /// Removes old entries from this node's log at once. **This deletes history**; see [`ShortenLog`].
    ///
    /// # Errors
    /// [`ShortenLogError`]. You can always repeat the call.
    pub async fn shorten_log(&self, request: ShortenLog) -> Result<(), ShortenLogError> {
        self.request(request, SnapshotError::NodeEnded.into()).await
    }

    /// Compares the [fingerprints](crate::StateMachine::fingerprint) of all replicas at one log entry. The cluster also
    /// does this [once a day](crate::Config::compare_every), and after a node has received a snapshot.
    ///
    /// Each node reads its whole state, [more slowly](crate::Config::max_snapshot_bytes_per_second) while there are clients, and
    /// this call waits for that. Commands continue meanwhile. A difference causes a
    /// [warning](crate::monitoring::HealthWarning::ReplicasDiffer), and changes no state. A node in the minority stops
    /// serving.
    ///
    /// # Errors
    /// [`CompareError`]. You can always repeat the call.
    pub async fn compare(&self) -> Result<Comparison, CompareError> {
        self.request(Compare::default(), CompareError::NodeEnded)
            .await
    }

    /// Compares the replicas, and declares that the voter `node` has the correct state. That can be a node in the
    /// minority, or one that is [outvoted](crate::monitoring::HealthWarning::Outvoted), which then serves again.
    ///
    /// All running members that differ from `node`, or whose databases are damaged, stop serving at once. They set their
    /// states aside, and receive the correct state in a snapshot. They keep voting meanwhile. A member that cannot restore
    /// the snapshot keeps its state, and logs why. The call returns the comparison, and does not wait for the rebuilds.
    ///
    /// While [`compare_responses`](crate::Config::compare_responses) is off, different responses cause a rebuild only if
    /// all voters were compared, and no state differs or is damaged. So after you have repaired a state, a second call
    /// makes the responses equal too.
    ///
    /// A member with a database is also rebuilt if it waits at a command that was removed from the program, and has the
    /// same variants and versions as `node`. A rebuild drops the member's log, so its subscribers cannot receive the earlier
    /// commands. Only a member whose fingerprint is equal keeps its log.
    ///
    /// # Errors
    /// [`CompareError`]. You can always repeat the call.
    pub async fn trust(&self, node: NodeId) -> Result<Comparison, CompareError> {
        self.request(Compare::trusting(node), CompareError::NodeEnded)
            .await
    }

    /// Returns the versions of the state machine and of the library that the cluster uses, and which members prevent a
    /// switch to newer ones; see [`GetVersions`].
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/versions:1").cluster(["memory/versions:1"]).memory(MemoryDisk::new());
    /// # let raft = Raft::start(config).await?;
    /// let versions = raft.versions().await?;
    /// if versions.machine >= 2 {
    ///     // Commands of version 2 may be proposed.
    /// }
    /// # raft.shutdown().await?;
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn versions(&self) -> Result<VersionStatus, NodeEnded> {
        self.addr().send(GetVersions).await.map_err(|_| NodeEnded)
    }

    /// Ends this node's hold on the switch to newer versions. This is needed only if
    /// [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is off; see [`AllowUpgrade`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn allow_upgrade(&self) -> Result<(), NodeEnded> {
        self.addr().send(AllowUpgrade).await.map_err(|_| NodeEnded)
    }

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
