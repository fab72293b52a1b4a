//! Tests one node against members that send arbitrary messages. No message may make the node panic, violate its own
//! invariants, or write state that it cannot restart from.
//!
//! Input bytes drive every choice, so that a fuzzer (`make fuzz`) controls the initial disk contents, the messages and
//! their senders, when writes and reads complete, and when the node crashes and restarts. Only the node's disk and its
//! caller behave correctly.
//!
//! After every step, the core's invariants must hold, the core's reported state must match its writes, messages
//! released after a write must match the disk, and entries must be on disk when delivered, in order and once. The node
//! may halt ([`Effect::Halt`]) only for a safety violation, which faulty members can cause.

mod choices;
mod messages;
mod node;
mod written;

#[cfg(test)]
mod tests;

use choices::FuzzInput;
use node::Node;

/// The maximum number of actions for one fuzzer input.
const MAX_STEPS: usize = 1000;

/// Runs one node against faulty members. The bytes of `data` determine every choice.
///
/// # Panics
/// If the node violates an invariant.
pub fn run_fuzz_input(data: &[u8]) {
    let mut choices = FuzzInput::new(data);
    let Some(mut node) = Node::start(&mut choices) else {
        return;
    };
    for _ in 0..MAX_STEPS {
        if node.run_next_action(&mut choices).is_none() || node.has_halted() {
            return;
        }
    }
}
