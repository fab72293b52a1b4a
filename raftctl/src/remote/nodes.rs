//! Asks all listed nodes, checks that they belong to one cluster, and chooses one of them.
//!
//! Invariants:
//! - The nodes are asked concurrently. Once a member has answered, a frozen node delays a command by [`GRACE_PERIOD`].
//! - A node that has no cluster yet, or does not answer, never counts as belonging to a different cluster.
//! - Only the listed URLs are contacted, never those in a report, so the token goes nowhere else.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use raft_http::wire::{ClusterReport, Code, MemberReport, NodeReport};
use raft_http::{Client, ClientError, Method};
use tokio::time::{Instant, timeout_at};

use super::Failure;
use crate::out::Exit;

/// How long to wait if no member answers.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the other nodes after the first member has answered.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Nodes with their answers, in the order of the list.
type Answers<'a, T> = Vec<(&'a Client, T)>;

/// The reports of the listed nodes of one cluster. There is at least one report.
pub(super) struct Cluster<'a>(pub(super) Answers<'a, ClusterReport>);

impl Cluster<'_> {
    /// Returns the report of the first node that knows the latest leader.
    pub(super) fn report(&self) -> &ClusterReport {
        let rank = |ClusterReport { node, .. }: &ClusterReport| {
            (node.leader.is_some(), node.cluster.is_some(), node.term)
        };
        self.0
            .iter()
            .map(|(_, report)| report)
            .min_by_key(|report| Reverse(rank(report)))
            .unwrap_or(&self.0[0].1)
    }

    /// Returns the members, each as it describes itself if it is listed. The other nodes may be unable to reach it.
    pub(super) fn own_member_reports(&self) -> Vec<MemberReport> {
        let own_report = |id: &str| {
            let (_, report) = self.0.iter().find(|(_, report)| report.node.id == id)?;
            report.members.iter().find(|member| member.id == id)
        };

        let members = self.report().members.iter();
        members
            .map(|member| own_report(&member.id).unwrap_or(member).clone())
            .collect()
    }

    pub(super) fn urls(&self) -> Vec<&str> {
        self.0.iter().map(|(node, _)| node.url()).collect()
    }
}

/// Returns the clusters of the nodes that answer. There is at least one cluster.
pub(super) async fn clusters(nodes: &[Client]) -> Result<Vec<Cluster<'_>>, Failure> {
    let ask = async |node: Client| node.call(Method::GET, "/v1/cluster", None).await;
    let is_member = |report: &ClusterReport| report.node.cluster.is_some();
    let answers = ask_all(nodes, ask, is_member).await?;
    let groups = group_by_cluster(answers, |report| report.node.cluster.as_deref());
    Ok(groups.into_iter().map(Cluster).collect())
}

/// Fails if the listed nodes belong to more than one cluster.
pub(super) fn check_same(clusters: &[Cluster<'_>]) -> Result<(), Failure> {
    let clusters = clusters
        .iter()
        .map(|cluster| (cluster.report().node.cluster.as_deref(), cluster.urls()))
        .collect();
    refuse_several(clusters)
}

/// The listed nodes that answer, all of which belong to the same cluster or to none.
pub(super) struct Candidates<'a>(Answers<'a, State>);

struct State {
    is_ready: bool,
    /// `None` if the node is starting or rejects the request, or if only one node is listed.
    report: Option<NodeReport>,
}

impl State {
    fn cluster(&self) -> Option<&str> {
        self.report.as_ref()?.cluster.as_deref()
    }
}

impl<'a> Candidates<'a> {
    pub(super) async fn find(nodes: &'a [Client]) -> Result<Self, Failure> {
        let ask = async |node: Client| {
            let report = async {
                match nodes.len() {
                    1 => None,
                    _ => node_report(&node).await.ok(),
                }
            };
            match tokio::join!(node.download("/readyz"), report) {
                (Err(error), _) if error.problem().is_none() && error.is_temporary() => Err(error),
                // There is nothing to choose, but the operator must learn if this node is in the minority.
                (Err(_), _) if nodes.len() == 1 => Ok(State {
                    is_ready: false,
                    report: node_report(&node)
                        .await
                        .ok()
                        .filter(|it| it.in_minority == Some(true)),
                }),
                (ready, report) => Ok(State {
                    is_ready: ready.is_ok(),
                    report,
                }),
            }
        };
        let is_member = |state: &State| state.is_ready || state.cluster().is_some();

        let groups = group_by_cluster(ask_all(nodes, ask, is_member).await?, State::cluster);
        let clusters = groups.iter().map(|group| {
            let (_, state) = &group[0];
            let urls = group.iter().map(|(node, _)| node.url()).collect();
            (state.cluster(), urls)
        });
        refuse_several(clusters.collect())?;

        let answers: Answers<_> = groups.into_iter().flatten().collect();
        let is_known = |url: &str| {
            answers
                .iter()
                .any(|(it, state)| it.url() == url && state.cluster().is_some())
        };
        let (known, unknown): (Vec<_>, Vec<_>) =
            nodes.iter().map(Client::url).partition(|url| is_known(url));
        if !known.is_empty() && !unknown.is_empty() {
            eprintln!(
                "raftctl: ignoring {}, which does not answer, refuses the request, or is in no cluster",
                unknown.join(",")
            );
        }
        Ok(Self(answers))
    }

    /// Returns a node that is ready, if possible one without a warning, which could be about damage. If no node is ready,
    /// prefers a cluster member, whose error gives the reason.
    pub(super) fn ready(&self) -> &'a Client {
        let is_sound = |state: &State| {
            state
                .report
                .as_ref()
                .is_some_and(|it| it.warnings.is_empty())
        };
        let (node, _) =
            self.best_by(|state| (state.is_ready, state.cluster().is_some(), is_sound(state)));
        node
    }

    /// Returns the node that has applied the most entries. Nodes whose state may be wrong or unreadable come last.
    pub(super) fn furthest_ahead(&self) -> &'a Client {
        let rank = |report: &NodeReport| {
            let is_doubtful = report.in_minority == Some(true)
                || report.damaged == Some(true)
                || report.versions.waits_for_program
                || report
                    .warning_details
                    .iter()
                    .any(|warning| warning.kind == "Outvoted");
            (report.applied > 0, !is_doubtful, report.applied)
        };

        let (node, _) = self.best_by(|state| (state.report.as_ref().map(rank), state.is_ready));
        node
    }

    /// Whether any node knows that the replicas differ.
    pub(super) fn replicas_differ(&self) -> bool {
        self.0
            .iter()
            .filter_map(|(_, state)| state.report.as_ref())
            .any(|report| report.replicas_differ == Some(true))
    }

    /// Returns the nodes to ask for a backup, the best one first. There is at least one node.
    ///
    /// A node in the minority comes last. For a `stale` backup, the node with the newest log is best (§5.4.1).
    /// Otherwise, a node with a warning comes after the other ready nodes, because it may be damaged.
    pub(super) fn for_backup(&self, stale: bool) -> Result<Vec<&'a Client>, Failure> {
        let end = |report: &NodeReport| (report.last_term, report.last);
        let is_empty = |state: &State| state.report.as_ref().is_some_and(|it| it.last == 0);
        let is_usable = |state: &State| {
            if stale {
                state.cluster().is_some() && !is_empty(state)
            } else {
                state.is_ready
            }
        };

        let mut nodes: Vec<_> = self.0.iter().collect();
        nodes.sort_by_key(|(_, state)| {
            let report = state.report.as_ref();
            let is_in_minority = report.is_some_and(|report| report.in_minority == Some(true));
            let log_end = if stale { report.map(end) } else { None };
            let is_sound = report.is_some_and(|report| report.warnings.is_empty());
            Reverse((
                is_usable(state) && !is_in_minority,
                log_end,
                !is_in_minority,
                state.is_ready,
                state.cluster().is_some(),
                is_sound,
            ))
        });

        let (best, best_state) = nodes[0];
        if stale && is_empty(best_state) {
            let message = "no node that answers has data: list the URLs of all nodes";
            return Err(Failure::new(Exit::Bad, message));
        }

        let others = nodes[1..]
            .iter()
            .filter(|(_, state)| is_usable(state))
            .map(|(node, _)| *node);
        Ok(std::iter::once(*best).chain(others).collect())
    }

    /// Returns the first of the nodes with the highest rank.
    fn best_by<K: Ord>(&self, rank: impl Fn(&State) -> K) -> &(&'a Client, State) {
        self.0
            .iter()
            .min_by_key(|(_, state)| Reverse(rank(state)))
            .unwrap_or(&self.0[0])
    }
}

/// Fetches a node's report. This requires the `read` or `admin` permission.
pub(super) async fn node_report(node: &Client) -> Result<NodeReport, ClientError> {
    match node.call(Method::GET, "/v1/node", None).await {
        Err(error) if error.code() == Some(Code::Forbidden) => {
            node.call(Method::GET, "/v1/admin/node", None).await
        }
        answer => answer,
    }
}

/// Queries all nodes concurrently. Returns at least one answer, or else an error.
async fn ask_all<T>(
    nodes: &[Client],
    ask: impl AsyncFn(Client) -> Result<T, ClientError>,
    is_member: impl Fn(&T) -> bool,
) -> Result<Answers<'_, T>, Failure> {
    let ask = &ask;
    let request =
        async |place: usize| (place, ask(nodes[place].with_timeout(ANSWER_TIMEOUT)).await);
    let mut requests: FuturesUnordered<_> = (0..nodes.len()).map(request).collect();

    let mut answers = Vec::new();
    let mut errors = Vec::new();
    let mut deadline = None;
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, requests.next()).await.unwrap_or(None),
            None => requests.next().await,
        };
        let Some((place, answer)) = next else { break };

        // A rejected token also starts the grace period, because the other nodes would reject it too.
        let starts_grace_period = match &answer {
            Ok(answer) => is_member(answer),
            Err(error) => is_refusal(error),
        };
        if starts_grace_period {
            deadline.get_or_insert(Instant::now() + GRACE_PERIOD);
        }

        match answer {
            Ok(answer) => answers.push((place, answer)),
            Err(error) => errors.push(error),
        }
    }

    if answers.is_empty() {
        return Err(explain(&errors));
    }

    answers.sort_by_key(|(place, _)| *place);
    Ok(answers
        .into_iter()
        .map(|(place, answer)| (&nodes[place], answer))
        .collect())
}

/// Groups the answers by their cluster. Answers without a cluster are dropped if there are several clusters. Otherwise,
/// they come last in the only group.
fn group_by_cluster<T>(
    answers: Answers<'_, T>,
    cluster: impl Fn(&T) -> Option<&str>,
) -> Vec<Answers<'_, T>> {
    let mut groups: Vec<Answers<'_, T>> = Vec::new();
    let mut without = Vec::new();
    for answer in answers {
        let id = cluster(&answer.1);
        match groups.iter_mut().find(|group| cluster(&group[0].1) == id) {
            Some(group) => group.push(answer),
            None if id.is_some() => groups.push(vec![answer]),
            None => without.push(answer),
        }
    }

    match &mut groups[..] {
        [] => groups.push(without),
        [only] => only.extend(without),
        _ => {}
    }
    groups
}

/// Fails if there are several clusters. Each item of `clusters` is a cluster's id and the URLs of its nodes.
fn refuse_several(clusters: Vec<(Option<&str>, Vec<&str>)>) -> Result<(), Failure> {
    if clusters.len() < 2 {
        return Ok(());
    }

    let describe = |(id, urls): &(Option<&str>, Vec<&str>)| {
        format!("{:.8} at {}", id.unwrap_or_default(), urls.join(","))
    };
    let message = format!(
        "the URLs belong to {} different clusters: {}. To change or back up a cluster, list only its URLs",
        clusters.len(),
        clusters.iter().map(describe).collect::<Vec<_>>().join("; "),
    );
    Err(Failure {
        code: Some(Code::OtherCluster),
        ..Failure::new(Exit::Bad, message)
    })
}

pub(super) fn is_refusal(error: &ClientError) -> bool {
    error.problem().is_some() && !error.is_temporary()
}

fn explain(errors: &[ClientError]) -> Failure {
    if let Some(refusal) = errors.iter().find(|error| is_refusal(error)) {
        return refusal.clone().into();
    }

    let causes: Vec<_> = errors.iter().map(ClientError::to_string).collect();
    let mut failure = Failure::new(Exit::Bad, causes.join("; "));
    failure.code = errors.iter().find_map(ClientError::code);
    if failure.code.is_some() {
        return failure;
    }

    // The node runs if it has sent a certificate that the client rejects.
    if causes.iter().all(|cause| cause.contains(" certificate")) {
        return failure.with_outcome("Check the node's --http-cert, and --cacert.");
    }
    failure.with_outcome("Check that the node runs, and that this is the address of its --http.")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader in the minority hands over, so no node is ready for a moment.
    #[test]
    fn a_backup_avoids_the_minority_even_if_no_node_is_ready() {
        let nodes = ["http://wrong:1", "http://right:1"].map(|url| Client::new([url]).unwrap());
        let state = |is_in_minority| {
            let mut report = NodeReport::default();
            report.cluster = Some("ours".to_owned());
            report.last = 9;
            report.in_minority = Some(is_in_minority);
            State {
                is_ready: false,
                report: Some(report),
            }
        };

        let candidates = Candidates(vec![(&nodes[0], state(true)), (&nodes[1], state(false))]);
        for stale in [false, true] {
            let best = candidates.for_backup(stale).ok().map(|it| it[0].url());
            assert_eq!(best, Some(nodes[1].url()));
        }
    }
}
