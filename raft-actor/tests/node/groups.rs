//! Several clusters in one process, as `docs/patterns.md` describes.

use futures_util::future::try_join_all;
use raft_actor::{Config, EntryContext, Raft, SimpleStateMachine};
use test_support::{TIMEOUT, free_ports};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl SimpleStateMachine for Counter {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, _: EntryContext, amount: u64) {
        self.0 += amount;
    }
}

#[tokio::test]
async fn each_group_has_its_own_log_and_state() {
    let data = tempfile::tempdir().unwrap();
    let ports = free_ports(6).unwrap();
    let addresses: Vec<_> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();

    let mut starts = Vec::new();
    for (name, addresses) in ["orders", "visits"].into_iter().zip(addresses.chunks(3)) {
        for (host, address) in addresses.iter().enumerate() {
            let config = Config::at(address)
                .cluster(addresses)
                .cluster_name(name)
                .propose_timeout(TIMEOUT)
                .data_dir(data.path().join(format!("{name}-{host}")));
            starts.push(Raft::start_with(config, Counter(0)));
        }
    }
    let nodes = try_join_all(starts).await.unwrap();
    let (orders, visits) = nodes.split_at(3);

    orders[0].apply::<Counter>(&2).await.unwrap();
    visits[1].apply::<Counter>(&50).await.unwrap();

    for (group, expected) in [(orders, 2), (visits, 50)] {
        let read = group[2].read(|counter: &Counter| counter.0).await.unwrap();
        assert_eq!(read.value, expected);
    }
    try_join_all(nodes.iter().map(Raft::shutdown))
        .await
        .unwrap();
}
