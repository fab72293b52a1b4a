//! Prepares a node that has no configured id: `lead` and `join`.
//!
//! Both are futures that complete once the node has an id. They hold the open data folder and the bound listener, and
//! [release them](super::attempt) when dropped. Only what has been written to disk by then remains.

pub(super) mod request;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use raft_core::membership::Configuration;
use raft_core::{ClusterId, NodeId};
use raft_net::{
    AddressProblem, ConnectionAttempt, Limits, Refusal, Tls, inquire, is_within_process,
};
use raft_storage::MetadataUpdate;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::request::{JoinAttempt, JoinListener, answer_inquiry};
use crate::config::step::Step;
use crate::error::join::ANSWER_ABOUT_TO_LEAD;
use crate::errors::JoinError;
use crate::group::membership::only_voter::CLUSTER_DETECTION_WAIT;
use crate::group::view::messages::inquiry::{
    InquiryAnswer, InquiryRequest, JoinRequest, MAX_ADDRESSES, Welcome,
};
use crate::machine::Machine;
use crate::node::attempt::ResourceGuard;
use crate::node::spawn::PreparedNode;
use crate::settings::ConfigError;
use crate::{Config, StartError};

/// How long a node waits for a DNS lookup. A restarted member waits equally long for another node to report the
/// members' addresses.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Resolves host names. A name can resolve to several nodes, including this one. Names that cannot be resolved are
/// kept, so that dialling them reports the error.
pub(super) async fn resolve_addresses(addresses: &[String]) -> Vec<String> {
    let mut lookups = Vec::new();
    for address in addresses.iter().take(MAX_ADDRESSES) {
        lookups.push(async move {
            if is_within_process(address) {
                return None;
            }
            raft_net::look_up(address, LOOKUP_TIMEOUT).await.ok()
        });
    }

    let mut all: Vec<String> = Vec::new();
    for (address, found) in addresses.iter().zip(join_all(lookups).await) {
        let found = match found {
            Some(resolved) => resolved.iter().map(ToString::to_string).collect(),
            None => vec![address.clone()],
        };
        for address in found {
            if !all.contains(&address) && all.len() < MAX_ADDRESSES {
                all.push(address);
            }
        }
    }
    all
}

/// Opens the data folder and binds the address. Also returns the id of the node if the folder belongs to a member.
pub(super) async fn prepare_node(
    config: Config,
    machine: Option<Box<dyn Machine>>,
    guard: ResourceGuard,
) -> Result<(PreparedNode, Option<NodeId>), StartError> {
    if let Some(id) = config.id {
        return Err(ConfigError::IdGiven { id }.into());
    }

    let prepared = PreparedNode::new(config, machine, guard).await?;
    let identity = &prepared.store.identity;
    // The data folder may have a node id from a configured list of peers without ever having taken part in a cluster.
    // Then nothing depends on that id, and the node gets a new one. This happens if a node that has lost its folder is
    // first started with the list.
    let node = if identity.known.is_some() {
        identity.node
    } else {
        None
    };
    Ok((prepared, node))
}

/// Waits until no connection has been refused because of a cluster secret or its user for the time `wait`. Such a
/// connection may come from a cluster that expects this node, and only one that is repeated until `limit` is an error: a
/// joining node gives up at its first refusal, but members keep dialling.
async fn wait_until_mismatches_end(
    mismatches: &mut watch::Receiver<Option<(SocketAddr, Refusal)>>,
    wait: Duration,
    limit: Duration,
) -> Result<(), JoinError> {
    let deadline = Instant::now() + wait + limit;
    let mut has_logged = false;

    while let Ok(Ok(())) = timeout(wait, mismatches.changed()).await {
        if !has_logged {
            has_logged = true;
            tracing::warn!(
                "creating no cluster while such connections continue, because a cluster may expect this node at its address"
            );
        }

        if let Some((remote, refusal)) = mismatches.borrow().clone()
            && Instant::now() >= deadline
        {
            return Err(JoinError::Refused {
                address: remote.ip().to_string(),
                refusal: Box::new(refusal),
            });
        }
    }
    Ok(())
}

pub(crate) async fn prepare_first_node(
    config: Config,
    machine: Option<Box<dyn Machine>>,
    guard: ResourceGuard,
) -> Result<(PreparedNode, NodeId), StartError> {
    let (mut prepared, node) = prepare_node(config, machine, guard).await?;
    if let Some(id) = node {
        return Ok((prepared, id));
    }

    // Reject a list of peers now, before the folder records a single-node cluster that would contradict the list.
    if let Some(&id) = prepared.addresses.keys().find(|id| id.0 != 1) {
        return Err(ConfigError::IdGiven { id }.into());
    }
    prepared.warn_of_join_settings();

    let incarnation = prepared.store.identity.incarnation;
    let mut listening = JoinListener::open(&mut prepared)?;
    let detect_cluster = async {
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
                    Some(inquiry) => {
                        answer_inquiry(inquiry, incarnation, false, ANSWER_ABOUT_TO_LEAD);
                    }
                    None => std::future::pending().await,
                },
            }
        }
    };

    let wait = CLUSTER_DETECTION_WAIT.max(prepared.config.election_timeout_min);
    let mismatches = &mut listening.access_mismatches;
    let detected = tokio::select! {
        biased;
        expected = detect_cluster => Err(expected),
        result = wait_until_mismatches_end(mismatches, wait, prepared.config.join_timeout) => result,
    };
    prepared.listener = Some(listening.listener.stop().await?);
    detected?;

    let id = NodeId(1);
    let mut known = Configuration::of([id]);
    let member = JoinRequest::from_config(&prepared.config, incarnation).member();
    known.about.insert(id, member);

    let members = known.clone();
    let (mut prepared, cluster) = prepared
        .on_machine_thread(move |node| node.store_first_state(&members))
        .await?;
    prepared.write_metadata(MetadataUpdate {
        node: Some(id),
        known: Some(known),
        cluster,
        ..MetadataUpdate::default()
    })?;
    Ok((prepared, id))
}

pub(crate) async fn join_cluster(
    config: Config,
    machine: Option<Box<dyn Machine>>,
    mut addresses: Vec<String>,
    guard: ResourceGuard,
) -> Result<(PreparedNode, NodeId), StartError> {
    // Ignore empty addresses, which result from a trailing separator in a list.
    addresses.retain(|address| !address.is_empty());
    let (mut prepared, node) = prepare_node(config, machine, guard).await?;
    prepared.config.join_addresses.clone_from(&addresses);
    if let Some(id) = node {
        find_members(&mut prepared, &addresses).await?;
        return Ok((prepared, id));
    }

    prepared.check_no_first_state()?;
    check_separators(&addresses)?;
    check_addresses(&addresses, prepared.config.advertised_address().as_deref())?;

    let listening = JoinListener::open(&mut prepared)?;
    let joining = JoinAttempt::new(&prepared, addresses);
    let (welcome, address, bound) = joining.run_until_admitted(listening).await?;
    prepared.listener = Some(bound);
    let id = record_admission(&mut prepared, &welcome, &address)?;
    Ok((prepared, id))
}

/// Checks the answer with which the leader at `address` has admitted this node, and records it. Returns the node's id.
pub(super) fn record_admission(
    prepared: &mut PreparedNode,
    welcome: &Welcome,
    address: &str,
) -> Result<NodeId, StartError> {
    let steps = prepared.config.steps;
    steps.reach(Step::JoinTold);

    let id = welcome.id();
    let cluster = welcome.cluster();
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

/// Refuses several addresses that are written as one. Only a new node checks this, so that a member still restarts with the
/// list that it had.
pub(super) fn check_separators(addresses: &[String]) -> Result<(), JoinError> {
    match addresses.iter().find(|address| address.contains(';')) {
        Some(address) => Err(JoinError::InvalidAddress {
            address: address.clone(),
            what: "separate the addresses with commas instead of semicolons".to_owned(),
        }),
        None => Ok(()),
    }
}

/// Fails if none of the addresses is valid, or if all of them are the address of this node.
fn check_addresses(addresses: &[String], own: Option<&str>) -> Result<(), JoinError> {
    use AddressProblem::{Form, Placeholder, Url};

    if let Some(address) = own
        && !addresses.is_empty()
        && addresses.iter().all(|other| other == address)
    {
        return Err(JoinError::InvalidAddress {
            address: address.to_owned(),
            what: "this is the address of the new node itself: give the address of a member"
                .to_owned(),
        });
    }

    let mut first = None;
    for address in addresses {
        let Some(what @ (Form | Placeholder | Url(_))) = AddressProblem::of(address) else {
            return Ok(());
        };
        first.get_or_insert_with(|| JoinError::InvalidAddress {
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
    let mut found = own.is_some_and(|own| addresses.contains(&own));
    let mut other = None;
    let answers = ask_for_nodes(addresses, ours, prepared.tls.as_ref(), LOOKUP_TIMEOUT).await;
    for (address, answer) in answers {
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
        let limits = Limits::default();
        let question = InquiryRequest::find_nodes(cluster).encode();
        match timeout(limit, inquire(&address, question, tls, &limits)).await {
            Ok(Ok(bytes)) => return Some((address, InquiryAnswer::decode(&bytes)?)),
            Ok(Err(error)) => tracing::debug!(address, "{error}"),
            Err(_) => tracing::debug!(address, "no answer"),
        }
        None
    };

    let resolved = resolve_addresses(addresses).await;
    let answers = join_all(resolved.into_iter().map(&ask)).await;
    answers.into_iter().flatten().collect()
}
