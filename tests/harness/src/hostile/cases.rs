//! A test case consists of an input that is sent a hundred times, and the expected reason for refusing it.

use std::net::TcpStream;

use anyhow::Result;

use super::forge::{Handshake, connect, kind, read_to_eof, send};
use super::impostor::{Impostor, refusal_metric, sum_metric, wait_for_metric};
use crate::report::Report;

/// How the input of a case is generated and sent.
pub(crate) enum Input {
    /// Sends the bytes that the function returns, each time on a new connection without a handshake.
    RawBytes(fn(u64) -> Vec<u8>),
    /// The impersonated node's `Hello`, modified by this function and sent on a new connection each time.
    ModifiedHello(fn(&mut Handshake)),
    /// Sends a frame, each time on a new connection that is opened as the impersonated node. The receiver must close
    /// the connection.
    Frame(fn(&LeaderState) -> Vec<u8>),
    /// A message from the impersonated node to the leader. All repeats use one connection, which must stay open.
    Message(fn(&LeaderState) -> Vec<u8>),
    /// Sends a snapshot offer, each time on a new snapshot connection that is opened as the impersonated node.
    SnapshotOffer(fn(&LeaderState) -> Vec<u8>),
    /// Calls a function that connects to the node with the given id and sends the input.
    Custom(fn(&Impostor<'_>, &LeaderState, u64) -> Result<()>),
}

/// The leader's state at the start of a test case. The invalid messages are built from it.
pub(crate) struct LeaderState {
    pub(crate) term: u64,
    pub(crate) commit: u64,
    pub(crate) leader_id: u64,
    /// The index of the last entry that the leader's snapshot covers.
    pub(crate) snapshot_index: u64,
}

/// An invalid input, and the labels under which the nodes must count its refusal.
pub(crate) struct Case {
    /// Describes what is wrong with the input.
    pub(crate) name: &'static str,
    /// The `what` label of `raft_refused_total`, which says what is refused: a connection, a frame, a message or a
    /// snapshot.
    pub(crate) what_label: &'static str,
    /// The `reason` label of `raft_refused_total`.
    pub(crate) reason_label: &'static str,
    pub(crate) input: Input,
}

impl Case {
    pub(crate) const fn new(
        name: &'static str,
        what_label: &'static str,
        reason_label: &'static str,
        input: Input,
    ) -> Self {
        Self {
            name,
            what_label,
            reason_label,
            input,
        }
    }

    /// Sends the input `times` times. Returns the number of refusals that were counted with the expected labels.
    pub(crate) fn send_and_count_refusals(
        &self,
        impostor: &Impostor<'_>,
        report: &mut Report,
        times: u64,
    ) -> Result<u64> {
        let counter = refusal_metric(self.what_label, self.reason_label);
        let before = sum_metric(impostor.replicas, &counter)?;
        // Keep the connection open until the node has read everything: a reset could discard unread data.
        let _open = match self.send_repeatedly(impostor, times) {
            Ok(open) => open,
            Err(error) => {
                report.record_fault(&format!("while sending {}: {error:#}", self.name));
                None
            }
        };
        let after = wait_for_metric(impostor.replicas, &counter, before + times)?;
        let counted = after - before;
        if counted != times {
            report.record_fault(&format!(
                "{}: sent {times} times, {counted} counted as refused ({}, reason {})",
                self.name, self.what_label, self.reason_label
            ));
        }
        Ok(counted.min(times))
    }

    fn send_repeatedly(&self, impostor: &Impostor<'_>, times: u64) -> Result<Option<TcpStream>> {
        let replicas = impostor.replicas;
        let leader_id = replicas.wait_leader()?.number;
        let status = replicas.replica(leader_id).status()?;
        let state = LeaderState {
            term: status.term,
            commit: status.commit,
            leader_id,
            snapshot_index: status.snapshot,
        };

        let nodes = impostor.target_ids();
        let mut open: Option<TcpStream> = None;
        for number in 0..times as usize {
            let node = nodes[number % nodes.len()];
            let anonymous = || connect(replicas.replica(node).address);
            let (mut stream, bytes) = match self.input {
                Input::RawBytes(bytes) => (anonymous()?, bytes(node)),
                Input::ModifiedHello(change) => {
                    let mut hello = impostor.build_handshake(node);
                    change(&mut hello);
                    (anonymous()?, hello.to_frame(kind::HELLO))
                }
                Input::Frame(bytes) => (
                    impostor.connect_and_handshake(node, kind::HELLO)?,
                    bytes(&state),
                ),
                Input::SnapshotOffer(bytes) => (
                    impostor.connect_and_handshake(node, kind::SNAPSHOT_HELLO)?,
                    bytes(&state),
                ),
                Input::Message(bytes) => {
                    let stream = match &mut open {
                        Some(stream) => stream,
                        None => {
                            open.insert(impostor.connect_and_handshake(leader_id, kind::HELLO)?)
                        }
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
            read_to_eof(&mut stream)?;
        }
        Ok(open)
    }
}
