//! Runs the StatefulSet of deploy/kubernetes.yaml under the rules of Kubernetes, while clients write to it.
//!
//! [`manifest`] reads the recipe, and [`pods`] runs it.
//!
//! Invariant: the test only deletes pods and volumes. It never administers the cluster.

mod manifest;
mod pods;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::{Hosts, lock};
use serde_json::{Value, json};

use self::manifest::{Manifest, TOKEN};
use self::pods::{StatefulSet, request};
use super::add_duration;
use super::cluster::Program;
use crate::report::{self, Report, RunOptions};
use crate::workers::WorkerThreads;

const PODS: usize = 3;

pub(crate) fn run_kubernetes_test(path: Option<&Path>, options: RunOptions) -> Result<bool> {
    let recipe = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/kubernetes.yaml");
    let path = path.unwrap_or(&recipe);
    let manifest =
        Manifest::read(path).with_context(|| format!("cannot use {}", path.display()))?;
    ensure!(manifest.replicas == PODS, "the test needs {PODS} replicas");
    report::run("kubernetes", options, |report| {
        match Hosts::new(PODS as u8) {
            Ok(hosts) => run_scenarios(
                &mut StatefulSet::new(&manifest, &hosts, report.dir())?,
                report,
            ),
            Err(why) => {
                report.record_skip(&format!(
                    "the first start, the restarts and the lost volumes: {why:#}"
                ));
                Ok(())
            }
        }
    })
}

fn run_scenarios(set: &mut StatefulSet, report: &mut Report) -> Result<()> {
    let writes = Arc::new(Mutex::new(Writes::default()));
    let writers = start_writers(set, &writes);
    let mut members = wait_for_three_voters(set).context("the first start")?;

    let mut restart_pause = Duration::ZERO;
    let mut loss_pause = Duration::ZERO;
    // CoreDNS is often set to cache names for 30 s. With 2 s, a name changes while the leader checks a joining node.
    for &seconds in report.full_or_quick(&[0, 2, 5, 30][..], &[2]) {
        set.name_delay = Duration::from_secs(seconds);
        report.print_progress(&format!(
            "names change after {seconds} s: a rolling restart"
        ));
        restart_pause = restart_pause.max(longest_pause(set, &writes, restart_one_by_one)?);

        report.print_progress("the leader's pod stays away, and then all pods restart");
        stop_leader_then_all(set, report)?;
        let after = wait_for_three_voters(set)?;
        ensure!(
            after == members,
            "restarts changed {members:?} to {after:?}"
        );

        for loses_leader in [false, true] {
            let lost = if loses_leader { leader(set)? } else { 0 };
            report.print_progress(&format!("pod {lost} loses its volume"));
            loss_pause = loss_pause.max(longest_pause(set, &writes, |set| {
                replace_volume(set, lost, &mut members)
            })?);
        }
    }

    set.run_until("ten writes", |_| {
        ensure!(lock(&writes).count >= 10, "fewer were acknowledged");
        Ok(())
    })?;
    drop(writers);

    let writes = lock(&writes);
    let lost = find_lost_writes(set, &writes)?;
    for fault in set.faults.iter().chain(&writes.faults).chain(&lost) {
        report.record_fault(fault);
    }

    report
        .metrics
        .add_without_limit("acknowledged_writes", writes.count, "count");
    add_duration(report, "rolling_restart_pause", restart_pause, 2000);
    add_duration(report, "lost_volume_pause", loss_pause, 2000);
    Ok(())
}

/// Like `kubectl rollout restart`, it waits for nothing but the readiness probe.
fn restart_one_by_one(set: &mut StatefulSet) -> Result<()> {
    for ordinal in (0..PODS).rev() {
        set.delete(ordinal);
        set.run_until("the restarted pod", |set| set.endpoint(ordinal))?;
    }
    Ok(())
}

/// Checks that two pods stay ready without the third. Then deletes them too, before any pod is created again.
fn stop_leader_then_all(set: &mut StatefulSet, report: &mut Report) -> Result<()> {
    let leader = leader(set)?;
    let probe = &set.manifest.readiness;
    let unready_before = set.unready_count;
    let line = format!("GET {}", probe.path);
    // The short form does not wait for the failure threshold, so the other pods must also pass a probe at the end.
    let end = Instant::now() + probe.period * report.full_or_quick(probe.failure_threshold + 2, 1);

    set.can_schedule = false;
    set.delete(leader);
    set.run_until("two pods to be ready without the third", |set| {
        ensure!(
            !set.exists(leader) && Instant::now() >= end,
            "pod {leader} has not been away for long enough"
        );
        let mut others = (0..PODS).filter(|other| *other != leader);
        others.try_for_each(|other| {
            request(set.endpoint(other)?, probe.timeout, &line, &[], "").map(drop)
        })
    })?;
    ensure!(
        set.unready_count == unready_before,
        "a pod became unready while pod {leader} was away"
    );

    (0..PODS).for_each(|ordinal| set.delete(ordinal));
    set.run_until("all pods to end", |set| {
        ensure!((0..PODS).all(|ordinal| !set.exists(ordinal)), "one runs");
        Ok(())
    })?;
    set.can_schedule = true;
    Ok(())
}

/// Checks that the pod returns to the same cluster as a new member, and that the other members stay.
fn replace_volume(set: &mut StatefulSet, lost: usize, members: &mut Members) -> Result<()> {
    set.lose(lost)?;
    let after = wait_for_three_voters(set)?;
    let name = set.manifest.pod_name(lost);
    let is_expected = |(address, id): (&String, _)| {
        after
            .ids
            .get(address)
            .is_some_and(|new| (new != id) == address.starts_with(&name))
    };
    ensure!(
        after.cluster == members.cluster && members.ids.iter().all(is_expected),
        "the loss of pod {lost} changed {members:?} to {after:?}"
    );
    *members = after;
    Ok(())
}

/// Sends a request as a client with the token.
fn call(to: SocketAddr, line: &str, body: &Value) -> Result<Value> {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    request(
        to,
        Duration::from_secs(3),
        line,
        &[&format!("Authorization: Bearer {TOKEN}")],
        &body,
    )?
    .json()
}

fn leader(set: &mut StatefulSet) -> Result<usize> {
    set.run_until("a leader", |set| {
        let leads = |ordinal| {
            request(
                set.endpoint(ordinal)?,
                Duration::from_secs(3),
                "GET /leader",
                &[],
                "",
            )
        };
        (0..PODS)
            .find(|ordinal| leads(*ordinal).is_ok())
            .context("no pod leads")
    })
}

#[derive(Debug, PartialEq)]
struct Members {
    cluster: Value,
    /// The id of the member at each address.
    ids: BTreeMap<String, Value>,
}

/// Waits until all pods are ready, and report the same cluster of three healthy voters without other members.
fn wait_for_three_voters(set: &mut StatefulSet) -> Result<Members> {
    set.run_until("three voters", |set| {
        let mut views = Vec::new();
        for endpoint in (0..PODS)
            .map(|ordinal| set.endpoint(ordinal))
            .collect::<Result<Vec<_>>>()?
        {
            let report = call(endpoint, "GET /v1/cluster", &Value::Null)?;
            let members = report["members"].as_array().context("no members")?;
            ensure!(
                members.len() == PODS && report["tolerance"]["healthy"] == PODS,
                "{}",
                report["reason"]
            );

            let entry = |it: &Value| Some((it["address"].as_str()?.to_owned(), it["id"].clone()));
            let ids = members
                .iter()
                .map(entry)
                .collect::<Option<_>>()
                .context("no address")?;
            views.push(Members {
                cluster: report["node"]["cluster"].clone(),
                ids,
            });
        }

        ensure!(
            views.iter().all(|view| *view == views[0]),
            "the pods disagree: {views:?}"
        );
        Ok(views.swap_remove(0))
    })
}

#[derive(Default)]
struct Writes {
    count: u64,
    /// The last acknowledged value of each key.
    values: BTreeMap<String, u64>,
    /// When writes were acknowledged, since the start of the last measurement.
    times: Vec<Instant>,
    faults: Vec<String>,
}

/// Starts a writer for each pod. It counts up in one key, so each response shows whether the write before it was kept.
/// After an error, the outcome is unknown, and the writer takes a new key.
fn start_writers(set: &StatefulSet, writes: &Arc<Mutex<Writes>>) -> WorkerThreads {
    let mut writers = WorkerThreads::default();
    for ordinal in 0..PODS {
        let endpoints = Arc::clone(&set.endpoints);
        let writes = Arc::clone(writes);
        let mut errors = 0;
        writers.spawn_loop(move || {
            thread::sleep(Duration::from_millis(20));
            let Some(endpoint) = lock(&endpoints)[ordinal] else {
                return true;
            };

            let key = format!("{ordinal}-{errors}");
            let last = lock(&writes).values.get(&key).copied();
            let value = last.unwrap_or(0) + 1;
            let Ok(answer) = call(
                endpoint,
                "POST /v1/commands",
                &Program::Kv.command(&key, &value.to_string()),
            ) else {
                errors += 1;
                return true;
            };

            let mut writes = lock(&writes);
            if answer["response"] != json!(last.map(|last| last.to_string())) {
                writes.faults.push(format!(
                    "write {value} to the key {key} was answered with {answer}"
                ));
            }
            writes.count += 1;
            writes.values.insert(key, value);
            writes.times.push(Instant::now());
            true
        });
    }
    writers
}

/// Returns the longest time without an acknowledged write, from the start of `work` to the first write after its end.
fn longest_pause(
    set: &mut StatefulSet,
    writes: &Mutex<Writes>,
    work: impl FnOnce(&mut StatefulSet) -> Result<()>,
) -> Result<Duration> {
    lock(writes).times = vec![Instant::now()];
    work(set)?;
    let before = lock(writes).count;
    set.run_until("a commit", |_| {
        ensure!(lock(writes).count > before, "there is none");
        Ok(())
    })?;
    Ok(lock(writes)
        .times
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .max()
        .unwrap_or_default())
}

/// Reads every key from every pod. The write after the last acknowledged one may have been applied too.
fn find_lost_writes(set: &mut StatefulSet, writes: &Writes) -> Result<Vec<String>> {
    let mut lost = Vec::new();
    for (key, value) in &writes.values {
        for ordinal in 0..PODS {
            let answer = set.run_until("a query", |set| {
                call(set.endpoint(ordinal)?, "POST /v1/queries", &json!(key))
            })?;
            if answer["value"] != json!(value.to_string())
                && answer["value"] != json!((value + 1).to_string())
            {
                lost.push(format!(
                    "{value} was acknowledged for the key {key}, but pod {ordinal} answers {answer}"
                ));
            }
        }
    }
    Ok(lost)
}
