//! How quickly the background work of all nodes reacts to the clients of one node.

use super::cluster::{Cluster, command};
use super::*;

const REACTION_TIME: Duration = Duration::from_millis(250);

/// Returns for each node whether its background work is slowed down.
fn slowed_down(cluster: &mut Cluster) -> [bool; 3] {
    [1, 2, 3].map(|id| cluster[id].group().memory.transfer_rate.limit().is_some())
}

#[test]
fn a_write_or_a_read_on_a_follower_slows_down_all_nodes_for_less_than_a_second() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    cluster.run_for(4 * REACTION_TIME);
    assert_eq!(slowed_down(&mut cluster), [false; 3]);

    let requests: [fn(&mut Cluster); 2] = [
        |cluster| drop(cluster.commit(3)),
        |cluster| assert!(cluster.command_count(3) > 0),
    ];
    for request in requests {
        request(&mut cluster);
        cluster.run_for(REACTION_TIME);
        assert_eq!(slowed_down(&mut cluster), [true; 3]);

        cluster.run_for(2 * REACTION_TIME);
        assert_eq!(slowed_down(&mut cluster), [false; 3]);
    }
}

#[test]
fn commands_count_while_they_are_applied_and_not_while_they_wait_for_a_majority() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    cluster.run_for(4 * REACTION_TIME);

    // If the followers lacked a snapshot, these commands would wait for the background work.
    cluster.held_disks.extend([2, 3]);
    let answer = cluster.propose(1, command(0));
    for _ in 0..4 {
        cluster.run_for(REACTION_TIME);
        assert_eq!(slowed_down(&mut cluster), [false; 3]);
    }

    cluster.held_disks.clear();
    cluster.wait_for(answer).unwrap();
    cluster.run_for(REACTION_TIME);
    assert_eq!(slowed_down(&mut cluster), [true; 3]);
}
