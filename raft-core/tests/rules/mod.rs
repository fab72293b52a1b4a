//! Tests of the protocol rules for rare situations, each in its simplest scenario. Most of these rules are one of
//! several conditions in the code, and could be removed without changing the output of any golden script.

mod elections;
mod membership;
mod reads;
mod refusals;
mod replication;
mod snapshots;
mod transfers;

use crate::support::node::Node;
use raft_core::membership::Change;
use raft_core::{
    Effect, HeartbeatResponse, Input, LogIndex, NodeId, OpenMessage, PreVoteResponse, Round,
};

/// Returns the messages to node `to` that are sent without waiting for a disk write.
fn sent_to(effects: &[Effect], to: u64) -> Vec<OpenMessage> {
    let sends = effects.iter().filter_map(|effect| match effect {
        Effect::Send { to: id, message } if id.0 == to => Some(message.clone()),
        _ => None,
    });
    sends.collect()
}

fn advance_ticks(node: &mut Node, ticks: u32) -> Vec<Effect> {
    (0..ticks).flat_map(|_| node.step(Input::Tick)).collect()
}

/// Delivers the response of node `from` to the last heartbeat in `effects`.
fn answer_heartbeat(node: &mut Node, from: u64, effects: &[Effect]) -> Vec<Effect> {
    let mut all = sent_to(effects, from).into_iter().rev();
    let round = all.find_map(|message| match message {
        OpenMessage::Heartbeat(heartbeat) => Some(heartbeat.round),
        _ => None,
    });
    answer_round(node, from, round.unwrap())
}

/// Delivers the response of node `from` to the heartbeat of `round`. Round 0 only shows that the sender is running.
fn answer_round(node: &mut Node, from: u64, round: Round) -> Vec<Effect> {
    let term = node.raft.term();
    let response = HeartbeatResponse { term, round };
    node.receive_open(from, OpenMessage::HeartbeatResponse(response))
}

/// Passes `count` ticks to a leader whose `followers` answer all heartbeats.
fn tick_leader(node: &mut Node, count: u32, followers: &[u64]) -> Vec<Effect> {
    let mut all = Vec::new();
    for _ in 0..count {
        let effects = node.step(Input::Tick);
        if sent_to(&effects, followers[0])
            .iter()
            .any(|message| matches!(message, OpenMessage::Heartbeat(_)))
        {
            for from in followers {
                all.extend(answer_heartbeat(node, *from, &effects));
            }
        }
        all.extend(effects);
    }
    all
}

fn grant_pre_vote(node: &mut Node, from: u64) -> Vec<Effect> {
    let term = node.raft.term().next();
    let response = PreVoteResponse {
        term,
        granted: true,
    };
    node.receive_open(from, OpenMessage::PreVoteResponse(response))
}

/// Changes the configuration, persists the new entry, and delivers acknowledgements from `voters`.
fn commit_change(node: &mut Node, change: Change, voters: &[u64]) -> Vec<Effect> {
    let effects = node.step(Input::ChangeMembership(change));
    commit_log(node, voters);
    effects
}

/// Writes the whole log, and lets `voters` acknowledge it.
fn commit_log(node: &mut Node, voters: &[u64]) {
    let last = node.raft.last().index;
    for voter in voters {
        node.acknowledge(*voter, last.0);
    }
    node.confirm_writes();
    assert!(node.raft.commit() >= last);
}

fn index(index: u64) -> LogIndex {
    LogIndex(index)
}

fn ids<const N: usize>(ids: [u64; N]) -> [NodeId; N] {
    ids.map(NodeId)
}
