//! A test case consists of an input that is sent a hundred times, and the expected reason for refusing it.

use std::net::TcpStream;

use anyhow::{Context as _, Result};

use super::forge::{Handshake, connect, kind, send, wait_end};
use super::impostor::{Impostor, refusal_metric, sum_metric, wait_for_metric};
use crate::report::Report;

/// How the input of a case is generated and sent.
pub(crate) enum Input {
    /// Raw bytes, each time on a new connection without a handshake.
    Raw(fn(u64) -> Vec<u8>),
    /// The impersonated node's `Hello`, modified by this function and sent on a new connection each time.
    Hello(fn(&mut Handshake)),
    /// A frame, each time on a new connection of the impersonated node. The receiver must close the connection.
    Frame(fn(&LeaderState) -> Vec<u8>),
    /// A message from the impersonated node to the leader. All repeats use one connection, which must stay open.
    Message(fn(&LeaderState) -> Vec<u8>),
    /// A snapshot offer, each time on a new snapshot connection of the impersonated node.
    Offer(fn(&LeaderState) -> Vec<u8>),
    /// A function that sends the input to the given node itself.
    Custom(fn(&Impostor<'_>, &LeaderState, u64) -> Result<()>),
}

/// The leader's state when a case starts.
pub(crate) struct LeaderState {
    pub(crate) term: u64,
    pub(crate) commit: u64,
    pub(crate) leader: u64,
    /// The index of the last entry that the leader's snapshot covers.
    pub(crate) snapshot: u64,
}

/// An invalid input, and the labels under which the nodes must count its refusal.
pub(crate) struct Case {
    /// Describes what is wrong with the input.
    pub(crate) name: &'static str,
    /// What is refused: a connection, a frame, a message or a snapshot.
    pub(crate) what: &'static str,
    /// The `reason` label of `raft_refused_total`.
    pub(crate) reason: &'static str,
    pub(crate) input: Input,
}

impl Case {
    pub(crate) const fn new(
        name: &'static str,
        what: &'static str,
        reason: &'static str,
        input: Input,
    ) -> Self {
        Self {
            name,
            what,
            reason,
            input,
        }
    }

    /// Sends the input `times` times. Returns the number of refusals that were counted with the expected labels.
    pub(crate) fn run(
        &self,
        impostor: &Impostor<'_>,
        report: &mut Report,
        times: u64,
    ) -> Result<u64> {
        let counter = refusal_metric(self.what, self.reason);
        let before = sum_metric(impostor.replicas, &counter)?;
        // Keep the connection open until the node has read everything: a reset could discard unread data.
        let _open = match self.send(impostor, times) {
            Ok(open) => open,
            Err(error) => {
                report.fault(&format!("while sending {}: {error:#}", self.name));
                None
            }
        };
        let after = wait_for_metric(impostor.replicas, &counter, before + times)?;
        let counted = after - before;
        if counted != times {
            report.fault(&format!(
                "{}: sent {times} times, {counted} counted as refused ({}, reason {})",
                self.name, self.what, self.reason
            ));
        }
        Ok(counted.min(times))
    }

    fn send(&self, impostor: &Impostor<'_>, times: u64) -> Result<Option<TcpStream>> {
        let replicas = impostor.replicas;
        let leader = replicas.leader(Some(super::impostor::IMPERSONATED));
        let leader = leader.context("no leader")?.number;
        let status = replicas.slot(leader).status()?;
        let state = LeaderState {
            term: status.term,
            commit: status.commit,
            leader,
            snapshot: status.snapshot,
        };
        let nodes = impostor.nodes();
        let mut open: Option<TcpStream> = None;
        for number in 0..times as usize {
            let node = nodes[number % nodes.len()];
            let anonymous = || connect(replicas.slot(node).address);
            let (mut stream, bytes) = match self.input {
                Input::Raw(bytes) => (anonymous()?, bytes(node)),
                Input::Hello(change) => {
                    let mut hello = impostor.build_handshake(node);
                    change(&mut hello);
                    (anonymous()?, hello.frame(kind::HELLO))
                }
                Input::Frame(bytes) => (impostor.handshake(node, kind::HELLO)?, bytes(&state)),
                Input::Offer(bytes) => (
                    impostor.handshake(node, kind::SNAPSHOT_HELLO)?,
                    bytes(&state),
                ),
                Input::Message(bytes) => {
                    let stream = match &mut open {
                        Some(stream) => stream,
                        None => open.insert(impostor.handshake(leader, kind::HELLO)?),
                    };
                    send(stream, &bytes(&state));
                    continue;
                }
                Input::Custom(act) => {
                    act(impostor, &state, node)?;
                    continue;
                }
            };
            send(&mut stream, &bytes);
            wait_end(&mut stream)?;
        }
        Ok(open)
    }
}
