//! One cluster goes through the releases of a service. After each release, a new node applies the whole log.

use raft_actor::comparison::Verdict;

use super::*;

/// From version 1 on, `Add` also counts its calls.
struct Counting;
/// Like [`Counting`], but without the variant `Double`.
struct Reduced;

impl Application for Counting {
    type Command = NewCommand;
    type Response = i64;

    fn apply(db: &Connection, at: Context, command: &NewCommand) -> Result<i64, Error> {
        if at.version >= 1 && matches!(command, NewCommand::Add(_)) {
            db.execute("UPDATE t SET calls = calls + 1", [])?;
        }
        New::<0>::apply(db, at, command)
    }

    fn supported_version() -> u32 {
        1
    }
}

impl Application for Reduced {
    type Command = OldCommand;
    type Response = i64;

    fn apply(
        db: &Connection,
        at: Context,
        OldCommand::Add(amount): &OldCommand,
    ) -> Result<i64, Error> {
        Counting::apply(db, at, &NewCommand::Add(*amount))
    }

    fn supported_version() -> u32 {
        1
    }
}

fn config(cluster: &Cluster, host: u64) -> Config {
    patient(Config::at(cluster.address(host)))
        .cluster([1, 2, 3].map(|it| cluster.address(it)))
        .data_dir(cluster.data_dir(host))
}

async fn upgrade<A: Application, B: Application>(cluster: &Cluster, old: Vec<Db<A>>) -> Vec<Db<B>> {
    let mut new = Vec::new();
    for (db, host) in old.into_iter().zip(1..) {
        let db = replace(db, config(cluster, host)).await;
        value(&db).await;
        new.push(db);
    }
    new
}

async fn replace_last_node<A: Application>(cluster: &Cluster, nodes: &mut [Db<A>]) {
    nodes[2].raft().shutdown().await.unwrap();
    std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    nodes[2] = start(config(cluster, 3)).await;
}

/// Waits until the nodes are three healthy voters with equal replicas, and checks the value on the newest node.
async fn expect_equal<A: Application>(nodes: &[Db<A>], expected: i64) {
    let raft = nodes[0].raft();
    wait_until("three healthy voters", async || {
        let report = nodes[2].raft().report().await.unwrap();
        (report.healthy_voters, report.members.len()) == (3, 3) && report.health.ready
    })
    .await;
    wait_until("equal replicas", async || {
        raft.compare()
            .await
            .is_ok_and(|it| it.verdict == Verdict::Equal)
    })
    .await;
    assert_eq!(value(&nodes[2]).await, expected);
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_node_can_be_replaced_after_every_release() {
        let cluster = &Cluster::in_folders(3);
        let first = async |host| start::<Old>(config(cluster, host)).await;
        let nodes = Vec::from(<[_; 3]>::from(tokio::join!(first(1), first(2), first(3))));
        nodes[0].apply(&OldCommand::Add(2)).await.unwrap();

        let mut nodes: Vec<Db<New>> = upgrade(cluster, nodes).await;
        wait_until("the new command", async || {
            nodes[0].apply(&NewCommand::Double).await.is_ok()
        })
        .await;
        replace_last_node(cluster, &mut nodes).await;
        expect_equal(&nodes, 6).await;

        let migration = Migration::new("calls", "ALTER TABLE t ADD COLUMN calls DEFAULT 0");
        nodes[0].migrate(&[migration]).await.unwrap();
        nodes[0].apply(&NewCommand::Add(1)).await.unwrap();
        replace_last_node(cluster, &mut nodes).await;
        expect_equal(&nodes, 7).await;

        let mut nodes: Vec<Db<Counting>> = upgrade(cluster, nodes).await;
        wait_until("the switch", async || {
            nodes[0].raft().versions().await.unwrap().machine == 1
        })
        .await;
        nodes[0].apply(&NewCommand::Add(1)).await.unwrap();
        replace_last_node(cluster, &mut nodes).await;
        expect_equal(&nodes, 8).await;

        let mut nodes: Vec<Db<Reduced>> = upgrade(cluster, nodes).await;
        nodes[0].apply(&OldCommand::Add(1)).await.unwrap();
        replace_last_node(cluster, &mut nodes).await;
        wait_until_too_old(&nodes[2]).await;
        let raft = nodes[0].raft();
        wait_until("the report of the waiting node", async || {
            raft.report()
                .await
                .unwrap()
                .members
                .iter()
                .any(|it| it.waits_at_removed_variant && it.condition.label == "needs a rebuild")
        })
        .await;
        raft.trust(raft.status().await.unwrap().id).await.unwrap();
        expect_equal(&nodes, 9).await;

        assert_eq!(nodes[2].apply(&OldCommand::Add(1)).await.unwrap(), 10);
        let calls = nodes[2].query_row("SELECT calls FROM t", [], |row| row.get::<_, i64>(0));
        assert_eq!(calls.await.unwrap(), 3);
        for db in nodes {
            db.raft().shutdown().await.unwrap();
        }
    }
}
