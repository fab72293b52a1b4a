//! The second release of a program: a new variant of the command, and migrations that hold back the version switch.

mod failed_switch;
mod lifetime;

use raft_actor::monitoring::HealthWarning;
use raft_actor::{Config, NodeId, Propose, ProposeError};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;
use test_support::TIMEOUT;
use test_support::asynchronous::wait_until;

use super::patient;
use crate::{Application, Connection, Context, Db, Error, Migration, Options};

#[derive(Debug, Serialize, Deserialize)]
enum OldCommand {
    Add(i64),
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(i64),
    Double,
}

struct Old;
struct New<const VERSION: u32 = 0>;

impl Application for Old {
    type Command = OldCommand;
    type Response = i64;

    fn apply(
        db: &Connection,
        _: Context,
        OldCommand::Add(amount): &OldCommand,
    ) -> Result<i64, Error> {
        Ok(
            db.query_row("UPDATE t SET n = n + ?1 RETURNING n", [amount], |row| {
                row.get(0)
            })?,
        )
    }
}

impl<const VERSION: u32> Application for New<VERSION> {
    type Command = NewCommand;
    type Response = i64;

    fn apply(db: &Connection, at: Context, command: &NewCommand) -> Result<i64, Error> {
        match command {
            NewCommand::Add(amount) => Old::apply(db, at, &OldCommand::Add(*amount)),
            NewCommand::Double => {
                Ok(db.query_row("UPDATE t SET n = 2 * n RETURNING n", [], |row| row.get(0))?)
            }
        }
    }

    fn supported_version() -> u32 {
        VERSION
    }
}

async fn start<A: Application>(config: Config) -> Db<A> {
    let options = Options::new().initial_schema("CREATE TABLE t (n); INSERT INTO t VALUES (1)");
    Db::start_with(config.propose_timeout(TIMEOUT), options)
        .await
        .unwrap()
}

async fn replace<A: Application, B: Application>(old: Db<A>, config: Config) -> Db<B> {
    old.raft().shutdown().await.unwrap();
    start(config).await
}

async fn value<A: Application>(db: &Db<A>) -> i64 {
    db.query_row("SELECT n FROM t", [], |row| row.get(0))
        .await
        .unwrap()
}

async fn wait_until_too_old<A: Application>(db: &Db<A>) {
    wait_until("the warning", async || {
        let warnings = db.raft().health().await.unwrap().warnings;
        matches!(warnings[..], [HealthWarning::ProgramTooOld { .. }])
    })
    .await;
    assert!(db.raft().health().await.unwrap().live);
}

#[tokio::test]
async fn a_new_variant_waits_for_all_members_and_stops_none() {
    let cluster = Cluster::in_folders(3);
    let config = |id| cluster.config(id);
    let (one, two, three) = tokio::join!(
        start::<Old>(config(1)),
        start::<Old>(config(2)),
        start::<Old>(config(3))
    );
    one.apply(&OldCommand::Add(1)).await.unwrap();

    // One node is upgraded, and sends the command at once.
    let one: Db<New> = replace(one, config(1)).await;
    let error = one.apply(&NewCommand::Double).await.unwrap_err();
    assert!(
        error.is_certainly_not_applied() && error.to_string().contains("the program of node "),
        "{error}"
    );
    // For an old node, the same bytes are garbage. A later replay by the new program must refuse them too.
    for garbage in [&b"\xa6Double"[..], b"\xa4None", b"\xdb\0\0\0\x04None"] {
        let refused = two.raft().propose(Propose::new(garbage)).await;
        assert!(
            matches!(refused, Err(ProposeError::Refused { .. })),
            "{refused:?}"
        );
    }
    assert_eq!(three.apply(&OldCommand::Add(1)).await.unwrap(), 3);

    // An old node is down while nodes that have never seen it use the command.
    three.raft().shutdown().await.unwrap();
    let (one, two): (Db<New>, Db<New>) =
        tokio::join!(replace(one, config(1)), replace(two, config(2)));
    wait_until("the new command", async || {
        one.apply(&NewCommand::Double).await.is_ok_and(|n| n == 6)
    })
    .await;
    let three = start::<Old>(config(3)).await;
    wait_until_too_old(&three).await;
    wait_until("the report of the old node", async || {
        one.raft().report().await.unwrap().members[2].is_too_old
    })
    .await;
    // An old program must not skip the command. The second comparison gives a rebuild the time to begin.
    one.raft().trust(NodeId(1)).await.unwrap();
    one.raft().compare().await.unwrap();
    wait_until_too_old(&three).await;
    let three: Db<New> = replace(three, config(3)).await;
    assert_eq!(value(&three).await, 6);

    // A node without its database replays the log, first with the old program.
    two.raft().shutdown().await.unwrap();
    let file = three.file().await.unwrap();
    three.raft().shutdown().await.unwrap();
    std::fs::remove_dir_all(file.parent().unwrap()).unwrap();
    let (two, three) = tokio::join!(start::<New>(config(2)), start::<Old>(config(3)));
    wait_until_too_old(&three).await;
    let three: Db<New> = replace(three, config(3)).await;
    assert_eq!(
        [value(&one).await, value(&two).await, value(&three).await],
        [6; 3]
    );
    for db in [one, two, three] {
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn the_old_release_serves_again_after_a_failed_migration() {
    let cluster = Cluster::in_folders(1);
    let config = || cluster.config(1).hold_upgrade();
    let old = start::<Old>(config()).await;
    old.apply(&OldCommand::Add(1)).await.unwrap();
    let new: Db<New<1>> = replace(old, config()).await;
    let failing = [Migration::new(
        "wrong",
        "ALTER TABLE t ADD COLUMN m CHECK (n > 5)",
    )];
    new.migrate(&failing).await.unwrap_err();
    let old: Db<Old> = replace(new, config()).await;
    assert_eq!(old.apply(&OldCommand::Add(1)).await.unwrap(), 3);

    let new: Db<New<1>> = replace(old, config()).await;
    new.migrate(&[Migration::new("right", "ALTER TABLE t ADD COLUMN m")])
        .await
        .unwrap();
    assert!(new.raft().release_upgrade().await.unwrap());
    wait_until("the switch", async || {
        new.raft().versions().await.unwrap().machine == 1
    })
    .await;
    new.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn a_migration_that_needs_the_switch_gets_it() {
    let cluster = Cluster::in_folders(1);
    let db = start::<Old>(cluster.config(1).at_library_version(2)).await;
    db.apply(&OldCommand::Add(1)).await.unwrap();
    assert_eq!(db.raft().versions().await.unwrap().library, 2);
    let db: Db<Old> = replace(db, cluster.config(1).hold_upgrade()).await;
    assert_eq!(
        db.migrate(&[Migration::new(
            "math",
            "UPDATE t SET n = CAST(floor(7.5) AS INTEGER)"
        )])
        .await
        .unwrap(),
        1
    );
    assert_eq!(value(&db).await, 7);
    db.raft().shutdown().await.unwrap();
}
