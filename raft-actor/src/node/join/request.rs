//! How a node without an id asks the members of a cluster to admit it, and answers other nodes meanwhile.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use raft_core::Incarnation;
use raft_net::{
    BoundListener, ConnectionAttempt, Inquiry, InquiryError, JoiningListener, Limits, Refusal, Tls,
    inquire,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::resolved;
use crate::config::step::{Step, Steps};
use crate::error::join::{JOINING, LEAD, LEADER_AT, nobody_leads};
use crate::membership::joining::message::{
    ADDRESSES_MAX, JoinRequest, VisitAnswer, VisitRequest, Welcome, incarnation as incarnation_of,
    not_understood,
};
use crate::node::spawn::Prepared;
use crate::{JoinError, StartError};

/// The most requests and connection attempts of other nodes that wait.
const WAITING_MAX: usize = 16;
/// The pause after all addresses were tried.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a request is repeated after a temporary refusal. For example, the member that this node replaces has just
/// stopped.
const MAY_PASS_MIN: Duration = Duration::from_secs(5);
const NAME_MAY_PASS: Duration = Duration::from_secs(1);
/// After this time without a leader, a warning says that one node must call `lead`.
const LEADS_SOON: Duration = Duration::from_secs(5);

/// Answers a request while this node has no id. If it `waits` for an invitation, returns one that has arrived.
pub(super) fn answer(
    visit: Inquiry,
    incarnation: Incarnation,
    waits: bool,
    state: &str,
) -> Option<Invited> {
    let (answer, invited) = match VisitRequest::decode(&visit.data) {
        Some(VisitRequest::Reach(wanted) | VisitRequest::ReachUpgraded(wanted))
            if incarnation_of(&wanted) == incarnation =>
        {
            (Ok(VisitAnswer::here(incarnation)), None)
        }
        Some(VisitRequest::Invite {
            cluster: _,
            addresses,
            learner,
            replacing,
        }) if waits => {
            let invited = Invited {
                addresses,
                learner,
                replacing,
            };
            (Ok(VisitAnswer::here(incarnation)), Some(invited))
        }
        Some(
            VisitRequest::Reach(_) | VisitRequest::ReachUpgraded(_) | VisitRequest::Invite { .. },
        ) => (Ok(VisitAnswer::NotHere), None),
        Some(VisitRequest::Join(_) | VisitRequest::Who(_)) => {
            (Ok(VisitAnswer::wait(500, state)), None)
        }
        None => (Err(not_understood()), None),
    };
    // If this fails, the other node does not wait any more.
    let _ = visit.reply.send(answer.map(|answer| answer.encode()));
    invited
}

/// What a member that invites this node has sent.
#[derive(Debug)]
pub(super) struct Invited {
    addresses: Vec<String>,
    learner: bool,
    /// The id of the member that this node replaces, or 0.
    replacing: u64,
}

/// The listener of a node that has no id yet.
pub(super) struct JoinListener {
    pub(super) listener: JoiningListener,
    pub(super) visits: mpsc::Receiver<Inquiry>,
    pub(super) dialled: mpsc::Receiver<ConnectionAttempt>,
}

impl JoinListener {
    pub(super) fn open(prepared: &mut Prepared) -> Result<Self, StartError> {
        let (visits, visited) = mpsc::channel(WAITING_MAX);
        let (dials, dialled) = mpsc::channel(WAITING_MAX);
        let Some(bound) = prepared.bound.take() else {
            unreachable!("a node that is prepared listens")
        };
        let listener =
            bound.start_joining(prepared.tls.clone(), Limits::default(), visits, dials)?;
        Ok(Self {
            listener,
            visits: visited,
            dialled,
        })
    }
}

/// A node that asks to join.
pub(super) struct Joining {
    request: JoinRequest,
    seeds: Vec<String>,
    tls: Option<Tls>,
    steps: Steps,
    began: Instant,
    timeout: Duration,
    /// How long a request is repeated after a temporary refusal.
    may_pass: Duration,
    /// The addresses that were tried, each with the last result.
    said: Vec<(String, String)>,
    /// Since when there has been a temporary refusal.
    refused_since: Option<Instant>,
    /// Whether the warning that no node leads was logged.
    told_to_lead: bool,
}

/// What follows from the answer to one request.
enum Answered {
    Welcome(Welcome),
    Next(Vec<String>),
    Pause(Duration),
}

impl Joining {
    pub(super) fn new(prepared: &Prepared, seeds: Vec<String>) -> Self {
        let config = &prepared.config;
        let incarnation = prepared.opened.identity.incarnation;
        Self {
            request: JoinRequest::of(config, incarnation),
            seeds,
            tls: prepared.tls.clone(),
            steps: config.steps,
            began: Instant::now(),
            timeout: config.join_timeout,
            may_pass: MAY_PASS_MIN.max(4 * config.election_timeout_max),
            said: Vec::new(),
            refused_since: None,
            told_to_lead: false,
        }
    }

    /// Asks until this node is a member, and answers the requests of other nodes meanwhile. Returns the leader's
    /// answer, the leader's address, and the listener for the running node.
    pub(super) async fn run(
        mut self,
        mut listening: JoinListener,
    ) -> Result<(Welcome, String, BoundListener), JoinError> {
        let until = self.began + self.timeout;
        let (incarnation, waits) = (self.request.incarnation(), self.seeds.is_empty());
        let (invitations, mut invited) = mpsc::channel(1);
        let mut visits = listening.visits;
        // The leader admits only nodes that it can reach, so the listener must answer during the request.
        let host = actix_rt::spawn(async move {
            loop {
                tokio::select! {
                    visit = visits.recv() => match visit {
                        Some(visit) => {
                            if let Some(said) = answer(visit, incarnation, waits, JOINING) {
                                // One invitation is enough.
                                let _ = invitations.try_send(said);
                            }
                        }
                        None => return,
                    },
                    dialled = listening.dialled.recv() => if dialled.is_none() {
                        return;
                    },
                }
            }
        });
        let result = tokio::select! {
            result = self.ask(&mut invited) => result,
            () = sleep_until(until) => Ok(None),
        };
        host.abort();
        let bound = listening.listener.stop().await;
        let (welcome, address) = result?.ok_or(JoinError::TimedOut {
            waited: self.timeout,
            asked: self.said,
        })?;
        Ok((welcome, address, bound))
    }

    /// Tries all addresses repeatedly, until this node is a member or is refused permanently. Returns `None` if
    /// there are no addresses, and no invitation can arrive any more.
    async fn ask(
        &mut self,
        invited: &mut mpsc::Receiver<Invited>,
    ) -> Result<Option<(Welcome, String)>, JoinError> {
        loop {
            if self.seeds.is_empty() {
                let Some(invitation) = invited.recv().await else {
                    return Ok(None);
                };
                self.seeds = invitation.addresses;
                self.seeds.truncate(ADDRESSES_MAX);
                self.request.learner = invitation.learner;
                self.request.replacing = invitation.replacing;
            }
            let mut next: VecDeque<_> = resolved(&self.seeds).await.into();
            // Each address is tried at most once in a round, even that of the leader, to which all others may refer.
            let mut asked = BTreeSet::new();
            let mut pause = PAUSE;
            while let Some(address) = next.pop_front() {
                if !asked.insert(address.clone()) || asked.len() > ADDRESSES_MAX {
                    continue;
                }
                match self.ask_at(&address).await? {
                    Answered::Welcome(welcome) => return Ok(Some((welcome, address))),
                    Answered::Next(addresses) => {
                        for address in addresses.into_iter().take(ADDRESSES_MAX).rev() {
                            next.push_front(address);
                        }
                    }
                    Answered::Pause(said) => pause = said,
                }
            }
            if self.began.elapsed() >= LEADS_SOON
                && nobody_leads(&self.said)
                && !std::mem::replace(&mut self.told_to_lead, true)
            {
                tracing::warn!("{LEAD}");
            }
            sleep(pause).await;
        }
    }

    /// Tries one address.
    async fn ask_at(&mut self, address: &str) -> Result<Answered, JoinError> {
        self.steps.at(Step::JoinAsked);
        let question = VisitRequest::Join(self.request.clone()).encode();
        let answer = inquire(address, question, self.tls.as_ref(), &Limits::default()).await;
        let answer = match answer {
            Ok(bytes) => VisitAnswer::decode(&bytes),
            Err(InquiryError::Refused { refusal, .. }) => {
                self.say(address, refusal.to_string());
                self.refused(address, refusal)?;
                return Ok(Answered::Pause(PAUSE));
            }
            Err(error) => {
                self.say(address, error.to_string());
                return Ok(Answered::Pause(PAUSE));
            }
        };
        match answer {
            Some(VisitAnswer::Welcome(welcome)) => Ok(Answered::Welcome(welcome)),
            Some(VisitAnswer::Redirect { addresses }) => {
                self.say(address, format!("{LEADER_AT}{}", addresses.join(" or ")));
                Ok(Answered::Next(addresses))
            }
            Some(VisitAnswer::Wait { ms, why }) => {
                self.refused_since = None;
                self.say(address, why);
                Ok(Answered::Pause(Duration::from_millis(ms.clamp(10, 1000))))
            }
            _ => Err(JoinError::Malformed {
                address: address.to_owned(),
                what: "its answer does not match the request".to_owned(),
            }),
        }
    }

    /// A refusal is final, unless it is temporary, or only says that the other node is not a member itself.
    fn refused(&mut self, address: &str, refusal: Refusal) -> Result<(), JoinError> {
        let may_pass = match &refusal {
            Refusal::Joining | Refusal::TooManyConnections | Refusal::Slow { .. } => return Ok(()),
            Refusal::Unreachable { .. } | Refusal::Alive { .. } => self.may_pass,
            // The certificate of this node is for the next id, which another node is just getting.
            Refusal::TlsName { .. } if self.request.tls_name.is_empty() => NAME_MAY_PASS,
            _ => Duration::ZERO,
        };
        let since = *self.refused_since.get_or_insert_with(Instant::now);
        if since.elapsed() < may_pass {
            return Ok(());
        }
        Err(JoinError::Refused {
            address: address.to_owned(),
            refusal: Box::new(refusal),
        })
    }

    /// Notes the result of a request, and logs it if it has changed.
    fn say(&mut self, address: &str, what: String) {
        let found = self.said.iter().position(|(who, _)| who == address);
        if found.is_some_and(|at| self.said[at].1 == what) {
            return;
        }
        tracing::info!("asked {address} to join: {what}");
        match found {
            Some(at) => self.said[at].1 = what,
            None if self.said.len() < ADDRESSES_MAX => self.said.push((address.to_owned(), what)),
            None => {}
        }
    }
}
