//! A snapshot with fields that the program's state does not have.

use std::collections::BTreeMap;

use raft_actor::messages::TakeSnapshot;
use raft_actor::{Config, EntryContext, Propose, Read, SimpleStateMachine};
use serde::{Deserialize, Serialize};

use crate::support::process::in_own_process;
use crate::support::{CapturedLogs, Cluster, Requests};

#[derive(Clone, Default, Serialize, Deserialize)]
struct OldBank {
    accounts: BTreeMap<String, OldAccount>,
    owner: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct OldAccount {
    balance: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Bank {
    accounts: BTreeMap<String, Account>,
    director: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    #[serde(default)]
    cents: u64,
}

impl SimpleStateMachine for OldBank {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, name: String) {
        self.owner = name.clone();
        self.accounts.insert(name, OldAccount { balance: 7 });
    }
}

impl SimpleStateMachine for Bank {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: String) {}
}

#[test]
fn a_renamed_field_is_logged_once_and_a_rollback_has_its_data() {
    in_own_process(async {
        let logs = CapturedLogs::capture_process("warn");
        let warnings = || {
            let mut lines = logs.lines();
            lines.retain(|line| line.contains("this program ignores it"));
            lines
        };

        let mut cluster = Cluster::new(1)
            .machine(|_| OldBank::default())
            .configure(Config::current_thread)
            .start();
        for name in ["Annabel", "Roberto"] {
            cluster[1].commit(Propose::of(&name).unwrap()).await;
        }
        cluster[1].ask_ok(TakeSnapshot).await;
        cluster.restart(1).await;
        cluster.wait_until_healthy().await;
        assert_eq!(warnings(), [""; 0]);

        cluster[1].stop().await;
        cluster.spawn_with(1, Bank::default());
        cluster.wait_until_healthy().await;

        let lines = warnings();
        assert_eq!(lines.len(), 2, "{lines:#?}");
        assert!(lines[0].contains("`balance` in `Account`"), "{lines:#?}");
        assert!(lines[1].contains("`owner` in `Bank`"), "{lines:#?}");
        for line in &lines {
            assert!(
                line.contains("rollback") && line.contains("newer program"),
                "{line}"
            );
            assert!(
                !line.contains("Annabel") && !line.contains("Roberto"),
                "{line}"
            );
        }

        cluster.restart(1).await;
        let balance = Read::new(|bank: &OldBank| bank.accounts["Annabel"].balance);
        assert_eq!(cluster[1].ask_ok(balance).await.value, 7);
        cluster.shut_down().await;
    });
}
