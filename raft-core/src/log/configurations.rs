//! The configurations in the log: the current one, and those that come into effect again when the log is truncated.
//!
//! Invariants:
//! - The indexes strictly increase. The first index is at or before every entry that can still be truncated.
//! - There is always at least one configuration. The initial configuration has index 0.
//! - All configurations except the latest are committed, even if a restarted node does not know its commit index yet.

use std::sync::Arc;

use crate::LogIndex;
use crate::membership::Configuration;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Configurations(Vec<(LogIndex, Arc<Configuration>)>);

impl Configurations {
    /// Creates the list. `base` is in effect from index `at` until the first configuration in `later`.
    pub(crate) fn new(
        at: LogIndex,
        base: Arc<Configuration>,
        later: impl IntoIterator<Item = (LogIndex, Configuration)>,
    ) -> Self {
        let mut all = vec![(at, base)];
        for (index, configuration) in later {
            if index > at {
                all.push((index, Arc::new(configuration)));
            }
        }
        Self(all)
    }

    /// Returns the latest configuration in the log, which is in effect (paper §6).
    pub(crate) fn latest(&self) -> &Arc<Configuration> {
        let (_, configuration) = &self.0[self.0.len() - 1];
        configuration
    }

    /// Returns the index of the latest configuration.
    pub(crate) fn latest_index(&self) -> LogIndex {
        let (index, _) = self.0[self.0.len() - 1];
        index
    }

    /// Returns the configuration that was in effect at `index`, if it is still known.
    pub(crate) fn at(&self, index: LogIndex) -> Option<&Arc<Configuration>> {
        let behind = self.0.partition_point(|(at, _)| *at <= index);
        let (_, configuration) = &self.0[behind.checked_sub(1)?];
        Some(configuration)
    }

    /// Returns the configurations that can be in effect if the log is truncated after `commit`. There is at least one.
    pub(crate) fn candidates(&self, commit: LogIndex) -> impl Iterator<Item = &Configuration> {
        self.0[self.latest_committed(commit)..]
            .iter()
            .map(|(_, configuration)| &**configuration)
    }

    /// Returns the latest configuration that is committed if the log is committed up to `commit`.
    pub(crate) fn committed(&self, commit: LogIndex) -> &Configuration {
        let (_, configuration) = &self.0[self.latest_committed(commit)];
        configuration
    }

    /// Returns the list position of the latest committed configuration, given that the log is committed up to `index`.
    /// All configurations except the latest are always committed, because a leader appends a configuration only after
    /// the previous one is committed.
    fn latest_committed(&self, index: LogIndex) -> usize {
        let behind = self.0.partition_point(|(at, _)| *at <= index);
        let second_latest = self.0.len().saturating_sub(2);
        behind.saturating_sub(1).max(second_latest)
    }

    /// Adds the configuration from a newly appended entry.
    pub(crate) fn push(&mut self, index: LogIndex, configuration: Configuration) {
        self.0.push((index, Arc::new(configuration)));
    }

    /// Removes the configurations at or after index `from`, because the log was truncated. Returns whether the
    /// configuration in effect has changed.
    pub(crate) fn truncate(&mut self, from: LogIndex) -> bool {
        let left = self.0.partition_point(|(at, _)| *at < from).max(1);
        let changed = left < self.0.len();
        self.0.truncate(left);
        changed
    }

    /// Removes the configurations that are no longer needed when the log is compacted up to `through`.
    pub(crate) fn compact(&mut self, through: LogIndex) {
        let behind = self.0.partition_point(|(at, _)| *at <= through);
        self.0.drain(..behind.saturating_sub(1));
    }

    /// Replaces all configurations with the configuration of a snapshot.
    pub(crate) fn reset(&mut self, at: LogIndex, configuration: Arc<Configuration>) {
        self.0 = vec![(at, configuration)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    /// If unneeded configurations were not dropped, they would accumulate for as long as the node runs.
    #[test]
    fn unneeded_configurations_are_dropped() {
        let of = |voters: u64| Configuration::of((1..=voters).map(NodeId));
        let later = |from: u64| (from..=4).map(move |at| (LogIndex(at * 10), of(at)));
        let from =
            |at: u64| Configurations::new(LogIndex(at * 10), Arc::new(of(at)), later(at + 1));

        for (through, first) in [(9, 1), (19, 1), (20, 2), (39, 3), (99, 4)] {
            let mut configurations = from(1);
            configurations.compact(LogIndex(through));
            assert_eq!(configurations, from(first), "through {through}");
        }
    }
}
