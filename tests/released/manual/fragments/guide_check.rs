use std::collections::BTreeMap;
use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};

#[derive(serde::Serialize, serde::Deserialize)]
struct Transfer {
    from: String,
    to: String,
    amount: u64,
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Bank {
    balances: BTreeMap<String, u64>,
}

impl SimpleStateMachine for Bank {
    type Command = Transfer;
    type Response = ();

    fn check(&self, _: EntryContext, transfer: &Transfer) -> Result<(), ApplyError> {
        let balance = |name| self.balances.get(name).ok_or_else(|| ApplyError::new(format!("{name} has no account")));
        if *balance(&transfer.from)? < transfer.amount {
            return Err(ApplyError::new("the balance is too low"));
        }
        if balance(&transfer.to)?.checked_add(transfer.amount).is_none() {
            return Err(ApplyError::new("the recipient's account is full"));
        }
        Ok(())
    }

    fn apply(&mut self, _: EntryContext, transfer: Transfer) {
        self.balances.entry(transfer.from).and_modify(|balance| *balance -= transfer.amount);
        self.balances.entry(transfer.to).and_modify(|balance| *balance += transfer.amount);
    }
}
