//! A node that waits for its turn to add checksums to its database.

use super::cluster::Cluster;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn warning(node: &Node) -> Option<String> {
    let warnings = node.health().warnings;
    let warning = warnings.iter().find(|it| it.kind() == "NoChecksums")?;
    Some(warning.to_string())
}

#[test]
fn a_node_warns_when_it_has_waited_ten_minutes_for_its_turn() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::stopped(3);
    let databases: [Database; 3] = Default::default();
    for (id, database) in cluster.ids().zip(&databases) {
        cluster.start_with(id, database.clone());
    }
    cluster.commit(1);

    // No conversion begins while a voter is down. The time before the conversion is due does not count.
    cluster.stop(3);
    cluster.now += Duration::from_hours(1);
    databases[0].lock().lacks_checksums = true;
    cluster.run_for(SECOND);

    cluster.now += Duration::from_mins(10) - 10 * SECOND;
    cluster.run_for(5 * SECOND);
    assert_eq!(warning(&cluster[1]), None);

    cluster.run_for(10 * SECOND);
    let text = warning(&cluster[1]).expect("a warning after ten minutes");
    assert!(text.contains("waits for its turn"), "{text}");
    assert!(cluster[1].health().ready);
    assert_eq!(warning(&cluster[2]), None);

    cluster.start_with(3, databases[2].clone());
    cluster.run_until("the conversion", |_| !databases[0].lock().lacks_checksums);
    cluster.run_for(2 * SECOND);
    assert_eq!(warning(&cluster[1]), None);
}
