//! Runs three processes of `bank` on top of an existing database.

use processes::{Cluster, Node, command};
use raft_sqlite::Connection;
use test_support::TIMEOUT;

const BANK: &str = env!("CARGO_BIN_EXE_bank");

/// Kills the nodes that run, starts all, and waits until they read commands.
fn restart(cluster: &mut Cluster) {
    cluster.restart().unwrap();
    for node in &cluster.nodes {
        assert!(node.next_line().unwrap().starts_with("commands: "));
    }
}

/// Repeats a query, which can time out while the node catches up, until it has an answer.
#[track_caller]
fn expect(node: &Node, query: &str, expected: &str) {
    let answer = || Some(node.ask(query).unwrap()).filter(|answer| !answer.starts_with("error: "));
    assert_eq!(node.wait_for(query, answer).unwrap(), expected);
}

#[test]
fn imported_rows_and_transfers_reach_all_nodes_and_survive_kills() {
    let mut cluster = Cluster::new(BANK, 3).unwrap().led_by_first();
    let folder = &cluster.folder;
    // The connection stays open, so the row is only in the WAL.
    let existing = Connection::open(folder.join("old.db")).unwrap();
    let sql = "PRAGMA journal_mode = WAL;
        CREATE TABLE accounts (name TEXT PRIMARY KEY, balance INTEGER CHECK (balance >= 0));
        INSERT INTO accounts VALUES ('ann', 100)";
    existing.execute_batch(sql).unwrap();
    let write_first_state = |database| {
        let mut command = command(BANK);
        command.current_dir(folder);
        command.args(["--write-first-state", database, "first"]);
        processes::run("bank", command, TIMEOUT).unwrap()
    };
    assert!(!write_first_state("missing.db").status.success());
    assert_eq!(write_first_state("old.db").stderr, "");
    assert!(!write_first_state("old.db").status.success());

    cluster[0].args(["--first-state=first"]);
    restart(&mut cluster);
    for node in &cluster.nodes {
        expect(node, "balance ann", "ann has 100");
    }
    assert_eq!(cluster[1].ask("transfer ann bob 30").unwrap(), "bob has 30");
    assert_eq!(cluster[2].ask("deposit bob 5").unwrap(), "bob has 35");
    for (line, reason) in [
        ("transfer ann bob 71", "a balance would be out of range"),
        ("transfer eve bob 1", "the sender has no account"),
        ("deposit bob -1", "invalid digit"),
    ] {
        let answer = cluster[0].ask(line).unwrap();
        assert!(answer.contains(reason), "{answer}");
    }

    restart(&mut cluster);
    for node in &cluster.nodes {
        expect(node, "balance ann", "ann has 70");
        // The refused commands have left no rows.
        expect(node, "report", "accounts: 2, total: 105, transfers: 2");
    }
}
