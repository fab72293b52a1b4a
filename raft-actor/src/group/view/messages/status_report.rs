//! What each node tells its peers ten times a second: how far it has got, and whether it [serves](crate::group::view::serving).

use std::time::Duration;

use bytes::Bytes;
use raft_core::{LogId, LogIndex};
use serde::{Deserialize, Serialize};

use super::{STATUS_REPORT_TAG, append};
use crate::group::view::log_clock::LogTime;
use crate::message::labels::Labels;

/// How often a node sends a status report to its peers.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// The status that a node periodically sends to its peers. It is not answered. The encoding has these parts, and later
/// versions can append more:
///
/// - [`STATUS_REPORT_TAG`]
/// - a MessagePack array of the fields up to `library`
/// - `last`, `best` and `is_damaged`, as separate values
/// - the sender's [labels](crate::group::status::labels), or nil
/// - the remaining fields, as separate values
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatusReport {
    pub(crate) serves: bool,
    pub(crate) leads: bool,
    pub(crate) applied: LogIndex,
    /// Every node should have applied the log up to this index, according to the sender's commit index.
    pub(crate) due: LogIndex,
    pub(crate) time: LogTime,
    /// The library version that applies to new log entries, if the sender is the leader and knows that version.
    pub(crate) library: Option<u32>,
    /// The last entry in the sender's log, which decides whose votes it can get.
    #[serde(skip)]
    pub(crate) last: Option<LogId>,
    /// What the best voter had applied [`max_lag`](crate::group::GroupView::max_lag) ago, as far as the sender knows.
    #[serde(skip)]
    pub(crate) best: LogIndex,
    /// Whether the sender has damage that it has not repaired.
    #[serde(skip)]
    pub(crate) is_damaged: bool,
    /// Whether the sender's last attempt to take a snapshot has failed recently.
    #[serde(skip)]
    pub(crate) has_failed_snapshot: bool,
    /// Whether the sender is shutting down or leaving the cluster.
    #[serde(skip)]
    pub(crate) is_stopping: bool,
    /// The sender's system clock, in milliseconds since 1970.
    #[serde(skip)]
    pub(crate) unix_time_ms: u64,
    /// Whether the sender knows that its clock is [wrong](crate::group::leadership::wrong_clock).
    #[serde(skip)]
    pub(crate) has_wrong_clock: bool,
    /// Whether the sender has automatic upgrades off, and no operator has allowed the switch.
    #[serde(skip)]
    pub(crate) holds_switch: bool,
    /// How much of a snapshot the sender has received during a transfer.
    #[serde(skip)]
    pub(crate) snapshot_bytes: u64,
    /// Whether the sender has had no [clients](crate::group::snapshots::pace) recently.
    #[serde(skip)]
    pub(crate) is_idle: bool,
}

impl StatusReport {
    pub(crate) fn encode(&self, labels: Option<&Labels>) -> Bytes {
        let mut bytes = STATUS_REPORT_TAG.to_vec();
        append(&mut bytes, self);
        append(&mut bytes, &self.last);
        append(&mut bytes, &self.best);
        append(&mut bytes, &self.is_damaged);
        append(&mut bytes, &labels);
        append(&mut bytes, &self.has_failed_snapshot);
        append(&mut bytes, &self.is_stopping);
        append(&mut bytes, &self.unix_time_ms);
        append(&mut bytes, &self.has_wrong_clock);
        append(&mut bytes, &self.holds_switch);
        append(&mut bytes, &self.snapshot_bytes);
        append(&mut bytes, &self.is_idle);
        bytes.into()
    }

    /// Returns the report and the sender's labels.
    pub(crate) fn decode(data: &[u8]) -> Option<(Self, Labels)> {
        let mut rest = data.strip_prefix(&STATUS_REPORT_TAG)?;
        let mut report: Self = rmp_serde::from_read(&mut rest).ok()?;
        report.last = rmp_serde::from_read(&mut rest).ok()?;
        report.best = rmp_serde::from_read(&mut rest).ok()?;
        report.is_damaged = rmp_serde::from_read(&mut rest).ok()?;

        let labels: Option<Labels> = rmp_serde::from_read(&mut rest).ok()?;
        report.has_failed_snapshot = rmp_serde::from_read(&mut rest).ok()?;
        report.is_stopping = rmp_serde::from_read(&mut rest).ok()?;
        report.unix_time_ms = rmp_serde::from_read(&mut rest).ok()?;
        report.has_wrong_clock = rmp_serde::from_read(&mut rest).ok()?;
        report.holds_switch = rmp_serde::from_read(&mut rest).ok()?;
        report.snapshot_bytes = rmp_serde::from_read(&mut rest).ok()?;
        report.is_idle = rmp_serde::from_read(&mut rest).ok()?;
        Some((report, labels.unwrap_or_default()))
    }
}
