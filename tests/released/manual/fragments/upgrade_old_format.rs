use std::collections::BTreeMap;
use raft_actor::{EntryContext, OldFormat, SimpleStateMachine};

#[derive(serde::Serialize, serde::Deserialize)]
struct OldBank {
    balances: BTreeMap<String, u64>,
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Bank {
    accounts: BTreeMap<String, u64>,
}

impl SimpleStateMachine for Bank {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, name: String) {
        self.accounts.entry(name).or_default();
    }

    fn supported_version(&self) -> u32 {
        1
    }

    fn old_format(version: u32) -> Option<OldFormat<Self>> {
        let to_old = |bank: &Bank| OldBank { balances: bank.accounts.clone() };
        let from_old = |old: OldBank| Bank { accounts: old.balances };
        (version < 1).then(|| OldFormat::new(to_old, from_old))
    }
}
