//! A worker that follows the log and, after a restart, continues where it stopped.
//!
//! Orders are proposed on node 1. A worker on node 3 confirms each order by mail; here, a mail is a line in a file.
//! Node 3 stores a named cursor for the worker: its position in the log.
//!
//! With the cursor, the worker receives each order at least once: the cursor moves on only when the worker asks for
//! more orders, so after a restart the worker can receive its last orders again. To mail each order exactly once, it
//! stores the term and the index of the order together with the mail, and skips orders that it has already mailed. The
//! index alone would not do: a cluster that is restored from a backup uses indexes again, but in higher terms.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Result, bail};
use clap::Parser;
use raft_actor::testing::TestCluster;
use raft_actor::{NodeId, Position, Raft, Update, Updates};

/// Three nodes with a worker that follows the log and, after a restart, continues where it stopped.
#[derive(Parser)]
#[command(name = "tail")]
struct Args;

const ORDERS: usize = 20;
/// The number of orders after which node 3 is stopped.
const ORDERS_BEFORE_STOP: usize = 8;

struct Worker {
    updates: Updates,
    /// One line for each mail: the term, the index and the text of the order.
    outbox: File,
    /// The term and the index of the last order that was mailed.
    last_mailed: (u64, u64),
}

impl Worker {
    async fn start(node: &Raft, outbox: &Path) -> Result<Self> {
        let updates = node.updates(Position::Cursor("mailer".into())).await?;
        println!("the worker starts at entry {}", updates.subscription().next);

        let file = File::options().create(true).append(true).open(outbox)?;
        let last_mailed = match fs::read_to_string(outbox)?.lines().last() {
            Some(mail) => {
                let mut numbers = mail.split(' ').map_while(|word| word.parse().ok());
                match (numbers.next(), numbers.next()) {
                    (Some(term), Some(index)) => (term, index),
                    _ => bail!("a mail lacks its term and index"),
                }
            }
            None => (0, 0),
        };

        Ok(Self {
            updates,
            outbox: file,
            last_mailed,
        })
    }

    /// Waits for the next order that was not mailed yet, and mails it.
    async fn mail_next(&mut self) -> Result<()> {
        loop {
            let (at, order) = match self.updates.recv().await? {
                Update::Command { at, command, .. } => (at, command),
                // The node has neither a state machine nor `Config::retention`, so it keeps its whole log.
                Update::Snapshot(_) | Update::Gap { .. } => {
                    bail!("orders were removed from the log")
                }
                _ => continue,
            };

            let term = at.term.0;
            let index = at.index.0;
            let text = String::from_utf8_lossy(&order);
            if (term, index) <= self.last_mailed {
                println!("skipped {text}, which was already mailed");
                continue;
            }

            // A single write, so that a crash of the process cannot leave the index without the mail.
            let mail = format!("{term} {index} {text}\n");
            self.outbox.write_all(mail.as_bytes())?;
            self.outbox.sync_data()?;
            self.last_mailed = (term, index);
            println!("mailed: {text}, entry {index}");
            return Ok(());
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    Args::parse();
    let folder = tempfile::tempdir()?;
    // `TestCluster` provides the settings of three nodes, with temporary data folders.
    let cluster = TestCluster::new(3)?;
    let outbox = folder.path().join("outbox");

    let one = Raft::start(cluster.config(NodeId(1))).await?;
    let two = Raft::start(cluster.config(NodeId(2))).await?;
    let three = Raft::start(cluster.config(NodeId(3))).await?;

    let mut worker = Worker::start(&three, &outbox).await?;
    for n in 1..=ORDERS_BEFORE_STOP {
        one.propose(format!("order {n}")).await?;
        worker.mail_next().await?;
    }

    // Nodes 1 and 2 are a majority, so they still commit orders.
    drop(worker);
    three.shutdown().await?;
    println!("stopped node 3 and its worker");
    for n in ORDERS_BEFORE_STOP + 1..=ORDERS {
        one.propose(format!("order {n}")).await?;
    }
    println!("{} more orders were committed", ORDERS - ORDERS_BEFORE_STOP);

    let three = Raft::start(cluster.config(NodeId(3))).await?;
    println!("restarted node 3");
    let mut worker = Worker::start(&three, &outbox).await?;
    for _ in ORDERS_BEFORE_STOP + 1..=ORDERS {
        worker.mail_next().await?;
    }

    for node in [one, two, three] {
        node.shutdown().await?;
    }

    let mails = fs::read_to_string(&outbox)?.lines().count();
    println!("{ORDERS} orders, {mails} mails");
    Ok(())
}
