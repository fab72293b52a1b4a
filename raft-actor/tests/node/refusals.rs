//! A `SimpleStateMachine` refuses a command in `check`, so that the command has no effect.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_actor::{ApplyError, EntryContext, NodeId, ProposeError, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;

#[derive(Serialize, Deserialize)]
enum Command {
    Open(String),
    Transfer {
        from: String,
        to: String,
        amount: u64,
    },
    /// Sets a timer that is due at once, and that closes this account.
    CloseSoon(String),
}

fn transfer(to: &str) -> Command {
    Command::Transfer {
        from: "ann".into(),
        to: to.into(),
        amount: 60,
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, u64>,
    closing: Option<(u64, String)>,
    #[serde(skip)]
    checks: Arc<AtomicU64>,
}

impl SimpleStateMachine for Bank {
    type Command = Command;
    type Response = ();

    fn check(&self, _: EntryContext, command: &Command) -> Result<(), ApplyError> {
        self.checks.fetch_add(1, Ordering::SeqCst);
        match command {
            Command::Transfer { to, .. } if !self.balances.contains_key(to) => {
                Err(ApplyError::new(format!("{to} has no account")))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, at: EntryContext, command: Command) {
        match command {
            Command::Open(name) => {
                self.balances.insert(name, 100);
            }
            Command::Transfer { from, to, amount } => {
                *self.balances.entry(from).or_default() -= amount;
                *self.balances.entry(to).or_default() += amount;
            }
            Command::CloseSoon(name) => self.closing = Some((at.log_time_ms, name)),
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        self.closing.as_ref().map(|(due_ms, _)| *due_ms)
    }

    fn on_deadline(&mut self, _: EntryContext) {
        if let Some((_, name)) = self.closing.take() {
            self.balances.remove(&name);
        }
    }
}

async fn assert_only_ann_with_all_her_money(raft: &Raft) {
    let balances = raft.read(|bank: &Bank| bank.balances.clone()).await;
    assert_eq!(balances.unwrap().value, [("ann".to_owned(), 100)].into());
}

#[track_caller]
fn assert_refused(result: Result<(), ProposeError>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.is_certainly_not_applied());
    assert!(
        matches!(&error, ProposeError::Refused { reason, .. } if reason.reason() == expected),
        "{error}"
    );
}

#[tokio::test]
async fn a_refused_transfer_debits_nothing_on_any_node_or_in_a_replay() {
    let mut cluster = Cluster::in_folders(3).run_with(Bank::default).await;
    let bank = cluster.raft(1).of::<Bank>();
    bank.apply(&Command::Open("ann".into())).await.unwrap();
    assert_refused(bank.apply(&transfer("bob")).await, "bob has no account");

    cluster.kill(3).await;
    cluster.restart(3).await;
    for id in [1, 2, 3].map(NodeId) {
        assert_only_ann_with_all_her_money(&cluster.raft(id.0)).await;
    }
}

#[tokio::test]
async fn each_command_is_checked_once_after_the_timers_that_are_due() {
    let cluster = Cluster::in_folders(1);
    let raft = cluster.handle_with(1, Bank::default()).await;
    let bank = raft.of::<Bank>();
    for name in ["ann", "bob"] {
        bank.apply(&Command::Open(name.into())).await.unwrap();
    }

    let close = Command::CloseSoon("bob".into());
    let pay = transfer("bob");
    let (closed, paid) = tokio::join!(bank.apply(&close), bank.apply(&pay));
    closed.unwrap();
    assert_refused(paid, "bob has no account");

    assert_only_ann_with_all_her_money(&raft).await;
    let checks = bank.read(|bank| bank.checks.load(Ordering::SeqCst)).await;
    assert_eq!(checks.unwrap().value, 4);
    raft.shutdown().await.unwrap();
}
