//! The checks of summaries in the fuzz target `manage`.

use crate::group::view::messages::summary::{MAX_SHARED_EVENTS, Summary};
use crate::monitoring::UnhealthyReason::{NotConnected, Refuses};

/// Returns whether `data` is a summary. Panics if it is not safe to show, or does not survive a round trip.
pub(crate) fn check_summary(data: &[u8]) -> bool {
    let Some(summary) = Summary::decode(data) else {
        return false;
    };

    let causes = summary.events.iter().map(|event| &event.cause);
    let reasons = summary
        .members
        .values()
        .filter_map(|member| match &member.unhealthy {
            Some(NotConnected(text) | Refuses(text)) => Some(text),
            _ => None,
        });
    let warnings = summary
        .warnings
        .iter()
        .flat_map(|warning| [&warning.kind, &warning.text]);
    for text in causes.chain(reasons).chain(warnings).chain(&summary.url) {
        assert!(!text.contains(char::is_control), "{text:?}");
    }
    assert!(summary.url.iter().all(|url| url.starts_with("http")));
    assert!(summary.events.len() <= MAX_SHARED_EVENTS);

    let encoded = summary.encode();
    assert_eq!(Summary::decode(&encoded), Some(summary));
    true
}
