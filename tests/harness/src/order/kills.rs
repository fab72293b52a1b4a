//! Three nodes send messages concurrently: without failures, with the leader killed midway, and with all nodes killed
//! at once. Each case uses a new cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use test_support::{TIMEOUT, free_ports, wait_for};

use super::mixed_cluster;
use crate::builds::{Build, Builds};
use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::{LoadedCluster, SendLimits, check_replay};
use crate::programs;
use crate::random::Random;
use crate::report::Report;

/// The node that leads when the first message is sent.
const FIRST_LEADER: u64 = 1;

/// Which nodes are killed while the messages are being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Targets {
    None,
    Leader,
    All,
}

pub(super) fn run_current(report: &mut Report, messages: u64) -> Result<()> {
    let demo_chat = programs::demo_chat_path()?;
    run_cases(report, "current", messages, |folder| {
        Cluster::new(&demo_chat, folder, &free_ports(3)?)
    })
}

/// Runs all cases with a leader of each build. Both followers have the other build, which takes over after a kill.
pub(super) fn run_mixed(report: &mut Report, builds: &Builds, messages: u64) -> Result<()> {
    for leader in Build::BOTH {
        let follower = leader.other();
        report.print_progress(&format!("a {leader} node leads two {follower} ones"));
        run_cases(report, &format!("{leader}_leader"), messages, |folder| {
            mixed_cluster(builds, folder, &[leader, follower, follower])
        })?;
    }
    Ok(())
}

/// `name` is the prefix of the folders and of the measurements.
fn run_cases(
    report: &mut Report,
    name: &str,
    messages: u64,
    create_cluster: impl Fn(&Path) -> Result<Cluster>,
) -> Result<()> {
    let mut sent = 0;
    let mut acks = 0;
    for (case, victims, title) in [
        ("calm", Targets::None, "no node is killed"),
        ("leader", Targets::Leader, "the leader is killed midway"),
        ("all", Targets::All, "all three are killed at once midway"),
    ] {
        report.print_progress(&format!("{messages} messages from three nodes; {title}"));
        let mut cluster = create_cluster(&report.dir().join(format!("{name}-{case}")))?;
        if report.is_quick {
            cluster.use_patient_flags();
        }
        let found =
            run_case(&mut cluster, messages, victims).inspect_err(|_| cluster.write_statuses())?;

        // Without a kill, every message must be acknowledged. A kill may lose the messages in flight, but most messages
        // must still be acknowledged, or checking their delivery would prove little.
        let wanted = match victims {
            Targets::None => messages,
            _ => messages * 4 / 5,
        };
        if found.acks < wanted {
            let acks = found.acks;
            report.record_fault(&format!("{title}: {acks} acks, expected {wanted}"));
        }

        found.add_to_report(report);
        sent += found.sent;
        acks += found.acks;
    }

    let min_acks = messages + 2 * (messages * 4 / 5);
    let figures = &mut report.metrics;
    figures.add_at_least(&format!("{name}_messages"), sent, "count", 3 * messages);
    figures.add_at_least(&format!("{name}_acks"), acks, "count", min_acks);
    Ok(())
}

fn run_case(cluster: &mut Cluster, messages: u64, victims: Targets) -> Result<AuditResult> {
    cluster.start_all()?;
    cluster.transfer_leadership(FIRST_LEADER)?;
    let killed = match victims {
        Targets::None => Vec::new(),
        Targets::Leader => vec![FIRST_LEADER],
        Targets::All => cluster.ids(),
    };

    let each = messages.div_ceil(3);
    let send_limits = Some(send_limits(messages));
    let mut load = LoadedCluster::start_with_limits(cluster, Random::new(0), each, send_limits)?;

    if !killed.is_empty() {
        let is_time = || (load.sent_count() >= messages * 2 / 5).then_some(());
        let sent = wait_for(send_timeout(messages), is_time);
        sent.context("fewer than two fifths of the messages were sent")?;
        load.kill(&killed)?;
        if victims == Targets::Leader {
            load.cluster.wait_leader(TIMEOUT)?;
        }
        for id in &killed {
            load.restart(*id)?;
        }
    }

    load.wait_all_sent(send_timeout(messages))?;
    let mut audit = load.finish()?;
    check_replay(cluster, &mut audit)?;
    Ok(audit.finish())
}

/// Returns limits that keep only a small share of the messages in flight, so that most messages are acknowledged
/// despite a kill.
fn send_limits(messages: u64) -> SendLimits {
    SendLimits {
        max_in_flight: (messages / 30).clamp(10, 300) as usize,
        max_per_second: 0,
    }
}

/// A generous timeout for sending this many messages.
fn send_timeout(messages: u64) -> Duration {
    Duration::from_secs(60 + messages / 100)
}
