//! Starts a node from a list of addresses: asks the listed nodes in rounds, and carries out what [`ListStart`] decides.
//!
//! Invariant: one task asks and answers, and it does not yield between a decision and its record. So no answer reports
//! founders that are not on the disk.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use raft_core::{ClusterId, NodeId};
use raft_net::{AddressProblem, ConnectionAttempt, Limits, Tls, inquire};
use tokio::time::{Instant, sleep};

use super::attempt::ResourceGuard;
use super::join::request::{JoinAttempt, JoinListener, NextStep, RETRY_PAUSE, answer_inquiry};
use super::join::{check_separators, prepare_node, record_admission};
use super::spawn::PreparedNode;
use crate::errors::JoinError;
use crate::group::membership::joining::list_start::{
    ListStart, StartDecision, WAIT_FOR_FIRST_NODE, WAIT_FOR_RECORD,
};
use crate::group::membership::only_voter::CLUSTER_DETECTION_WAIT;
use crate::group::view::messages::inquiry::{InquiryAnswer, InquiryRequest, MAX_ADDRESSES};
use crate::group::view::messages::intent::Intent;
use crate::machine::Machine;
use crate::{Config, StartError};

/// How often a node repeats in its log for which nodes it waits.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);
/// The reply to a join request while this node starts.
const ANSWER_STARTING: &str = "it starts from a list of addresses, and is in no cluster yet";
/// Why a node creates no cluster during [`CLUSTER_DETECTION_WAIT`].
const OBSTACLE_LISTENING: &str = "it has just started, and checks whether a cluster expects it";
/// Why a node creates no cluster for that time after it has refused a connection because of a cluster secret or a user.
const OBSTACLE_ACCESS: &str = "it creates no new cluster while it refuses nodes with another secret or user, because they may \
                               be a cluster that expects it";

pub(super) async fn prepare_from_list(
    config: Config,
    machine: Option<Box<dyn Machine>>,
    list: Vec<String>,
    guard: ResourceGuard,
) -> Result<(PreparedNode, NodeId), StartError> {
    check_list(&list)?;
    let (mut prepared, node) = prepare_node(config, machine, guard).await?;
    prepared.check_no_first_state()?;

    let own = prepared.config.advertised_address().unwrap_or_default();
    prepared.config.join_addresses.clone_from(&list);
    let Some(mut start) = ListStart::new(&prepared.config, &list, &prepared.store) else {
        // The running node asks the listed nodes if it cannot reach a member.
        return Ok((prepared, node.unwrap_or_default()));
    };
    if prepared.store.identity.known.is_none() {
        check_separators(&list)?;
        check_no_duplicate(&list)?;
    }
    if !start.is_listed() {
        tracing::warn!(
            "the address of this node, {own}, is not in the list {}, so this node can only join an existing cluster: \
             if it is one of the listed nodes, write its address in the same way",
            list.join(",")
        );
    } else if node.is_none() {
        check_tls_name(&prepared)?;
    }

    start.founding_obstacle = Some(OBSTACLE_LISTENING.to_owned());
    let start = RefCell::new(start);
    let intent = Intent::of(&prepared.config);
    let incarnation = prepared.store.identity.incarnation;
    let mut listening = JoinListener::open(&mut prepared)?;
    let joining = JoinAttempt::new(&prepared, Vec::new());
    let expected_by = joining.expected_by.clone();

    let answer_others = async {
        let mut detection_wait = pin!(sleep(CLUSTER_DETECTION_WAIT).fuse());
        loop {
            tokio::select! {
                biased;
                Some(attempt) = listening.connection_attempts.recv() => {
                    // The obstacle is never removed: if the members stop connecting, they may only be restarting.
                    if let Some(cluster) = attempt.cluster {
                        let previous = expected_by.send_replace(Some(cluster));
                        if previous.is_none() {
                            start.borrow_mut().founding_obstacle = Some(describe_attempt(&attempt, cluster));
                        }
                    }
                }
                // This obstacle ends, because the other side may be a listed node whose secret or user is then corrected.
                Ok(()) = listening.access_mismatches.changed() => if expected_by.borrow().is_none() {
                    start.borrow_mut().founding_obstacle = Some(OBSTACLE_ACCESS.to_owned());
                    detection_wait.set(sleep(CLUSTER_DETECTION_WAIT).fuse());
                },
                () = &mut detection_wait => if expected_by.borrow().is_none() {
                    start.borrow_mut().founding_obstacle = None;
                },
                Some(inquiry) = listening.inquiries.recv() => match InquiryRequest::decode(&inquiry.data) {
                    Some(InquiryRequest::Survey(asker)) => {
                        let answer = start.borrow_mut().answer(&asker);
                        // Sending fails only if the other node has stopped waiting.
                        let _ = inquiry.reply.send(Ok(answer.encode_with_intent(&intent)));
                    }
                    _ => {
                        answer_inquiry(inquiry, incarnation, false, ANSWER_STARTING);
                    }
                },
            }
        }
    };

    let id = tokio::select! {
        id = become_member(&start, joining, &mut prepared) => id,
        never = answer_others => never,
    };
    prepared.listener = Some(listening.listener.stop().await?);
    Ok((prepared, id?))
}

/// Explains that this node creates no cluster, because a member of `cluster` has tried to connect to it.
fn describe_attempt(attempt: &ConnectionAttempt, cluster: ClusterId) -> String {
    let from = attempt.from;
    let host = attempt.remote.ip();
    let to = attempt.to;
    format!(
        "it creates no new cluster, because node {from} (on {host}) of cluster {cluster} expects node {to} at this \
         address: to join that cluster, list the addresses of its members. If that cluster no longer runs, restart the \
         node at this address"
    )
}

/// Runs rounds until this node may start Raft. Returns its id, which is recorded in its folder.
async fn become_member(
    start: &RefCell<ListStart>,
    mut joining: JoinAttempt,
    prepared: &mut PreparedNode,
) -> Result<NodeId, StartError> {
    let question = start.borrow().question();
    let addresses = start.borrow().other_addresses();
    let own = prepared.config.advertised_address().unwrap_or_default();
    let intent = Intent::of(&prepared.config);
    joining.waits_until_reachable = true;

    let mut wait_log = WaitLog::new(own);
    loop {
        let tls = prepared.tls.as_ref();
        let answers = join_all(addresses.iter().map(|at| ask(at, &question, tls, &intent))).await;
        let answers = addresses.iter().cloned().zip(answers).collect();

        let decision = start.borrow_mut().decide(&answers);
        match decision {
            StartDecision::Continue(id) => return Ok(id),
            StartDecision::Found(record) => {
                let id = record.node.unwrap_or_default();
                prepared.warn_of_join_settings();
                prepared.write_metadata(*record)?;
                tracing::debug!("all listed nodes are empty: creating a cluster as node {id}");
            }
            StartDecision::Join(members) => match joining.ask_each(&members).await? {
                NextStep::Admitted(welcome, address) => {
                    return record_admission(prepared, &welcome, &address);
                }
                _ => sleep(RETRY_PAUSE).await,
            },
            StartDecision::Wait(awaited) => {
                wait_log.log(awaited);
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Logs for which nodes this node waits, when that changes and every [`REMINDER_INTERVAL`].
struct WaitLog {
    own_address: String,
    /// The reason for each awaited address in the previous round.
    previous: BTreeMap<String, String>,
    /// The reasons that were logged, and still hold.
    logged: BTreeMap<String, String>,
    reminded_at: Instant,
}

impl WaitLog {
    fn new(own_address: String) -> Self {
        Self {
            own_address,
            previous: BTreeMap::new(),
            logged: BTreeMap::new(),
            reminded_at: Instant::now(),
        }
    }

    fn log(&mut self, awaited: BTreeMap<String, String>) {
        let is_reminder = self.reminded_at.elapsed() >= REMINDER_INTERVAL;
        if is_reminder {
            self.logged.clear();
            self.reminded_at = Instant::now();
        }
        self.logged
            .retain(|address, why| awaited.get(address) == Some(why));

        for (address, why) in &awaited {
            if self.logged.contains_key(address) || why == OBSTACLE_LISTENING {
                continue;
            }

            // A reason can end at once. For example, a node closes its connections when it starts Raft.
            let is_new = self.previous.get(address) != Some(why);
            // These steps of every first start matter only if they do not end.
            let is_routine = why == WAIT_FOR_FIRST_NODE || why == WAIT_FOR_RECORD;

            if *address == self.own_address {
                tracing::warn!("this node waits at {address}: {why}");
            } else if is_reminder || !(is_new || is_routine) {
                tracing::info!("waiting for {address}: {why}");
            } else {
                if is_new {
                    tracing::debug!("waiting for {address}: {why}");
                }
                continue;
            }
            self.logged.insert(address.clone(), why.clone());
        }
        self.previous = awaited;
    }
}

async fn ask(
    address: &str,
    question: &InquiryRequest,
    tls: Option<&Tls>,
    intent: &Intent,
) -> Result<InquiryAnswer, String> {
    match inquire(address, question.encode(), tls, &Limits::default()).await {
        Ok(bytes) => match InquiryAnswer::decode_with_intent(&bytes) {
            Some((answer @ InquiryAnswer::Starting(_), theirs)) => {
                intent.check(&theirs).map(|()| answer)
            }
            // The intent of a running node is checked later, before this node asks to join.
            Some((answer, _)) => Ok(answer),
            None => Err("its answer is invalid".to_owned()),
        },
        Err(error) => Err(error.to_string()),
    }
}

fn check_list(list: &[String]) -> Result<(), JoinError> {
    if !(1..=MAX_ADDRESSES).contains(&list.len()) {
        return Err(JoinError::ListLength {
            len: list.len(),
            max: MAX_ADDRESSES,
        });
    }

    for address in list {
        if let Some(problem) = AddressProblem::of(address) {
            return Err(JoinError::InvalidAddress {
                address: address.clone(),
                what: format!("the address {problem}"),
            });
        }
    }
    Ok(())
}

/// Refuses an address that is listed twice, because the cluster would have fewer nodes than intended. Only a new node checks
/// this, so that a member still restarts with the list that it had.
fn check_no_duplicate(list: &[String]) -> Result<(), JoinError> {
    let mut seen = BTreeSet::new();
    match list.iter().find(|address| !seen.insert(*address)) {
        Some(address) => Err(JoinError::InvalidAddress {
            address: address.clone(),
            what: "the list has this address twice, but each node needs its own address".to_owned(),
        }),
        None => Ok(()),
    }
}

/// Checks that a listed node has a TLS name that does not depend on its id, because it needs the name to return under
/// a new id. The certificate is checked now, because a name that the founders have recorded is final.
fn check_tls_name(prepared: &PreparedNode) -> Result<(), StartError> {
    let has_own_name = prepared.config.own_tls_name.as_ref().is_some_and(|name| {
        name.strip_prefix("node-")
            .is_none_or(|id| id.parse::<u64>().is_err())
    });
    if prepared.tls.as_ref().is_some_and(Tls::has_certificates) && !has_own_name {
        return Err(JoinError::NoOwnTlsName.into());
    }

    prepared.load_own_tls(NodeId::default())?;
    Ok(())
}
