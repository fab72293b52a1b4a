//! A release whose `version_changed` fails.

use std::panic::catch_unwind;

use raft_actor::testing::{Rng, check};
use raft_actor::{NodeFailure, OnDisk};

use super::*;
use crate::Sqlite;

/// Version 2 stores cents instead of euros. Unless it is corrected, its migration names the wrong table.
struct Cents<const IS_CORRECTED: bool>;

impl<const IS_CORRECTED: bool> Application for Cents<IS_CORRECTED> {
    type Command = OldCommand;
    type Response = i64;

    fn apply(db: &Connection, at: Context, command: &OldCommand) -> Result<i64, Error> {
        Old::apply(db, at, command)
    }

    fn supported_version() -> u32 {
        2
    }

    fn version_changed(db: &Connection, _: u32, _: u32) -> Result<(), Error> {
        db.execute("UPDATE t SET n = 100 * n", [])?;
        if !IS_CORRECTED {
            db.execute("UPDATE unknown SET n = 100 * n", [])?;
        }
        Ok(())
    }
}

async fn assert_stops(db: Db<Cents<false>>) {
    let ended = tokio::time::timeout(TIMEOUT, db.raft().ended()).await;
    let failure = ended.unwrap().unwrap_err();
    assert!(matches!(failure, NodeFailure::StateMachine { .. }));
    assert!(
        failure.to_string().contains("no such table: unknown"),
        "{failure}"
    );
    db.raft().shutdown().await.unwrap_err();
}

#[tokio::test]
async fn the_node_stops_until_the_migration_is_corrected() {
    // The switch of the library can come earlier, or in the same entry.
    for library in [3, 4] {
        let cluster = Cluster::in_folders(1);
        let config = || cluster.config(1);
        let old = start::<Old>(config().at_library_version(library)).await;
        assert_eq!(old.apply(&OldCommand::Add(1)).await.unwrap(), 2);

        assert_stops(replace(old, config()).await).await;
        assert_stops(start(config()).await).await;

        let corrected = start::<Cents<true>>(config()).await;
        assert_eq!(corrected.apply(&OldCommand::Add(1)).await.unwrap(), 201);
        corrected.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_new_cluster_starts_although_there_is_nothing_to_migrate() {
    const SCHEMA: &str = "CREATE TABLE t (n); INSERT INTO t VALUES (1)";

    for (initial_schema, migration) in [("", SCHEMA), (SCHEMA, "SELECT 1")] {
        let cluster = Cluster::in_folders(1);
        let options = Options::new().initial_schema(initial_schema);
        let db = Db::<Cents<false>>::start_with(cluster.config(1), options);
        let db = db.await.unwrap();

        db.migrate(&[Migration::new("t", migration)]).await.unwrap();
        assert_eq!(db.raft().versions().await.unwrap().machine, 2);
        assert_eq!(value(&db).await, 1);
        db.raft().shutdown().await.unwrap();
    }
}

fn check_upgrade<A: Application<Command = OldCommand, Response = i64>>() {
    fn machine<A: Application>() -> OnDisk<Sqlite<A>> {
        Db::with(Options::new().initial_schema("CREATE TABLE t (n); INSERT INTO t VALUES (1)"))
    }

    let command = |rng: &mut Rng| OldCommand::Add(rng.i64(0..9));
    check(machine::<A>, command, |_| ())
        .upgrade_from(machine::<Old>)
        .seeds(2)
        .run();
}

#[test]
fn the_check_of_an_upgrade_reports_the_failure() {
    check_upgrade::<Cents<true>>();

    let panic = catch_unwind(check_upgrade::<Cents<false>>).unwrap_err();
    let text = panic.downcast_ref::<String>().unwrap();
    assert!(text.contains("no such table: unknown"), "{text}");
}
