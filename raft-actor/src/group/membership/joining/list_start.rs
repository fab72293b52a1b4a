//! Decides how a node starts from a list of addresses ([`Config::cluster`]): it continues, joins, founds a cluster or
//! waits. This module has no I/O. `node/list_start.rs` asks the listed nodes in rounds, and carries out the decisions.
//!
//! When all listed nodes are empty and have the same list, the first one in the sorted list records the *founders*: the
//! id, data folder, address and TLS name of each listed node. The others copy this record.
//!
//! The handshakes of `formation.rs` cannot do this. There, each node records the folders that it has seen, so the loss
//! of a folder can leave two different records, and a majority can commit before the last node has recorded anything.
//!
//! Invariants:
//! - A folder records founders at most once, and only if it is one of them. Until then it has no id, and can join.
//! - No founder starts Raft before every other founder has the same record or has lost its folder. So a listed node
//!   that keeps its folder has recorded every cluster that is founded, and there is only one.
//! - No cluster is founded while a listed node has a [`founding_obstacle`](ListStart::founding_obstacle).
//! - A node that has replaced a founder's folder is not a founder. It joins when the others have started Raft.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::membership::Configuration;
use raft_core::{Incarnation, NodeId, Term};
use raft_storage::{MetadataUpdate, OpenedStore};

use super::member_with;
use crate::Config;
use crate::group::view::messages::inquiry::{
    InquiryAnswer, InquiryRequest, JoinRequest, StartReport,
};

/// Two reasons for which every new cluster waits briefly.
pub(crate) const WAIT_FOR_FIRST_NODE: &str =
    "it is the first in the sorted list, and creates the cluster when it reaches all listed nodes";
pub(crate) const WAIT_FOR_RECORD: &str = "it has not recorded the initial members yet";

/// For each address that was asked in one round, the answer or the reason why there is none.
pub(crate) type SurveyAnswers = BTreeMap<String, Result<InquiryAnswer, String>>;

/// What a node does after a round of questions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StartDecision {
    /// Start Raft with this id, which the folder has recorded.
    Continue(NodeId),
    /// Ask to join once at each of these addresses. If the node is not admitted, begin the next round.
    Join(Vec<String>),
    /// Write this record before answering another question, and begin the next round.
    Found(Box<MetadataUpdate>),
    /// Begin the next round after a pause. The map says for which addresses the node waits, and why.
    Wait(BTreeMap<String, String>),
}

/// The state of a node that starts from a list and has not taken part in a cluster yet.
#[derive(Debug)]
pub(crate) struct ListStart {
    list: BTreeSet<String>,
    own: JoinRequest,
    founders: Option<Configuration>,
    /// The folder with which the first listed node has asked this node since the last decision.
    first_node_folder: Option<Incarnation>,
    /// The reason why this node must not become a founder, if members that are not listed may still run a cluster. The
    /// node can still join a cluster.
    pub(crate) founding_obstacle: Option<String>,
}

impl ListStart {
    /// Returns `None` if the folder has taken part in a cluster. The node then continues without asking.
    pub(crate) fn new(config: &Config, list: &[String], store: &OpenedStore) -> Option<Self> {
        let identity = &store.identity;
        let is_new = identity.cluster.is_none() && store.recovered.hard_state.term == Term(0);
        if !is_new && identity.known.is_some() {
            return None;
        }

        Some(Self {
            list: list.iter().cloned().collect(),
            own: JoinRequest::from_config(config, identity.incarnation),
            founders: identity.known.clone(),
            first_node_folder: None,
            founding_obstacle: None,
        })
    }

    pub(crate) fn is_listed(&self) -> bool {
        self.list.contains(&self.own.address)
    }

    /// The addresses to ask in each round.
    pub(crate) fn other_addresses(&self) -> Vec<String> {
        self.list
            .iter()
            .filter(|address| **address != self.own.address)
            .cloned()
            .collect()
    }

    pub(crate) fn question(&self) -> InquiryRequest {
        InquiryRequest::Survey(self.own.clone())
    }

    /// Answers the question of another node.
    pub(crate) fn answer(&mut self, asker: &JoinRequest) -> InquiryAnswer {
        if self.list.first() == Some(&asker.address) {
            self.first_node_folder = Some(asker.incarnation());
        }

        let founders = self.founders.as_ref();
        if founders.is_none()
            && let Some(why) = &self.founding_obstacle
        {
            return InquiryAnswer::retry_after(200, why);
        }

        InquiryAnswer::Starting(StartReport {
            node: self.own.clone(),
            list: self.list.clone(),
            founders: founders.map(|founders| founders.encode().to_vec().into()),
        })
    }

    /// Decides from the answers of one round. The round must have begun after the previous decision.
    pub(crate) fn decide(&mut self, answers: &SurveyAnswers) -> StartDecision {
        let own_id = |founders: &Configuration| member_with(self.own.incarnation(), founders);
        let id = self.founders.as_ref().and_then(own_id);

        let mut reports = BTreeMap::new();
        let mut members = vec![];
        let mut awaited = BTreeMap::new();
        for address in self.other_addresses() {
            let why = match answers.get(&address) {
                Some(Ok(InquiryAnswer::InCluster { knows_asker })) => {
                    if *knows_asker && let Some(id) = id {
                        return StartDecision::Continue(id);
                    }
                    members.push(address.clone());
                    "it belongs to another cluster: to join that one, empty this node's data folder"
                        .to_owned()
                }
                Some(Ok(InquiryAnswer::Starting(report))) => match self.check(&address, report) {
                    Ok(()) => {
                        reports.insert(address, report);
                        continue;
                    }
                    Err(why) => why,
                },
                Some(Ok(InquiryAnswer::Wait { why, .. }) | Err(why)) => why.clone(),
                _ => "it has not answered the question".to_owned(),
            };
            awaited.insert(address, why);
        }

        self.first_node_folder = None;
        match (&self.founders, id) {
            (Some(founders), Some(id)) => await_founders(id, founders, &reports, awaited),
            _ if !self.is_listed() => StartDecision::Join(self.other_addresses()),
            _ if !members.is_empty() => StartDecision::Join(members),
            _ => self.try_to_found(&reports, awaited),
        }
    }

    /// Checks that this node can found a cluster with the node that has answered at `address`.
    fn check(&self, address: &String, report: &StartReport) -> Result<(), String> {
        let node = &report.node;
        if node.address != *address {
            let own = &node.address;
            return Err(format!(
                "it gives its address as {own}: write that address in the same way in its settings and in the list"
            ));
        }

        if report.list != self.list {
            let list = report.list.iter().cloned().collect::<Vec<_>>().join(",");
            return Err(format!(
                "it has another list, {list}: use the same list on every node"
            ));
        }

        // The first node has been emptied since it answered, and may found a cluster because this node is empty.
        let is_outdated = |folder| folder != node.incarnation();
        if self.list.first() == Some(address) && self.first_node_folder.is_some_and(is_outdated) {
            return Err("its data folder has just changed".to_owned());
        }
        Ok(())
    }

    /// Decides for a listed node that has no record, while no listed node is known to belong to a cluster.
    fn try_to_found(
        &mut self,
        reports: &BTreeMap<String, &StartReport>,
        mut awaited: BTreeMap<String, String>,
    ) -> StartDecision {
        if let Some(why) = &self.founding_obstacle {
            awaited.insert(self.own.address.clone(), why.clone());
            return StartDecision::Wait(awaited);
        }

        let mut tls_names = BTreeSet::from([&self.own.tls_name]);
        for (address, report) in reports {
            let name = &report.node.tls_name;
            let why = match report.founders() {
                Some(founders) if member_with(self.own.incarnation(), &founders).is_some() => {
                    return self.record(founders);
                }
                Some(_) => {
                    "it creates a cluster without this data folder, so this node joins afterwards"
                        .to_owned()
                }
                None if !name.is_empty() && !tls_names.insert(name) => {
                    format!(
                        "another listed node also has the TLS name {name}: each node needs its own"
                    )
                }
                None => continue,
            };
            awaited.insert(address.clone(), why);
        }

        if awaited.is_empty()
            && let Some(first) = self.list.first()
            && *first != self.own.address
        {
            awaited.insert(first.clone(), WAIT_FOR_FIRST_NODE.to_owned());
        }
        if !awaited.is_empty() {
            return StartDecision::Wait(awaited);
        }

        let nodes = std::iter::once(&self.own).chain(reports.values().map(|report| &report.node));
        let about: BTreeMap<_, _> = (1..)
            .map(NodeId)
            .zip(nodes.map(JoinRequest::member))
            .collect();
        let mut founders = Configuration::of(about.keys().copied());
        founders.about = about;
        self.record(founders)
    }

    fn record(&mut self, founders: Configuration) -> StartDecision {
        self.founders = Some(founders.clone());
        StartDecision::Found(Box::new(MetadataUpdate {
            node: member_with(self.own.incarnation(), &founders),
            known: Some(founders),
            ..MetadataUpdate::default()
        }))
    }
}

/// Decides for the founder `id`, while no listed node is known to have started Raft. `problems` says why the other
/// listed nodes have no report.
fn await_founders(
    id: NodeId,
    founders: &Configuration,
    reports: &BTreeMap<String, &StartReport>,
    mut problems: BTreeMap<String, String>,
) -> StartDecision {
    let mut awaited = BTreeMap::new();
    for (_, founder) in founders.about.iter().filter(|(other, _)| **other != id) {
        let address = &founder.address;
        let why = match reports.get(address).map(|at| (&at.node, at.founders())) {
            Some((node, _)) if Some(node.incarnation()) != founder.incarnation => continue,
            Some((_, Some(theirs))) if theirs.folders() == founders.folders() => continue,
            Some((_, Some(_))) => {
                "it has recorded other initial members: check with `raftctl log status` which of the two data folders \
                 has no entries, and empty only that one"
            }
            Some((_, None)) => WAIT_FOR_RECORD,
            None => "it is an initial member, but not in the list: use the original list",
        };
        let why = problems.remove(address).unwrap_or_else(|| why.to_owned());
        awaited.insert(address.clone(), why);
    }

    if awaited.is_empty() {
        StartDecision::Continue(id)
    } else {
        StartDecision::Wait(awaited)
    }
}

#[cfg(test)]
mod tests;
