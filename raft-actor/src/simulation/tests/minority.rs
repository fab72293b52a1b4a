//! When a node whose state was in the minority serves again.

use super::cluster::{Cluster, Counter};
use super::*;
use crate::comparison::{Compare, Verdict};
use crate::monitoring::NotReady;

#[test]
fn a_minority_that_restarts_with_a_corrected_program_asks_for_a_comparison_at_once() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::stopped(3);
    cluster.start(1);
    cluster.start(2);
    cluster.start_with(3, Counter(100));
    cluster.commit(3);

    let found = cluster.ask(1, |node, now| node.compare(now, Compare::default()));
    assert_eq!(found.unwrap().verdict, Verdict::MinorityDiffers);

    // The periodic comparisons have become rare by now. After a restart, the first one is due in five seconds.
    cluster.run_for(Duration::from_secs(25));
    assert_eq!(cluster[3].health().why, Some(NotReady::Outvoted));

    cluster.stop(3);
    cluster.start(3);
    cluster.run_for(Duration::from_secs(3));
    assert_eq!(cluster[3].health().why, None);
    assert_eq!(cluster.command_count(3), 1);
}
