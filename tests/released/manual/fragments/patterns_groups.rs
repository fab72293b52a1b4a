use raft_actor::{Config, Raft};

async fn start_groups(host: &str) -> anyhow::Result<(Raft, Raft)> {
    let config = |name: &str, port: u16| {
        let hosts = ["a.example", "b.example", "c.example"];
        Config::at(format!("{host}:{port}"))
            .cluster(hosts.map(|host| format!("{host}:{port}")))
            .cluster_name(name)
            .cluster_secret_file(format!("{name}.secret"))
            .data_dir(name)
    };

    // Start the groups concurrently, because the first start of a group waits for all its nodes.
    Ok(tokio::try_join!(Raft::start(config("orders", 7001)), Raft::start(config("visits", 7002)))?)
}
