//! Three nodes send messages concurrently, in three scenarios: without failures, with the leader killed midway, and
//! with all nodes killed at once.
//!
//! Each scenario uses a fresh cluster. At the end all nodes are shut down cleanly and restarted, so that every node's
//! replay from its own log is compared with what it delivered live.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use test_support::{free_ports, wait_for};

use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::{LoadedCluster, SendLimits, check_replay};
use crate::programs;
use crate::random::Random;
use crate::report::{self, Report, RunOptions};

/// Returns limits that keep only a small share of the messages in flight, so that most messages are acknowledged
/// despite a kill.
fn send_limits(messages: u64) -> SendLimits {
    SendLimits {
        max_in_flight: (messages / 30).clamp(10, 300) as usize,
        max_per_second: 0,
    }
}

/// Which nodes are killed while the messages are being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Targets {
    None,
    Leader,
    All,
}

pub(crate) fn run_order_test(messages: u64, options: RunOptions) -> Result<bool> {
    report::run("order", options, |report| {
        test_order(
            report,
            report.full_or_quick(messages, messages.div_ceil(10)),
        )
    })
}

fn test_order(report: &mut Report, messages: u64) -> Result<()> {
    let demo_chat = programs::demo_chat_path()?;
    let mut sent = 0;
    let mut acks = 0;
    for (name, victims, title) in [
        ("calm", Targets::None, "no node is killed"),
        ("leader", Targets::Leader, "the leader is killed midway"),
        ("all", Targets::All, "all three are killed at once midway"),
    ] {
        report.print_progress(&format!("{messages} messages from three nodes; {title}"));
        let folder = report.dir().join(name);
        let mut cluster = Cluster::new(&demo_chat, &folder, &free_ports(3)?)?;
        if report.is_quick {
            cluster.use_patient_flags();
        }
        let found = run_scenario(&mut cluster, messages, victims)
            .inspect_err(|_| cluster.write_statuses())?;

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

    let figures = &mut report.metrics;
    figures.add_at_least("messages", sent, "count", 3 * messages);
    figures.add_at_least("acks", acks, "count", messages + 2 * (messages * 4 / 5));
    Ok(())
}

fn run_scenario(cluster: &mut Cluster, messages: u64, victims: Targets) -> Result<AuditResult> {
    let leader = cluster.start_all()?;
    let killed = match victims {
        Targets::None => Vec::new(),
        Targets::Leader => vec![leader],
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
            thread::sleep(Duration::from_millis(700));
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

/// A generous timeout for sending this many messages.
fn send_timeout(messages: u64) -> Duration {
    Duration::from_secs(60 + messages / 100)
}
