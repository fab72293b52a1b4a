//! Starting a node that has no configured id: `lead` and `join`.
//!
//! Both are futures that complete once the node is running. They hold the open data folder and the bound listener, and
//! release them when dropped. Only what has been written to disk by then remains.

pub(super) mod request;

use std::time::Duration;

use actix::prelude::*;
use futures_util::future::join_all;
use raft_core::membership::Configuration;
use raft_core::{ClusterId, NodeId};
use raft_net::{AddressProblem, ConnectionAttempt, Limits, Tls, inquire, is_within_process};
use raft_storage::MetadataUpdate;
use tokio::time::timeout;

use self::request::{JoinAttempt, JoinListener, answer_inquiry};
use crate::config::step::Step;
use crate::error::join::ANSWER_ABOUT_TO_LEAD;
use crate::group::membership::joining::message::{
    InquiryAnswer, InquiryRequest, JoinRequest, MAX_ADDRESSES, Welcome,
};
use crate::group::only_voter::CLUSTER_DETECTION_WAIT;
use crate::machine::{BytesStateMachine, Machine};
use crate::node::spawn::PreparedNode;
use crate::{Config, ConfigError, JoinError, RaftActor, StartError};

/// How long a node waits for a DNS lookup. A restarted member waits equally long for another node to report the
/// members' addresses.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

impl RaftActor {
    /// Creates a cluster with this node as its first member, or continues with the cluster in the data folder. Other
    /// nodes then [`join`](Self::join). The node runs until [`Shutdown`](crate::Shutdown), as after
    /// [`spawn`](Self::spawn).
    ///
    /// **With an empty data folder, call this only once for each cluster, and by hand.** Each such call creates a new
    /// cluster, and an accidental second cluster splits your data. In scripts, use [`Config::cluster`] or call
    /// [`join`](Self::join), which also continue with an existing folder.
    ///
    /// The first node has the id 1. Before it creates the cluster, it listens for at least 1.5 s. If a node of an
    /// existing cluster connects in this time, the call fails, because this node probably belongs to that cluster and
    /// has lost its data folder.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), [`ConfigError::IdGiven`] if the configuration has an id, and
    /// [`JoinError::Expected`] if an existing cluster expects one of its members at this address.
    pub async fn lead(config: Config) -> Result<Addr<Self>, StartError> {
        start_as_first_node(config, None).await
    }

    /// Creates a cluster with a state machine, or continues with the cluster in the data folder; see
    /// [`lead`](Self::lead) and [`spawn_with`](Self::spawn_with).
    ///
    /// # Errors
    /// Those of [`lead`](Self::lead) and [`spawn_with`](Self::spawn_with).
    pub async fn lead_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        start_as_first_node(config, Some(Box::new(machine))).await
    }

    /// Joins the cluster of the members at `addresses` (`host:port`), or continues with the cluster in the data folder.
    /// One reachable member is enough. A host name can resolve to several members. The node runs until
    /// [`Shutdown`](crate::Shutdown), as after [`spawn`](Self::spawn).
    ///
    /// The leader assigns a new id to the node. This returns when the membership is committed and recorded on the
    /// node's disk. The node then receives the log as a learner; see
    /// [when it becomes a voter](crate::ChangeMembership::promote).
    ///
    /// Without addresses, the node waits until a member adds it with [`Invite`](crate::Invite). If the call is
    /// interrupted, repeat it with the same configuration.
    ///
    /// Whenever the running node cannot reach a member, it asks at `addresses` every few seconds whether that member
    /// has moved.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), and [`JoinError`].
    pub async fn join<A: Into<String>>(
        config: Config,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Addr<Self>, StartError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        join_cluster(config, None, addresses).await
    }

    /// Joins a cluster with a state machine, or continues with the cluster in the data folder; see [`join`](Self::join)
    /// and [`spawn_with`](Self::spawn_with).
    ///
    /// # Errors
    /// Those of [`join`](Self::join) and [`spawn_with`](Self::spawn_with).
    pub async fn join_with<A: Into<String>>(
        config: Config,
        addresses: impl IntoIterator<Item = A>,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        join_cluster(config, Some(Box::new(machine)), addresses).await
    }
}

/// Resolves host names. A name can resolve to several nodes, including this one. Names that cannot be resolved are
/// kept, so that dialling them reports the error.
pub(super) async fn resolve_addresses(addresses: &[String]) -> Vec<String> {
    let mut lookups = Vec::new();
    for address in addresses.iter().take(MAX_ADDRESSES) {
        lookups.push(async move {
            match is_within_process(address) {
                true => None,
                false => raft_net::look_up(address, LOOKUP_TIMEOUT).await.ok(),
            }
        });
    }
    let mut all: Vec<String> = Vec::new();
    for (address, found) in addresses.iter().zip(join_all(lookups).await) {
        let found: Vec<_> = found.map_or_else(
            || vec![address.clone()],
            |all| all.iter().map(ToString::to_string).collect(),
        );
        for address in found {
            if !all.contains(&address) && all.len() < MAX_ADDRESSES {
                all.push(address);
            }
        }
    }
    all
}

/// Opens the data folder and binds the address. Also returns the id of the node if the folder belongs to a member.
pub(super) fn prepare_node(
    config: Config,
    machine: Option<Box<dyn Machine>>,
) -> Result<(PreparedNode, Option<NodeId>), StartError> {
    if let Some(id) = config.id {
        return Err(ConfigError::IdGiven { id }.into());
    }
    let prepared = PreparedNode::new(config, machine)?;
    let identity = &prepared.store.identity;
    // The data folder may have a node id from a configured list of peers without ever having taken part in a cluster.
    // Then nothing depends on that id, and the node gets a new one. This happens if a node that has lost its folder is
    // first started with the list.
    let node = identity.node.filter(|_| identity.known.is_some());
    Ok((prepared, node))
}

pub(super) async fn start_as_first_node(
    config: Config,
    machine: Option<Box<dyn Machine>>,
) -> Result<Addr<RaftActor>, StartError> {
    let (mut prepared, node) = prepare_node(config, machine)?;
    if let Some(id) = node {
        return prepared.start(id);
    }
    // Reject a list of peers now, before the folder records a single-node cluster that would contradict the list.
    if let Some(&id) = prepared.addresses.keys().find(|id| id.0 != 1) {
        return Err(ConfigError::IdGiven { id }.into());
    }
    prepared.warn_of_join_settings();
    let incarnation = prepared.store.identity.incarnation;
    let mut listening = JoinListener::open(&mut prepared)?;
    let expected = timeout(
        CLUSTER_DETECTION_WAIT.max(prepared.config.election_timeout_min),
        async {
            loop {
                tokio::select! {
                    connection_attempts = listening.connection_attempts.recv() => match connection_attempts {
                        Some(ConnectionAttempt { from, to: node, cluster: Some(cluster), .. }) => {
                            return JoinError::Expected { from, node, cluster };
                        }
                        Some(_) => {}
                        None => std::future::pending().await,
                    },
                    inquiry = listening.inquiries.recv() => match inquiry {
                        Some(inquiry) => drop(answer_inquiry(inquiry, incarnation, false, ANSWER_ABOUT_TO_LEAD)),
                        None => std::future::pending().await,
                    },
                }
            }
        },
    );
    let expected = expected.await;
    prepared.listener = Some(listening.listener.stop().await);
    if let Ok(error) = expected {
        return Err(error.into());
    }
    let id = NodeId(1);
    let mut known = Configuration::of([id]);
    let member = JoinRequest::from_config(&prepared.config, incarnation).member();
    known.about.insert(id, member);
    let cluster = prepared.store_first_state(&known)?;
    prepared.write_metadata(MetadataUpdate {
        node: Some(id),
        known: Some(known),
        cluster,
        ..MetadataUpdate::default()
    })?;
    prepared.start(id)
}

pub(super) async fn join_cluster(
    config: Config,
    machine: Option<Box<dyn Machine>>,
    mut addresses: Vec<String>,
) -> Result<Addr<RaftActor>, StartError> {
    // Ignore empty addresses, which result from a trailing separator in a list.
    addresses.retain(|address| !address.is_empty());
    let (mut prepared, node) = prepare_node(config, machine)?;
    prepared.config.join_addresses.clone_from(&addresses);
    if let Some(id) = node {
        return continue_as_member(prepared, id).await;
    }
    prepared.check_no_first_state()?;
    check_addresses(&addresses, prepared.config.advertised_address().as_deref())?;
    let listening = JoinListener::open(&mut prepared)?;
    let joining = JoinAttempt::new(&prepared, addresses);
    let (welcome, address, bound) = joining.run_until_admitted(listening).await?;
    prepared.listener = Some(bound);
    let id = record_admission(&mut prepared, &welcome, &address)?;
    prepared.start(id)
}

/// Starts the member `id`, after asking at its join addresses where the other members are.
async fn continue_as_member(
    mut prepared: PreparedNode,
    id: NodeId,
) -> Result<Addr<RaftActor>, StartError> {
    let addresses = prepared.config.join_addresses.clone();
    find_members(&mut prepared, &addresses).await?;
    prepared.start(id)
}

/// Checks the answer with which the leader at `address` has admitted this node, and records it. Returns the node's id.
pub(super) fn record_admission(
    prepared: &mut PreparedNode,
    welcome: &Welcome,
    address: &str,
) -> Result<NodeId, StartError> {
    let steps = prepared.config.steps;
    steps.reach(Step::JoinTold);
    let (id, cluster) = (welcome.id(), welcome.cluster());
    let malformed = |what: &str| JoinError::Malformed {
        address: address.to_owned(),
        what: what.to_owned(),
    };
    let known = welcome
        .configuration_to_record()
        .ok_or_else(|| malformed("its list of members is invalid"))?;
    let incarnation = prepared.store.identity.incarnation;
    let about = known.about.get(&id).and_then(|about| about.incarnation);
    if about != Some(incarnation) {
        return Err(malformed("its list of members does not contain this node").into());
    }
    if known.validate().is_some() {
        return Err(malformed("its cluster has no voters").into());
    }
    tracing::info!(node = %id, %cluster, "joined the cluster through {address}");
    prepared.write_metadata(MetadataUpdate {
        node: Some(id),
        known: Some(known),
        cluster: Some(cluster),
        ..MetadataUpdate::default()
    })?;
    steps.reach(Step::JoinRecorded);
    Ok(id)
}

/// Fails if none of the addresses is valid, or if all of them are the address of this node.
fn check_addresses(addresses: &[String], own: Option<&str>) -> Result<(), JoinError> {
    if let Some(address) = own
        && !addresses.is_empty()
        && addresses.iter().all(|other| other == address)
    {
        return Err(JoinError::Malformed {
            address: address.to_owned(),
            what: "this is the address of the new node itself: give the address of a member"
                .to_owned(),
        });
    }
    let mut first = None;
    for address in addresses {
        let problem = AddressProblem::of(address);
        let Some(what) = problem.filter(|problem| {
            use AddressProblem::{Form, Placeholder, Url};
            matches!(problem, Form | Placeholder | Url(_))
        }) else {
            return Ok(());
        };
        first.get_or_insert_with(|| JoinError::Malformed {
            address: address.clone(),
            what: format!("the address {what}"),
        });
    }
    first.map_or(Ok(()), Err)
}

/// Asks for the current addresses of this cluster's nodes. Fails only if a node of another cluster answers and no node
/// of this cluster does. If this node's own address is listed, that counts as an answer from this cluster.
async fn find_members(prepared: &mut PreparedNode, addresses: &[String]) -> Result<(), StartError> {
    let Some(ours) = prepared.store.identity.cluster else {
        return Ok(());
    };
    let own = prepared.config.advertised_address();
    let (mut found, mut other) = (own.is_some_and(|own| addresses.contains(&own)), None);
    for (address, answer) in
        ask_for_nodes(addresses, ours, prepared.tls.as_ref(), LOOKUP_TIMEOUT).await
    {
        match answer {
            InquiryAnswer::Nodes(nodes) => {
                found = true;
                let nodes = nodes.into_iter().map(|(id, at)| (NodeId(id), at));
                prepared.found.extend(nodes.take(MAX_ADDRESSES));
            }
            InquiryAnswer::Other => other = Some(JoinError::OtherCluster { address, ours }),
            _ => {}
        }
    }
    match other {
        Some(error) if !found => Err(error.into()),
        _ => Ok(()),
    }
}

/// Asks all nodes to which `addresses` resolve for the addresses of the nodes of `cluster`. Returns the answers that
/// arrive within `limit`, each with the address of its sender.
pub(super) async fn ask_for_nodes(
    addresses: &[String],
    cluster: ClusterId,
    tls: Option<&Tls>,
    limit: Duration,
) -> Vec<(String, InquiryAnswer)> {
    let ask = async |address: String| {
        let (limits, question) = (
            Limits::default(),
            InquiryRequest::find_nodes(cluster).encode(),
        );
        match timeout(limit, inquire(&address, question, tls, &limits)).await {
            Ok(Ok(bytes)) => return Some((address, InquiryAnswer::decode(&bytes)?)),
            Ok(Err(error)) => tracing::debug!(address, "{error}"),
            Err(_) => tracing::debug!(address, "no answer"),
        }
        None
    };
    let answers = join_all(resolve_addresses(addresses).await.into_iter().map(&ask)).await;
    answers.into_iter().flatten().collect()
}
