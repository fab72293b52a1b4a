//! Finds out which nodes this node waits for before the chat starts, and how the user starts them.
//!
//! A node with `--peers` runs while it waits, and its status lists the missing nodes. Any other node has no status
//! until it is a member, so this module [checks](find_listening) which of its addresses accept connections.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::NodeId;
use raft_actor::monitoring::{NodeStatus, Phase};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::invocation::{Invocation, ShellCommand};
use super::majority::join_words;
use crate::args::Start;

/// The pause before each check of the addresses. Most restarts end before the first check.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A start counts as stalled if nothing has changed in this many checks.
const CHECKS_UNTIL_STALLED: usize = 10;

/// What the screen says until the chat starts.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// The state in a few words, for the header.
    pub(crate) state: String,
    pub(crate) explanation: String,
    pub(crate) steps: Vec<Step>,
    /// Whether the screen shows the last line of the log, because no missing node explains the wait.
    pub(crate) shows_log: bool,
}

/// A node that the user has to start.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) instruction: String,
    pub(crate) command: Option<ShellCommand>,
}

/// How this node starts, and which of the other nodes are running.
pub(crate) struct Startup {
    start: Start,
    pub(crate) invocation: Invocation,
    /// The addresses that accepted a connection in the last check, or `None` before the first check.
    listening: Option<BTreeSet<String>>,
    unchanged_checks: usize,
}

impl std::fmt::Debug for Startup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Startup")
            .field("start", &self.start)
            .finish_non_exhaustive()
    }
}

impl Startup {
    pub(crate) fn new(mut start: Start, invocation: Invocation) -> Self {
        // With `node`, the list can also be a setting.
        if start == Start::Listed
            && let Some(list) = invocation.flag("cluster-start")
            && list.contains(':')
            && !list.starts_with("join=")
        {
            start = Start::Cluster(
                list.split(',')
                    .map(|address| address.trim().to_owned())
                    .collect(),
            );
        }

        // A trailing comma results in an empty address, which the node ignores too.
        if let Start::Cluster(addresses) | Start::Join(addresses) = &mut start {
            addresses.retain(|address| !address.is_empty());
        }

        Self {
            start,
            invocation,
            listening: None,
            unchanged_checks: 0,
        }
    }

    /// The addresses of the other nodes that this node asks during its start.
    pub(crate) fn other_addresses(&self) -> Vec<String> {
        let (Start::Cluster(addresses) | Start::Join(addresses)) = &self.start else {
            return Vec::new();
        };

        let own = self.invocation.flag("at");
        addresses
            .iter()
            .filter(|address| Some(address.as_str()) != own)
            .cloned()
            .collect()
    }

    /// Records the result of [`find_listening`].
    pub(crate) fn set_listening(&mut self, listening: BTreeSet<String>) {
        if self.listening.as_ref() == Some(&listening) {
            self.unchanged_checks += 1;
        } else {
            self.unchanged_checks = 0;
        }
        self.listening = Some(listening);
    }

    /// Returns what the node waits for, or `None` if the chat has started.
    pub(crate) fn waiting(&self, status: Option<&NodeStatus>) -> Option<Waiting> {
        if let Some(status) = status {
            let Phase::Forming { waiting_for } = &status.phase else {
                return None;
            };
            return Some(self.waiting_for_peers(status, waiting_for));
        }

        let Some(listening) = &self.listening else {
            return Some(self.starting("Starting…"));
        };
        let mut missing = self.other_addresses();
        missing.retain(|address| !listening.contains(address));

        Some(match &self.start {
            Start::Cluster(list) if !missing.is_empty() => self.waiting_for_list(list, &missing),
            Start::Cluster(_) => self.starting("All listed nodes are running. Connecting…"),
            Start::Join(members) if members.is_empty() => self.waiting_for_invitation(),
            Start::Join(_) if listening.is_empty() && !missing.is_empty() => {
                self.waiting_for_member(&missing)
            }
            Start::Join(_) => self.starting("Asking to join the cluster…"),
            Start::Lead | Start::Listed => self.starting("Starting…"),
        })
    }

    fn starting(&self, explanation: &str) -> Waiting {
        Waiting {
            state: "starting".to_owned(),
            explanation: explanation.to_owned(),
            steps: Vec::new(),
            shows_log: self.unchanged_checks >= CHECKS_UNTIL_STALLED,
        }
    }

    fn waiting_for_list(&self, list: &[String], missing: &[String]) -> Waiting {
        let step = |(index, address)| Step {
            instruction: format!("Start {address} in a new terminal:"),
            command: self.invocation.start_listed(list, index),
        };
        let steps = list
            .iter()
            .enumerate()
            .filter(|(_, address)| missing.contains(address));
        waiting_for_all(missing, steps.map(step).collect())
    }

    fn waiting_for_peers(&self, status: &NodeStatus, waiting_for: &[(NodeId, String)]) -> Waiting {
        let mut missing = Vec::new();
        let mut steps = Vec::new();
        for (id, why) in waiting_for {
            let member = status.members.iter().find(|member| member.id == *id);
            missing.push(match member {
                Some(member) => format!("node {id} at {}", member.address),
                None => format!("node {id}"),
            });

            // Any other reason comes from a node that runs, for example with another list of peers.
            let is_absent = why.contains("(os error") || why == "no answer yet";
            let problem = if is_absent {
                String::new()
            } else {
                format!("Node {id}: {why}. ")
            };
            steps.push(Step {
                instruction: format!("{problem}Start node {id} in a new terminal:"),
                command: self.invocation.start_peer(*id),
            });
        }

        // The demo starts the other nodes itself.
        if missing.is_empty() || self.invocation.is_demo() {
            return self.starting("Starting…");
        }
        waiting_for_all(&missing, steps)
    }

    fn waiting_for_member(&self, members: &[String]) -> Waiting {
        let step = |address: &String| Step {
            instruction: "If the chat is new, create it in a new terminal:".to_owned(),
            command: self.invocation.lead(address),
        };

        Waiting {
            state: "waiting for a member".to_owned(),
            explanation: format!(
                "Waiting for {}, to join its cluster.",
                join_words(members, "or")
            ),
            steps: members.first().map(step).into_iter().collect(),
            shows_log: false,
        }
    }

    fn waiting_for_invitation(&self) -> Waiting {
        let address = self.invocation.flag("at").unwrap_or("HOST:PORT");
        Waiting {
            state: "waiting to be added".to_owned(),
            explanation: format!(
                "To add this node, type this in the chat of a member: /add {address}"
            ),
            ..Waiting::default()
        }
    }
}

fn waiting_for_all(missing: &[String], steps: Vec<Step>) -> Waiting {
    let count = missing.len();
    let nodes = if count == 1 { "node" } else { "nodes" };

    Waiting {
        state: format!("waiting for {count} {nodes}"),
        explanation: format!(
            "Waiting for {}. A new chat starts when all its nodes run.",
            join_words(missing, "and")
        ),
        steps,
        shows_log: false,
    }
}

/// Waits for [`CHECK_INTERVAL`], and returns those of `addresses` that accept a connection.
pub(crate) async fn find_listening(addresses: Vec<String>) -> BTreeSet<String> {
    sleep(CHECK_INTERVAL).await;

    let check = async |address: String| {
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await;
        matches!(connected, Ok(Ok(_))).then_some(address)
    };
    let found = join_all(addresses.into_iter().map(check)).await;
    found.into_iter().flatten().collect()
}
