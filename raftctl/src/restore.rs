//! `raftctl restore`.

use raft_storage::offline;

use crate::args::RestoreArgs;
use crate::backup::print_summary;
use crate::out::{Exit, Out};

pub(crate) fn restore(args: &RestoreArgs, out: &mut Out) -> anyhow::Result<Exit> {
    let restored = offline::restore(&args.file, &args.dir)?;
    let (node, cluster) = (restored.node.unwrap_or_default(), restored.cluster);
    let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
    let dir = args.dir.display();
    let steps = format!(
        "Node {node} is now the only voter of the new cluster {cluster}. Next steps:
1. Stop the other nodes of its list, and empty their data folders. Keep a copy of each: later writes are only there.
2. Start one node with --data {dir}, as the user who owns these files. It takes its address from --at, and its TLS \
         name from --own-tls-name. If it uses --peers, that list must name only node {node}.
3. Start the other nodes. They join it. Wait until `raftctl status` shows all voters.
4. Make a new backup. Restoring another backup of the old cluster would repeat this cluster's terms and fencing tokens."
    );
    print_summary(&args.dir, &restored, &steps, out)
}
