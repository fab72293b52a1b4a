//! Reads do not wait for commands, and still see what they must.

use std::sync::Arc;
use std::time::Duration;

use raft_actor::members::Role;
use raft_actor::{Consistency, NodeId};
use test_cluster::Cluster;
use test_support::TIMEOUT;
use test_support::asynchronous::wait_until;

use super::{Barrier, patient};
use crate::pool::{MAX_READS, Pool};
use crate::{Application, Connection, Context, Db, Error, Options};

async fn start<A: Application>(cluster: &Cluster, id: u64) -> Db<A> {
    let options = Options::new().initial_schema("CREATE TABLE t (n); INSERT INTO t VALUES (0)");
    let config = cluster.config(id);
    // A read that waits in vain must outlast the test's own timeout.
    let config = patient(config).propose_timeout(2 * TIMEOUT);
    Db::start_with(config, options).await.unwrap()
}

async fn value<A: Application>(db: &Db<A>) -> Result<i64, Error> {
    db.query_row("SELECT n FROM t", [], |row| row.get(0)).await
}

#[tokio::test]
async fn only_a_read_that_must_see_a_running_command_waits_for_it() {
    static TURN: Barrier = Barrier::new(2);
    struct Blocking;
    impl Application for Blocking {
        type Command = ();
        type Response = ();

        fn apply(db: &Connection, _: Context, (): &()) -> Result<(), Error> {
            db.execute("UPDATE t SET n = 1", [])?;
            TURN.wait();
            TURN.wait();
            Ok(())
        }
    }
    let cluster = Cluster::in_folders(1);
    let db = start::<Blocking>(&cluster, 1).await;
    let next_turn = || blocking::unblock(|| TURN.wait());
    let (applied, ()) = tokio::join!(db.apply(&()), async {
        next_turn().await;
        let stale = tokio::time::timeout(TIMEOUT, value(&db.stale())).await;
        let (current, ()) = tokio::join!(value(&db), async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            next_turn().await;
        });
        assert_eq!((stale.unwrap().unwrap(), current.unwrap()), (0, 1));
    });
    applied.unwrap();
    db.raft().shutdown().await.unwrap();
    value(&db.stale()).await.unwrap_err();
}

#[tokio::test]
async fn a_stale_read_sees_the_writes_of_its_own_node() {
    let cluster = Cluster::in_folders(3);
    let dbs: (Db, Db, Db) =
        tokio::join!(start(&cluster, 1), start(&cluster, 2), start(&cluster, 3));
    let dbs = [dbs.0, dbs.1, dbs.2];
    for (n, db) in (1..=90).zip(dbs.iter().cycle()) {
        db.execute("UPDATE t SET n = ?1", [n]).await.unwrap();
        assert_eq!(value(&db.stale()).await.unwrap(), n);
    }
    for db in dbs {
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn stale_reads_stop_waiting_on_a_follower_that_is_behind_until_it_has_caught_up() {
    let cluster = Cluster::in_folders(3);
    let dbs: [Db; 3] =
        tokio::join!(start(&cluster, 1), start(&cluster, 2), start(&cluster, 3)).into();
    value(&dbs[0]).await.unwrap();

    // A learner cannot win an election while the test has locked its database.
    let follower = &dbs[2];
    wait_until("node 3 to be a learner", async || {
        dbs[0].raft().demote(NodeId(3)).await.is_ok()
            && follower.raft().status().await.unwrap().role != Role::Leader
    })
    .await;

    // The handle is there at the first poll, unless the read must wait for the node.
    let waits = || {
        let handle = follower.raft().read_handle::<Pool>(Consistency::Stale);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        std::pin::pin!(handle).poll(&mut context).is_pending()
    };

    for n in 0..2 {
        assert_eq!(value(follower).await.unwrap(), n);
        let lock = rusqlite::Connection::open(follower.file().await.unwrap()).unwrap();
        lock.execute_batch("BEGIN IMMEDIATE").unwrap();
        follower
            .execute("UPDATE t SET n = n + 1", [])
            .await
            .unwrap();

        assert!(waits());
        let stale = tokio::time::timeout(TIMEOUT, value(&follower.stale())).await;
        assert_eq!(stale.unwrap().unwrap(), n);
        assert!(!waits());
    }

    for db in dbs {
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn long_and_panicking_reads_do_not_hold_up_others() {
    let cluster = Cluster::in_folders(1);
    let db: Db = start(&cluster, 1).await;

    for _ in 0..2 * MAX_READS {
        let db = db.stale();
        let read =
            tokio::spawn(async move { db.read::<()>(|_| panic!("as the test wants it")).await });
        assert!(read.await.unwrap_err().is_panic());
    }

    // These reads end only if all of them run at the same time.
    let mut reads = tokio::task::JoinSet::new();
    let barrier = Arc::new(Barrier::new(MAX_READS));
    for _ in 0..MAX_READS {
        let db = db.stale();
        let barrier = Arc::clone(&barrier);
        reads.spawn(async move {
            let read = db.read(move |_| {
                barrier.wait();
                Ok(())
            });
            read.await.unwrap();
        });
    }
    tokio::time::timeout(TIMEOUT, reads.join_all())
        .await
        .unwrap();

    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn without_a_majority_only_a_stale_read_succeeds() {
    let cluster = Cluster::in_folders(2);
    let dbs: [Db; 2] = tokio::join!(start(&cluster, 1), start(&cluster, 2)).into();
    value(&dbs[0]).await.unwrap();
    for db in dbs {
        db.raft().shutdown().await.unwrap();
    }
    let config = cluster.config(1).propose_timeout(Duration::from_secs(5));
    let db: Db = Db::start(config).await.unwrap();
    assert_eq!(value(&db.stale()).await.unwrap(), 0);
    let error = value(&db).await.unwrap_err();
    assert!(matches!(error, Error::Read(_)), "{error}");
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn a_read_leaves_nothing_behind_for_the_next_one() {
    let cluster = Cluster::in_folders(1);
    let db: Db = start(&cluster, 1).await;
    let hide_table = db.read(|db| Ok(db.execute_batch("CREATE TEMP TABLE t (n)")?));
    let error = hide_table.await.unwrap_err();
    assert!(error.to_string().contains("use `execute`"), "{error}");
    // A statement that is still running keeps its connection at the old state.
    let leave_running = db.read(|db| {
        let mut statement = db.prepare_cached("SELECT n FROM t")?;
        let mut rows = statement.query([])?;
        rows.next()?;
        std::mem::forget(rows);
        Ok(())
    });
    leave_running.await.unwrap();
    db.execute("UPDATE t SET n = 1", []).await.unwrap();
    let seen = db.query_row("SELECT max(n) FROM t", [], |row| row.get::<_, i64>(0));
    assert_eq!(seen.await.unwrap(), 1);
    db.raft().shutdown().await.unwrap();
}
