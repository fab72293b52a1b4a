//! Three processes under traffic, whose leader receives SIGTERM and SIGKILL in turn.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};
use processes::Signal;
use test_support::wait_until;

use crate::client::Client;
use crate::cluster::Chat;

const HAND_OVERS: usize = 3;
/// On a busy machine, a leader can lose its role before the signal arrives. Such a round has no hand-over.
const MAX_ROUNDS: usize = 10;
/// How far a client may be ahead of the slowest client, so that the room still has the lines that a client needs.
const MAX_LEAD_LINES: u64 = 100;

#[derive(Default)]
struct Traffic {
    /// The number of acknowledged lines of each client.
    counts: [AtomicU64; 3],
    is_stopped: AtomicBool,
}

impl Traffic {
    fn lowest_count(&self) -> u64 {
        self.counts
            .iter()
            .map(|count| count.load(SeqCst))
            .min()
            .unwrap_or(0)
    }

    fn run_client(&self, node: usize, mut ports: Vec<u16>) -> Result<Client> {
        ports.rotate_left(node);
        let mut client = Client::new(&format!("client{node}"), &ports);

        while !self.is_stopped.load(SeqCst) {
            client.write()?;
            let count = self.counts[node].fetch_add(1, SeqCst);
            wait_until("the other clients", || {
                count < self.lowest_count() + MAX_LEAD_LINES || self.is_stopped.load(SeqCst)
            });

            // Otherwise, all clients could end up on a node that never leads.
            if count % 25 == 24 {
                client.disconnect();
            }
        }
        Ok(client)
    }

    fn wait_for_progress(&self) {
        let goal = self.lowest_count() + 10;
        wait_until("new lines", || self.lowest_count() >= goal);
    }
}

/// Stops and restarts the leader. Returns whether the next term began with a hand-over.
fn restart_leader(chat: &mut Chat, traffic: &Traffic, signal: Signal) -> Result<bool> {
    traffic.wait_for_progress();
    let (leader, report) = chat.leader()?;
    let term = report["node"]["term"].as_u64().context("no term")?;

    let status = chat.stop(leader, signal)?;
    ensure!(
        signal == Signal::KILL || status.success(),
        "after SIGTERM: {status}"
    );
    traffic.wait_for_progress();

    let (_, report) = chat.leader()?;
    let history = report["history"].as_array().context("no history")?;
    let has_handed_over = history
        .iter()
        .any(|event| event["kind"] == "transfer" && event["term"] == term + 1);
    println!("{signal:?} in term {term}: {status}, hand-over: {has_handed_over}");

    chat.restart(leader)?;
    Ok(has_handed_over)
}

fn restart_leaders(chat: &mut Chat, traffic: &Traffic) -> Result<()> {
    // The clients must stop even after a panic.
    let _stop = DropGuard::new(traffic, |traffic| traffic.is_stopped.store(true, SeqCst));
    let mut hand_overs = 0;

    for _ in 0..MAX_ROUNDS {
        if restart_leader(chat, traffic, Signal::TERM)? {
            hand_overs += 1;
        }
        restart_leader(chat, traffic, Signal::KILL)?;

        if hand_overs == HAND_OVERS {
            return Ok(());
        }
    }
    bail!("only {hand_overs} of {MAX_ROUNDS} leaders handed over after SIGTERM")
}

#[test]
fn every_client_sees_every_acknowledged_line_once_while_leaders_stop() -> Result<()> {
    let flags = "--snapshot-every-entries 100 --snapshot-margin-entries 10 --keep-log 0s";
    let mut chat = Chat::start(3, flags)?;
    let traffic = &Traffic::default();

    let clients: Vec<Client> = thread::scope(|scope| {
        let threads = [0, 1, 2].map(|node| {
            let ports = chat.web_ports.clone();
            scope.spawn(move || traffic.run_client(node, ports))
        });
        restart_leaders(&mut chat, traffic)?;
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect::<Result<_>>()
    })?;

    let mut lines: Vec<_> = clients
        .iter()
        .flat_map(|client| client.acknowledged.clone())
        .collect();
    lines.sort_by_key(|line| line.number);
    println!("{} lines", lines.len());

    for mut client in clients {
        client.read_to(lines.len() as u64)?;
        assert_eq!(client.received, lines);
        assert!(client.acknowledged.is_sorted_by_key(|line| line.number));
    }
    Ok(())
}
