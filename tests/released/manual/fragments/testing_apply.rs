use raft_actor::{ApplyError, EntryContext, LogIndex, StateMachine, Term};

fn apply<M: StateMachine>(machine: &mut M, command: M::Command) -> Result<M::Response, ApplyError> {
    let at = EntryContext::new(LogIndex(1), Term(1), 0).with_unix_time(1_800_000_000_000).with_version(0);
    StateMachine::apply(machine, at, command) // `SimpleStateMachine::apply` would skip your `check`.
}
