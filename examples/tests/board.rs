//! Runs `board` as three processes.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use processes::{Cluster, Node, Signal};

const FLAGS: [&str; 5] = [
    "--propose-timeout=2m",
    "--author=ann",
    "--snapshot-every-entries=20",
    "--snapshot-margin-entries=0",
    "--keep-log=0s",
];

fn archive(node: &Node) -> PathBuf {
    node.data.with_extension("archive")
}

fn post(node: &Node, numbers: Range<usize>) {
    numbers.for_each(|number| node.send_line(&format!("post {number}")).unwrap());
}

fn last_term_as_leader(node: &Node) -> Option<u64> {
    let output = node.output();
    let (_, rest) = output.rsplit_once("leads term ")?;
    rest.lines().next()?.parse().ok()
}

/// Waits until `count` posts are printed in order and archived, and returns them with their indexes.
fn posts(node: &Node, count: usize) -> Vec<(u64, String)> {
    node.wait_for_lines(&format!("post {}", count - 1), 1)
        .unwrap();
    let text = node.output();
    let posts: Vec<_> = text
        .lines()
        .filter_map(|line| line.strip_prefix('#')?.split_once(' '))
        .map(|(index, post)| (index.parse().unwrap(), format!("{post}\n")))
        .collect();
    assert!(
        posts
            .iter()
            .map(|(_, post)| post)
            .cloned()
            .eq((0..count).map(|n| format!("ann: post {n}\n"))),
        "{text}"
    );

    for (index, post) in &posts {
        let file = archive(node).join(format!("{index}.txt"));
        let is_archived = || fs::read_to_string(&file).is_ok_and(|it| it == *post);
        node.wait_until("a file", is_archived).unwrap();
    }
    posts
}

#[test]
fn all_nodes_have_the_same_posts_after_the_leader_is_killed() {
    let mut cluster = Cluster::new(env!("CARGO_BIN_EXE_board"), 3)
        .unwrap()
        .args(&FLAGS)
        .configure(|_, node| {
            node.args([format!("--archive={}", archive(node).display())]);
        })
        .start()
        .unwrap();
    let nodes = &mut cluster.nodes;
    post(&nodes[0], 0..5);
    nodes.iter().for_each(|node| drop(posts(node, 5)));

    let has_leader = || nodes.iter().any(|it| last_term_as_leader(it).is_some());
    nodes[0].wait_until("a leader", has_leader).unwrap();
    let leader = (0..3)
        .max_by_key(|at| last_term_as_leader(&nodes[*at]))
        .unwrap();
    // The leader notes twice a second what it has applied, and delivers that at its next start.
    std::thread::sleep(Duration::from_secs(2));
    let mut leader = nodes.remove(leader);
    leader.kill().unwrap();

    // Meanwhile, one archiver cannot write, so its supervisor restarts it.
    let moved = cluster.folder.join("moved");
    fs::rename(archive(&nodes[1]), &moved).unwrap();
    post(&nodes[0], 5..90);
    let all_posts = posts(&nodes[0], 90);
    let has_retried = || nodes[1].log().matches("cannot archive").count() > 1;
    nodes[1].wait_until("a retry", has_retried).unwrap();
    fs::rename(&moved, archive(&nodes[1])).unwrap();

    // The restarted node prints its own posts first, and then receives a snapshot that has them too.
    for node in &*nodes {
        node.process().signal(Signal::STOP);
    }
    leader.start().unwrap().wait_for_lines("post 0", 1).unwrap();
    for node in &*nodes {
        node.process().signal(Signal::CONT);
    }

    nodes.push(leader);
    for node in &*nodes {
        assert_eq!(posts(node, 90), all_posts);
    }
    assert!(
        nodes
            .iter()
            .any(|node| node.log().contains("the log was compacted"))
    );
    for node in &*nodes {
        node.stop().unwrap();
    }
}
