//! Receives snapshots from the leader on the threads of the connections, and refuses those that the node cannot use.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use raft_core::{
    ClusterId, InstallSnapshot, InvalidMessage, LogId, LogIndex, NodeId, TERM_LEAP_MAX, Term,
};
use raft_net::{ChunkSink, SnapshotOffer, SnapshotReceiver};
use raft_storage::{SnapshotSink, Snapshots};

use super::space::SpaceMonitor;
use crate::machine::snapshot_file::{error_text, open};

/// Receives snapshots from peers, and writes them to files.
#[derive(Clone)]
pub(crate) struct IncomingSnapshots {
    snapshots: Arc<dyn Snapshots>,
    /// Whether this node has a state machine.
    has_machine: bool,
    filter: Arc<Mutex<SnapshotFilter>>,
    space: Arc<SpaceMonitor>,
}

impl IncomingSnapshots {
    pub(crate) fn new(
        snapshots: Arc<dyn Snapshots>,
        has_machine: bool,
        space: Arc<SpaceMonitor>,
    ) -> Self {
        Self {
            snapshots,
            has_machine,
            filter: Arc::default(),
            space,
        }
    }

    pub(super) fn lock_filter(&self) -> MutexGuard<'_, SnapshotFilter> {
        raft_net::lock(&self.filter)
    }
}

/// A copy of the node's state after the last event that it handled. The threads that receive snapshots use the copy to
/// refuse unneeded snapshots. Raft checks the accepted snapshots again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotFilter {
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
    /// The node needs no snapshot that ends at or before this index. During a [rebuild](crate::group::integrity::compare),
    /// this index can be lower than Raft's commit index.
    pub(super) commit_index: LogIndex,
    /// Why the node accepts no snapshot at all.
    pub(super) refusal: Option<&'static str>,
    pub(super) cluster: Option<ClusterId>,
    /// The sender and the last entry of a snapshot that was refused because this node has committed more. After its
    /// next event, the node checks that its log contains the same entry.
    pub(super) refused_snapshot: Option<(NodeId, LogId)>,
}

impl SnapshotFilter {
    /// Checks whether `from` may send this snapshot. The message itself must already have been validated.
    fn check_offer(&self, from: NodeId, message: &InstallSnapshot) -> Result<(), String> {
        let term = message.term;
        let own = self.term;
        if term < own {
            return Err(format!(
                "its term {term} is over, because this node is in term {own}"
            ));
        }
        if term.0 - own.0 > TERM_LEAP_MAX {
            return Err(InvalidMessage::TermBeyond.to_string());
        }
        if term == own && self.leader.is_some_and(|leader| leader != from) {
            return Err(format!("node {from} is not the leader of term {term}"));
        }

        self.check_needed(message.snapshot.last)
    }

    /// Refuses a snapshot that this node does not need, so that it cannot replace the file of the node's own snapshot.
    fn check_needed(&self, last: LogId) -> Result<(), String> {
        let commit = self.commit_index;
        if last.index <= commit {
            return Err(format!(
                "this node does not need it, because its log is committed up to entry {commit}"
            ));
        }
        match self.refusal {
            Some(why) => Err(why.to_owned()),
            None => Ok(()),
        }
    }
}

impl SnapshotReceiver for IncomingSnapshots {
    fn begin(&self, from: NodeId, offer: &SnapshotOffer) -> Result<Box<dyn ChunkSink>, String> {
        let last = offer.message.snapshot.last;
        let mut filter = self.lock_filter();
        if last.index <= filter.commit_index && offer.message.term >= filter.term {
            filter.refused_snapshot = Some((from, last));
        }
        filter.check_offer(from, &offer.message)?;
        drop(filter);

        self.space
            .check_offer(last.index, offer.bytes)
            .map_err(|space| format!("on the receiving node, it {space}"))?;

        let sink = self
            .snapshots
            .create(&offer.message.snapshot)
            .map_err(error_text)?;
        Ok(Box::new(IncomingFile {
            incoming: self.clone(),
            last,
            sink,
        }))
    }
}

struct IncomingFile {
    incoming: IncomingSnapshots,
    last: LogId,
    sink: Box<dyn SnapshotSink>,
}

impl ChunkSink for IncomingFile {
    fn write(&mut self, chunk: &Bytes) -> Result<(), String> {
        self.sink.write(chunk).map_err(error_text)
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        let incoming = self.incoming;
        let last = self.last;
        let filter = incoming.lock_filter().clone();
        filter.check_needed(last)?;
        self.sink.finish().map_err(error_text)?;

        // The snapshot will replace the whole log, so its content is checked first.
        let opened = open(incoming.snapshots.as_ref(), last);
        let checked = opened.and_then(|opened| match (opened.cluster, filter.cluster) {
            (Some(theirs), Some(ours)) if theirs != ours => {
                Err(format!("it belongs to cluster {theirs}"))
            }
            _ if opened.machine_reader.is_some() != incoming.has_machine => Err(
                "it comes from another program: only one of the two programs has a state machine"
                    .to_owned(),
            ),
            _ => Ok(()),
        });

        if let Err(error) = &checked {
            tracing::warn!(%last, "a received snapshot cannot be used: {error}");
            if let Err(error) = incoming.snapshots.remove(last) {
                tracing::warn!(%last, "cannot remove the received snapshot: {error}");
            }
        }
        checked
    }
}

#[cfg(test)]
mod tests {
    use raft_core::SnapshotMeta;
    use raft_core::membership::Configuration;

    use super::*;

    fn snapshot_offer(term: u64, last: u64) -> InstallSnapshot {
        let last = LogId::new(Term(term.min(3)), LogIndex(last));
        let configuration = Arc::new(Configuration::of([1, 2, 3].map(NodeId)));
        InstallSnapshot {
            term: Term(term),
            snapshot: SnapshotMeta {
                last,
                configuration,
            },
        }
    }

    /// If any peer could send a snapshot, that peer could overwrite the file of this node's own snapshot.
    #[test]
    fn only_the_leader_can_send_a_snapshot() {
        let filter = SnapshotFilter {
            term: Term(3),
            leader: Some(NodeId(2)),
            commit_index: LogIndex(100),
            refusal: None,
            refused_snapshot: None,
            cluster: None,
        };
        let check_offer =
            |from, term, last| filter.check_offer(NodeId(from), &snapshot_offer(term, last));
        assert_eq!(check_offer(2, 3, 101), Ok(()));
        assert_eq!(check_offer(3, 4, 101), Ok(()));

        for (from, term, last, why) in [
            (3, 3, 101, "is not the leader"),
            (2, 2, 101, "is over"),
            (2, 4 + TERM_LEAP_MAX, 101, "impossibly high"),
            (2, 3, 100, "does not need it"),
        ] {
            let error = check_offer(from, term, last).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
