//! What a node tells a peer that makes a report.
//!
//! The request is [`SUMMARY_TAG`] in a `Manage` frame. The answer is [`SUMMARY_TAG`] and a [`Summary`] in a `Managed`
//! frame. Structs are encoded as MessagePack arrays, so the order of their fields must not change.
//!
//! Invariant: a decoded summary is safe to keep and to show. Its lists and texts are short, its texts have no control
//! characters, and its URL cannot run a script.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_core::membership::MEMBERS_MAX;
use raft_core::{LogIndex, NodeId, Term};
use serde::{Deserialize, Serialize};

use super::{SUMMARY_TAG, append, clean_text};
use crate::members::MemberRole;
use crate::message::labels::is_valid_url;
use crate::monitoring::{MemberWarning, UnhealthyReason, WarningUrgency};

/// The maximum number of events in a summary.
pub(crate) const MAX_SHARED_EVENTS: usize = 32;
const MAX_LATENCY_BUCKETS: usize = 20;
const MAX_FINGERPRINTS: usize = 2;
/// A node has at most one warning of each kind.
const MAX_WARNINGS: usize = 64;
const MAX_WARNING_BYTES: usize = 1024;

/// A node's answer to the request for a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) url: Option<String>,
    /// How often the sender has started. Its sequence numbers begin again at each start.
    pub(crate) starts: u64,
    pub(crate) term: Term,
    pub(crate) commit: LogIndex,
    pub(crate) applied: LogIndex,
    pub(crate) serves: bool,
    pub(crate) disk_sync: Option<Duration>,
    pub(crate) snapshot_progress: Option<(u64, u64)>,
    pub(crate) latency_counts: Vec<u64>,
    /// The sender's view of the members. It is empty unless the sender leads `term` and knows their health.
    pub(crate) members: BTreeMap<NodeId, MemberView>,
    /// The newest events that are about the sender, oldest first.
    pub(crate) events: Vec<SharedEvent>,
    /// This field is encoded in a second array.
    #[serde(skip)]
    pub(crate) missing_disk_bytes: Option<u64>,
    /// This field is encoded in a third array.
    #[serde(skip)]
    pub(crate) secret_fingerprints: Vec<String>,
    /// This field is encoded as a fourth array.
    #[serde(skip)]
    pub(crate) warnings: Vec<MemberWarning>,
    /// This field is encoded as a fifth value.
    #[serde(skip)]
    pub(crate) obstacle: Option<Obstacle>,
}

/// How one node sees a member. The fields are those of [`MemberReport`](crate::monitoring::MemberReport).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberView {
    pub(crate) role: MemberRole,
    pub(crate) unhealthy: Option<UnhealthyReason>,
    pub(crate) unreachable_for: Option<Duration>,
    pub(crate) lag: Option<u64>,
    pub(crate) round_trip: Option<Duration>,
}

/// A [`HistoryEvent`](crate::monitoring::HistoryEvent). It has an age instead of a time, because the clocks of nodes differ.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SharedEvent {
    pub(crate) sequence: u64,
    pub(crate) age: Duration,
    pub(crate) kind: u8,
    pub(crate) term: Term,
    pub(crate) cause: String,
    pub(crate) duration: Option<Duration>,
}

/// A [`MemberWarning`] as it is sent.
#[derive(Serialize, Deserialize)]
struct SharedWarning {
    kind: String,
    urgency: String,
    text: String,
}

impl SharedWarning {
    fn new(warning: &MemberWarning) -> Self {
        Self {
            kind: warning.kind.clone(),
            urgency: warning.urgency.as_str().to_owned(),
            text: warning.text.clone(),
        }
    }

    /// Returns the warning in a form that is safe to show. An unknown urgency counts as the highest.
    fn clean(&self) -> MemberWarning {
        let urgency = [WarningUrgency::Today, WarningUrgency::Wait]
            .into_iter()
            .find(|it| it.as_str() == self.urgency)
            .unwrap_or(WarningUrgency::Now);
        let end = self.text.floor_char_boundary(MAX_WARNING_BYTES);

        MemberWarning {
            kind: clean_text(&self.kind),
            urgency,
            text: self.text[..end].replace(char::is_control, " "),
        }
    }
}

impl Summary {
    pub(crate) fn encode(&self) -> Bytes {
        let warnings: Vec<_> = self.warnings.iter().map(SharedWarning::new).collect();

        let mut bytes = SUMMARY_TAG.to_vec();
        append(&mut bytes, self);
        append(&mut bytes, &(self.missing_disk_bytes,));
        append(&mut bytes, &self.secret_fingerprints);
        append(&mut bytes, &warnings);
        append(&mut bytes, &self.obstacle);
        bytes.into()
    }

    /// Decodes an answer, whose length the connection has limited. Later versions can append bytes.
    pub(crate) fn decode(data: &[u8]) -> Option<Self> {
        let mut rest = data.strip_prefix(&SUMMARY_TAG)?;
        let mut summary: Self = rmp_serde::from_read(&mut rest).ok()?;
        let (missing_disk_bytes,): (Option<u64>,) = rmp_serde::from_read(&mut rest).ok()?;
        summary.missing_disk_bytes = missing_disk_bytes;

        let fingerprints: Vec<String> = rmp_serde::from_read(&mut rest).ok()?;
        let fingerprints = fingerprints.iter().take(MAX_FINGERPRINTS);
        summary.secret_fingerprints = fingerprints.map(|text| clean_text(text)).collect();

        let warnings: Vec<SharedWarning> = rmp_serde::from_read(&mut rest).ok()?;
        let warnings = warnings.iter().take(MAX_WARNINGS);
        summary.warnings = warnings.map(SharedWarning::clean).collect();

        // A later release can send an obstacle that this one does not know.
        summary.obstacle = rmp_serde::from_read(&mut rest).unwrap_or_default();

        summary.url = summary.url.filter(|url| is_valid_url(url));
        for member in summary.members.values_mut() {
            if let Some(UnhealthyReason::NotConnected(text) | UnhealthyReason::Refuses(text)) =
                &mut member.unhealthy
            {
                *text = clean_text(text);
            }
        }
        for event in &mut summary.events {
            event.cause = clean_text(&event.cause);
        }

        // A joint configuration has the members of two.
        let is_short = summary.members.len() <= 2 * MEMBERS_MAX
            && summary.events.len() <= MAX_SHARED_EVENTS
            && summary.latency_counts.len() <= MAX_LATENCY_BUCKETS;
        is_short.then_some(summary)
    }
}

/// Why a node does not serve. Nodes send this to each other, and ignore a variant that they do not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Obstacle {
    /// The applier cannot begin a transaction.
    DatabaseLocked,
    /// The applier's thread is blocked, by the entry `index` if there is one.
    Blocked {
        index: Option<LogIndex>,
        duration: Duration,
    },
    /// The applier is restoring a snapshot.
    Restoring { duration: Duration },
    /// The disk of the log has not finished a write.
    DiskStuck { duration: Duration },
    /// The applier is adding checksums to the database.
    Converting,
    /// The state is [in doubt](crate::group::integrity::compare).
    InDoubt,
}

#[cfg(test)]
mod tests;
