//! Warns if this node's system clock differs from those of most peers.

use std::time::{Duration, Instant};

use crate::group::GroupView;
use crate::monitoring::HealthWarning;

/// A node warns if its clock is this far from the clocks of most peers. The rest of 5 s allows for a report's delay.
pub(super) const MAX_CLOCK_ERROR_MS: u64 = 4500;
/// A difference counts only if it lasts this long, because reports from before a pause can still arrive.
pub(super) const MIN_DIFFERENCE_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct ClockWarning {
    differs_since: Option<Instant>,
    warning: Option<HealthWarning>,
}

impl ClockWarning {
    pub(crate) fn get(&self) -> Option<HealthWarning> {
        self.warning
    }

    /// Compares this node's system clock with those of its peers. Called with every tick.
    pub(crate) fn update<L>(&mut self, view: &GroupView<L>) {
        let now = view.now.instant;
        let differences = view
            .peers
            .keys()
            .filter_map(|id| view.clock_difference_ms(*id));
        let Some(ahead_ms) = find_clock_error_ms(differences) else {
            *self = Self::default();
            return;
        };

        let since = *self.differs_since.get_or_insert(now);
        if now >= since + MIN_DIFFERENCE_TIME {
            let warning = HealthWarning::WrongClock { ahead_ms };
            if self.warning.is_none() {
                tracing::warn!("{warning}");
            }
            self.warning = Some(warning);
        }
    }
}

/// Returns the smallest of the differences that are too large, if more than half of them are.
fn find_clock_error_ms(differences: impl Iterator<Item = i64> + Clone) -> Option<i64> {
    let large = differences
        .clone()
        .filter(|ms| ms.unsigned_abs() >= MAX_CLOCK_ERROR_MS);
    let is_majority = 2 * large.clone().count() > differences.count();
    if !is_majority {
        return None;
    }

    large.min_by_key(|ms| ms.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_whose_clock_differs_from_most_peers_warns() {
        let error = |differences: &[i64]| find_clock_error_ms(differences.iter().copied());
        assert_eq!(error(&[]), None);
        assert_eq!(error(&[3000, -3000]), None);
        assert_eq!(error(&[4, 60_000]), None);
        assert_eq!(error(&[-5010, -4990]), Some(-4990));
        assert_eq!(error(&[5000]), Some(5000));
    }
}
