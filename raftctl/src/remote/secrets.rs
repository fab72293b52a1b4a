//! `secret --wait-for`: waits until all members have loaded a file of secrets.
//!
//! Invariant: the command succeeds only if every member reports exactly the file's secrets, in the file's order. So it
//! tells each step of a replacement from the one before.

use std::path::Path;
use std::time::{Duration, Instant};

use raft_http::Client;
use raft_http::wire::{MemberReport, MemberState, describe_secrets};
use raft_net::ClusterSecret;
use serde_json::json;

use super::nodes;
use super::{Failure, printable};
use crate::out::{Exit, Out};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn wait_for(
    nodes: &[Client],
    file: &Path,
    timeout: Duration,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    let wanted = ClusterSecret::File(file.to_owned()).fingerprints()?;
    let has_loaded = |member: &MemberReport| {
        member.state != MemberState::Unreachable && member.secret_fingerprints == wanted
    };
    let started = Instant::now();

    loop {
        let clusters = match nodes::clusters(nodes).await {
            Ok(clusters) => clusters,
            // The listed nodes may be restarting, to load the secrets from a variable.
            Err(failure) if !failure.is_rejection() && started.elapsed() < timeout => {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(failure) => return Err(failure.into()),
        };
        nodes::check_same(&clusters)?;

        let members = clusters[0].own_member_reports();
        let secrets = describe_secrets(&members);
        let secrets = secrets.unwrap_or("no member is known to have a secret".to_owned());
        if !members.is_empty() && members.iter().all(has_loaded) {
            out.json(|| json!({ "fingerprints": wanted }))?;
            out.line(printable(&format!("Secret: {secrets}")))?;
            return Ok(Exit::Good);
        }

        if started.elapsed() >= timeout {
            let message = format!(
                "not all members have loaded {}, which has {}, so do not continue: {secrets}",
                file.display(),
                wanted.join(" and then ")
            );
            return Err(Failure::new(Exit::Bad, message).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
