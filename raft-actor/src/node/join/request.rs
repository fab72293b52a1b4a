//! How a node without an id asks the members of a cluster to admit it, and answers other nodes meanwhile.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raft_core::{ClusterId, Incarnation};
use raft_net::{
    BoundListener, ConnectionAttempt, Inquiry, InquiryError, JoiningListener, Limits, Refusal, Tls,
    inquire,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::resolve_addresses;
use crate::StartError;
use crate::config::step::{Step, StepHook};
use crate::error::join::{ANSWER_JOINING, LEADER_AT_PREFIX, NO_LEADER_ADVICE, all_wait_to_join};
use crate::errors::JoinError;
use crate::group::view::messages::inquiry::{
    self, InquiryAnswer, InquiryRequest, JoinRequest, MAX_ADDRESSES, Welcome,
    decode_incarnation as incarnation_of, unknown_request_refusal,
};
use crate::group::view::messages::intent::Intent;
use crate::node::attempt::ResourceGuard;
use crate::node::spawn::PreparedNode;

/// The capacity of the queues for requests and for connection attempts from other nodes.
const MAX_QUEUED_INQUIRIES: usize = 16;
/// The pause before the next round of attempts, after all addresses have been tried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The minimum time for which a request is repeated after a refusal that may be temporary, for example because the
/// member that this node replaces has only just stopped.
const MIN_RETRY_PERIOD: Duration = Duration::from_secs(5);
const TLS_NAME_RETRY_PERIOD: Duration = Duration::from_secs(1);
/// After this long without a leader, a joining node logs a warning that one node must call `lead` to create the
/// cluster.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(5);

/// Answers a request from another node while this node has no id. Returns the invitation if the request is an
/// invitation and `waits` says that this node is waiting for one.
pub(crate) fn answer_inquiry(
    inquiry: Inquiry,
    incarnation: Incarnation,
    waits: bool,
    state: &str,
) -> Option<ReceivedInvitation> {
    let (answer, invited) = match InquiryRequest::decode(&inquiry.data) {
        Some(InquiryRequest::Reach(wanted)) if incarnation_of(&wanted) == incarnation => {
            (Ok(InquiryAnswer::confirm(incarnation)), None)
        }
        Some(InquiryRequest::Invite {
            cluster,
            addresses,
            learner,
            replacing,
        }) if waits => {
            let invited = ReceivedInvitation {
                cluster: inquiry::cluster(&cluster),
                addresses,
                stays_learner: learner,
                replaced_member_id: replacing,
            };
            (Ok(InquiryAnswer::confirm(incarnation)), Some(invited))
        }
        Some(InquiryRequest::Reach(_) | InquiryRequest::Invite { .. }) => {
            (Ok(InquiryAnswer::NotHere), None)
        }
        Some(
            InquiryRequest::Join(_) | InquiryRequest::FindNodes(_) | InquiryRequest::Survey(_),
        ) => (Ok(InquiryAnswer::retry_after(500, state)), None),
        None => (Err(unknown_request_refusal()), None),
    };

    // Sending fails only if the other node has stopped waiting.
    let _ = inquiry.reply.send(answer.map(|answer| answer.encode()));
    invited
}

/// The content of an invitation from a member.
#[derive(Debug)]
pub(crate) struct ReceivedInvitation {
    cluster: ClusterId,
    addresses: Vec<String>,
    stays_learner: bool,
    /// The id of the member that this node replaces, or 0 for none.
    replaced_member_id: u64,
}

/// The listener of a node that has no id yet.
pub(crate) struct JoinListener {
    pub(crate) listener: GuardedListener,
    /// The latest connection that was refused because of a cluster secret.
    pub(crate) access_mismatches: watch::Receiver<Option<(std::net::SocketAddr, Refusal)>>,
    pub(crate) inquiries: mpsc::Receiver<Inquiry>,
    pub(crate) connection_attempts: mpsc::Receiver<ConnectionAttempt>,
}

impl JoinListener {
    pub(crate) fn open(prepared: &mut PreparedNode) -> Result<Self, StartError> {
        let (sender, inquiries) = mpsc::channel(MAX_QUEUED_INQUIRIES);
        let (dials, connection_attempts) = mpsc::channel(MAX_QUEUED_INQUIRIES);
        let Some(bound) = prepared.listener.take() else {
            unreachable!("a node that is prepared listens")
        };

        let listener = bound.start_joining(
            prepared.tls.clone(),
            prepared.owner_check,
            Limits::default(),
            sender,
            dials,
        )?;
        Ok(Self {
            access_mismatches: listener.access_mismatches(),
            listener: GuardedListener::new(listener, prepared.guard.clone()),
            inquiries,
            connection_attempts,
        })
    }
}

/// A listener that keeps the guard of its start until its socket is closed, which takes a moment after a drop.
pub(crate) struct GuardedListener {
    /// Dropping this sender stops the listener.
    stop_signal: oneshot::Sender<()>,
    stopped: JoinHandle<(BoundListener, Option<ResourceGuard>)>,
}

impl GuardedListener {
    fn new(listener: JoiningListener, guard: Option<ResourceGuard>) -> Self {
        let (stop_signal, stop_requested) = oneshot::channel();
        let stopped = actix_rt::spawn(async move {
            let _ = stop_requested.await;
            (listener.stop().await, guard)
        });
        Self {
            stop_signal,
            stopped,
        }
    }

    /// Closes all connections, and returns the socket.
    pub(crate) async fn stop(self) -> Result<BoundListener, StartError> {
        drop(self.stop_signal);
        match self.stopped.await {
            Ok((bound, _guard)) => Ok(bound),
            Err(error) => Err(StartError::System(error.into())),
        }
    }
}

/// The state of a node that asks the members of a cluster to admit it.
pub(crate) struct JoinAttempt {
    request: JoinRequest,
    seed_addresses: Vec<String>,
    intent: Intent,
    /// The cluster that has invited this node, or has tried to connect to a member at this node's address.
    pub(crate) expected_by: watch::Sender<Option<ClusterId>>,
    tls: Option<Tls>,
    test_hook: StepHook,
    started_at: Instant,
    timeout: Duration,
    /// How long a request is repeated after a temporary refusal.
    retry_period: Duration,
    /// The addresses that were tried, each with the last result.
    results: Vec<(String, String)>,
    /// When the current series of temporary refusals began.
    refused_since: Option<Instant>,
    /// Whether the warning about a missing leader has been logged.
    warned_of_no_leader: bool,
    /// Whether the node keeps asking for as long as the leader cannot reach it, as when its name does not resolve yet.
    pub(crate) waits_until_reachable: bool,
}

/// What the joining node does next, after one node has answered its join request or could not be reached.
pub(crate) enum NextStep {
    /// The node at this address has admitted this node.
    Admitted(Welcome, String),
    Redirect(Vec<String>),
    Pause(Duration),
}

impl JoinAttempt {
    pub(crate) fn new(prepared: &PreparedNode, seed_addresses: Vec<String>) -> Self {
        let config = &prepared.config;
        let incarnation = prepared.store.identity.incarnation;
        Self {
            request: JoinRequest::from_config(config, incarnation),
            seed_addresses,
            intent: Intent::of(config),
            expected_by: watch::Sender::new(None),
            tls: prepared.tls.clone(),
            test_hook: config.steps,
            started_at: Instant::now(),
            timeout: config.join_timeout,
            retry_period: MIN_RETRY_PERIOD.max(4 * config.election_timeout_max),
            results: Vec::new(),
            refused_since: None,
            warned_of_no_leader: false,
            waits_until_reachable: false,
        }
    }

    /// Sends join requests until this node is a member, and answers the requests of other nodes meanwhile. Returns the
    /// leader's answer, the leader's address, and the listener for the running node.
    pub(crate) async fn run_until_admitted(
        mut self,
        mut listening: JoinListener,
    ) -> Result<(Welcome, String, BoundListener), StartError> {
        let until = self.started_at + self.timeout;
        let incarnation = self.request.incarnation();
        let waits = self.seed_addresses.is_empty();
        let (invitations, mut invited) = mpsc::channel(1);
        let mut inquiries = listening.inquiries;
        let expected_by = self.expected_by.clone();

        // The leader admits only nodes that it can reach, so the listener must answer during the request.
        let responder = actix_rt::spawn(async move {
            loop {
                tokio::select! {
                    inquiry = inquiries.recv() => match inquiry {
                        Some(inquiry) => {
                            if let Some(invitation) = answer_inquiry(inquiry, incarnation, waits, ANSWER_JOINING) {
                                // Further invitations are dropped, because one is enough.
                                let _ = invitations.try_send(invitation);
                            }
                        }
                        None => return,
                    },
                    attempt = listening.connection_attempts.recv() => match attempt {
                        Some(ConnectionAttempt { cluster: None, .. }) => {}
                        Some(attempt) => {
                            expected_by.send_replace(attempt.cluster);
                        }
                        None => return,
                    },
                }
            }
        });

        let result = tokio::select! {
            result = self.ask_until_admitted(&mut invited) => result,
            () = sleep_until(until) => Ok(None),
        };
        responder.abort();
        let bound = listening.listener.stop().await?;

        let (welcome, address) = result?.ok_or(JoinError::TimedOut {
            waited: self.timeout,
            asked: self.results,
        })?;
        Ok((welcome, address, bound))
    }

    /// Tries all addresses repeatedly, until this node is a member or is refused permanently. Returns `None` if
    /// there are no addresses, and no invitation can arrive any more.
    async fn ask_until_admitted(
        &mut self,
        invited: &mut mpsc::Receiver<ReceivedInvitation>,
    ) -> Result<Option<(Welcome, String)>, JoinError> {
        loop {
            if self.seed_addresses.is_empty() {
                let Some(invitation) = invited.recv().await else {
                    return Ok(None);
                };
                self.expected_by.send_replace(Some(invitation.cluster));
                self.seed_addresses = invitation.addresses;
                self.seed_addresses.truncate(MAX_ADDRESSES);
                self.request.learner = invitation.stays_learner;
                self.request.replacing = invitation.replaced_member_id;
            }

            let pause = match self.ask_each(&self.seed_addresses.clone()).await? {
                NextStep::Admitted(welcome, address) => return Ok(Some((welcome, address))),
                NextStep::Pause(pause) => pause,
                NextStep::Redirect(_) => RETRY_PAUSE,
            };

            if self.started_at.elapsed() >= NO_LEADER_WARNING_DELAY
                && all_wait_to_join(&self.results)
                && !self.warned_of_no_leader
            {
                self.warned_of_no_leader = true;
                tracing::warn!("{NO_LEADER_ADVICE}");
            }
            sleep(pause).await;
        }
    }

    /// Sends the join request to `addresses` and follows redirects, until this node is admitted or all have answered.
    pub(crate) async fn ask_each(&mut self, addresses: &[String]) -> Result<NextStep, JoinError> {
        let seeds = resolve_addresses(addresses).await;
        let mut next: VecDeque<_> = seeds.into_iter().map(|address| (address, true)).collect();

        // Each address is tried at most once per round. This includes the leader's address, to which all other nodes
        // may redirect.
        let mut asked = BTreeSet::new();
        let mut pause = RETRY_PAUSE;
        while let Some((address, is_seed)) = next.pop_front() {
            if asked.contains(&address) || asked.len() >= MAX_ADDRESSES {
                continue;
            }
            // The target of a redirect needs no check of its cluster name. It is in the same cluster as a node that has
            // passed the check.
            if is_seed && !self.is_intended_cluster(&address).await? {
                continue;
            }

            asked.insert(address.clone());
            match self.send_join_request(&address).await? {
                admitted @ NextStep::Admitted(..) => return Ok(admitted),
                NextStep::Redirect(addresses) => {
                    for address in addresses.into_iter().take(MAX_ADDRESSES).rev() {
                        next.push_front((address, false));
                    }
                }
                NextStep::Pause(requested) => pause = requested,
            }
        }
        Ok(NextStep::Pause(pause))
    }

    /// Sends a request to one address. If there is no answer, records why.
    async fn ask(
        &mut self,
        address: &str,
        request: InquiryRequest,
    ) -> Result<Option<Bytes>, JoinError> {
        let limits = Limits::default();
        match inquire(address, request.encode(), self.tls.as_ref(), &limits).await {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(InquiryError::Refused { refusal, .. }) => {
                self.record_result(address, refusal.to_string());
                self.check_refusal(address, refusal)?;
            }
            Err(error) => self.record_result(address, error.to_string()),
        }
        Ok(None)
    }

    /// Whether this node may join through the node at `address`; see [`Config::cluster_name`](crate::Config::cluster_name).
    /// If not, records why.
    async fn is_intended_cluster(&mut self, address: &str) -> Result<bool, JoinError> {
        // Only a node of the given cluster answers with `Nodes`.
        let cluster = self.expected_by.borrow().unwrap_or(ClusterId(0));
        let Some(bytes) = self
            .ask(address, InquiryRequest::find_nodes(cluster))
            .await?
        else {
            return Ok(false);
        };

        let checked = match InquiryAnswer::decode_with_intent(&bytes) {
            Some((InquiryAnswer::Wait { why, .. }, _)) => Err(why),
            Some((InquiryAnswer::Nodes(_), theirs)) => self.intent.check_expected(&theirs),
            Some((_, theirs)) => self.intent.check(&theirs),
            None => Err("its answer is invalid".to_owned()),
        };
        if let Err(why) = checked {
            self.record_result(address, why);
            return Ok(false);
        }
        Ok(true)
    }

    /// Sends the join request to one address.
    async fn send_join_request(&mut self, address: &str) -> Result<NextStep, JoinError> {
        self.test_hook.reach(Step::JoinAsked);
        let request = InquiryRequest::Join(self.request.clone());
        let Some(bytes) = self.ask(address, request).await? else {
            return Ok(NextStep::Pause(RETRY_PAUSE));
        };

        match InquiryAnswer::decode(&bytes) {
            Some(InquiryAnswer::Welcome(welcome)) => {
                Ok(NextStep::Admitted(welcome, address.to_owned()))
            }
            Some(InquiryAnswer::Redirect { addresses }) => {
                self.record_result(
                    address,
                    format!("{LEADER_AT_PREFIX}{}", addresses.join(" or ")),
                );
                Ok(NextStep::Redirect(addresses))
            }
            Some(InquiryAnswer::Wait { ms, why }) => {
                self.refused_since = None;
                self.record_result(address, why);
                Ok(NextStep::Pause(Duration::from_millis(ms.clamp(10, 1000))))
            }
            _ => Err(JoinError::Malformed {
                address: address.to_owned(),
                what: "its answer does not match the request".to_owned(),
            }),
        }
    }

    /// Returns an error if the refusal is final. A refusal is not final if it may be temporary, or if the other node is
    /// busy or is not a member itself.
    fn check_refusal(&mut self, address: &str, refusal: Refusal) -> Result<(), JoinError> {
        let retry_period = match &refusal {
            Refusal::Joining | Refusal::TooManyConnections | Refusal::Slow { .. } => return Ok(()),
            Refusal::Unreachable { .. } if self.waits_until_reachable => return Ok(()),
            Refusal::Unreachable { .. } | Refusal::Alive { .. } => self.retry_period,
            // This node's certificate may be valid for a later node id, which is assigned only after another joining
            // node has received the next free id. So the refusal may be temporary.
            Refusal::TlsName { .. } if self.request.tls_name.is_empty() => TLS_NAME_RETRY_PERIOD,
            _ => Duration::ZERO,
        };

        let since = *self.refused_since.get_or_insert_with(Instant::now);
        if since.elapsed() < retry_period {
            return Ok(());
        }
        Err(JoinError::Refused {
            address: address.to_owned(),
            refusal: Box::new(refusal),
        })
    }

    /// Records the result of a request, and logs it if it has changed.
    fn record_result(&mut self, address: &str, what: String) {
        let found = self.results.iter().position(|(tried, _)| tried == address);
        if found.is_some_and(|at| self.results[at].1 == what) {
            return;
        }

        tracing::info!("asked {address} to join: {what}");
        match found {
            Some(at) => self.results[at].1 = what,
            None if self.results.len() < MAX_ADDRESSES => {
                self.results.push((address.to_owned(), what))
            }
            None => {}
        }
    }
}
