//! Partitions between the nodes of a cluster. They do not affect HTTP, so clients still reach every node.

use anyhow::Result;
use processes::{Cluster, Proxy};
use test_support::free_ports;

pub(super) struct Network {
    /// The proxy for each ordered pair of nodes, with the places of both nodes in the cluster.
    proxies: Vec<([usize; 2], Proxy)>,
}

impl Network {
    /// Makes the nodes connect through proxies. They must use `--peers`, and must not have started yet.
    pub(super) fn install(cluster: &mut Cluster) -> Result<Self> {
        let unused_port = free_ports(1)?[0];
        let mut proxies = Vec::new();

        for from in 0..cluster.nodes.len() {
            // A node advertises its own entry. With its real address, the others would bypass the proxies.
            let mut peers = format!("--peers={}=127.0.0.1:{unused_port}", from + 1);
            for (to, peer) in cluster.nodes.iter().enumerate() {
                if to != from {
                    let proxy = Proxy::new(peer.address.parse()?)?;
                    peers += &format!(",{}={}", to + 1, proxy.address);
                    proxies.push(([from, to], proxy));
                }
            }

            let node = &mut cluster.nodes[from];
            node.args([peers, format!("--listen={}", node.address)]);
        }
        Ok(Self { proxies })
    }

    /// Blocks all traffic between the node at `place` and the other nodes.
    pub(super) fn isolate_node(&self, place: usize) {
        for (places, proxy) in &self.proxies {
            if places.contains(&place) {
                proxy.block();
            }
        }
    }

    pub(super) fn heal_partition(&self) {
        for (_, proxy) in &self.proxies {
            proxy.restore();
        }
    }
}
