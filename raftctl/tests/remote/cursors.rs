//! `cursors`.

use raft_actor::{Position, Propose, Updates};

use super::*;

const SHORTEN: [&str; 3] = ["snapshot", "--shorten-log", "--yes"];
const FORGET: [&str; 4] = ["cursors", "--forget", "old mail", "--yes"];

fn subscribe(cluster: &Cluster, id: u64, name: &str) -> Updates {
    block_on(cluster.raft(id).updates(Position::Cursor(name.into()))).unwrap()
}

fn cursor_counts(cluster: &Cluster) -> Vec<usize> {
    let count = |id| block_on(cluster.raft(id).cursors()).unwrap().len();
    cluster.ids().map(count).collect()
}

#[test]
fn an_unused_cursor_that_blocks_a_shorter_log_is_named_and_can_be_forgotten() {
    let cluster = cluster_of([Some(1); 3]);
    cluster.until(&["cursors"], 0, "have no cursors");
    for id in [1, 3] {
        drop(subscribe(&cluster, id, "old mail"));
    }
    block_on(cluster.raft(1).propose(Propose::of(&()).unwrap())).unwrap();

    cluster.until(&SHORTEN, 1, "run `raftctl cursors --forget 'old mail'`");
    let table = cluster.until(&["cursors"], 0, "\n3     old mail  ");
    assert_eq!(table.matches("  none").count(), 2, "{table}");

    cluster.until(
        &FORGET[..3],
        2,
        "Node 3 would forget the cursor \"old mail\"",
    );
    assert_eq!(cursor_counts(&cluster), [1, 0, 1]);

    cluster.until(&FORGET, 0, "Node 3 has forgotten the cursor \"old mail\".");
    assert_eq!(cursor_counts(&cluster), [0, 0, 0]);
    cluster.until(&FORGET, 1, "no listed node has the cursor");
    cluster.until(&SHORTEN, 0, "Make a new backup");
}

#[test]
fn a_cursor_stays_on_all_nodes_if_one_of_them_uses_it_or_does_not_answer() {
    let cluster = cluster_of([Some(1); 3]);
    drop(subscribe(&cluster, 1, "old mail"));
    let _running = subscribe(&cluster, 3, "old mail");

    let misspelt = ["cursors", "--forget", "old", "--yes"];
    cluster.until(&misspelt, 1, "no listed node has the cursor");
    cluster.until(&FORGET, 1, "a subscriber on node 3 uses the cursor");
    let silent = fake_node(Vec::new);
    let urls = [cluster.url(1), &silent].join(",");
    until(&urls, &["cursors"], 1, "\n1     old mail  ");
    until(&urls, &FORGET, 1, "Nothing was changed");
    assert_eq!(cursor_counts(&cluster), [1, 0, 1]);

    let same_node_twice = [cluster.url(1); 2].join(",");
    until(&same_node_twice, &FORGET, 0, "Node 1 has forgotten");
    assert_eq!(cursor_counts(&cluster), [0, 0, 1]);
}

#[test]
fn the_notes_of_a_node_are_not_listed_as_cursors() {
    let runtime = Runtime::new().unwrap();
    let places = Cluster::in_folders(1);
    let id = 1;
    let start = || runtime.block_on(Raft::start(places.config(id))).unwrap();
    runtime.block_on(start().shutdown()).unwrap();

    let kind = raft_storage::StoreKind::default();
    let mut opened = raft_storage::open_folder(places.data_dir(id), None, kind).unwrap();
    let mut update = raft_storage::MetadataUpdate::default();
    for name in ["mail", "\0raft of a later release"] {
        update
            .cursors
            .insert(name.to_owned(), Some(raft_actor::LogIndex(1)));
    }
    opened.store.record(&update).unwrap();
    drop(opened);

    let raft = start();
    let server = runtime
        .block_on(raft_http::serve("127.0.0.1:0", &raft, Api::new()))
        .unwrap();
    let table = until(
        server.url(),
        &["cursors"],
        0,
        "\n1     mail    1         none",
    );
    assert_eq!(table.lines().count(), 2, "{table}");
    runtime.block_on(raft.shutdown()).unwrap();
}
