//! Why a node could not create or join a cluster.

use std::time::Duration;

use raft_core::{ClusterId, NodeId};
use raft_net::Refusal;

/// Why a node could not create or join a cluster. You can repeat the call with the same data folder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// A member refuses this node, for a reason that is not temporary.
    #[error("the node at {address} refuses this node: {refusal}")]
    Refused {
        /// The address of the member.
        address: String,
        /// Why the member refuses this node, and what to do about it.
        refusal: Box<Refusal>,
    },
    /// No cluster accepted this node within [`Config::join_timeout`](crate::Config::join_timeout). If the nodes that
    /// answered were also trying to join, the error message says so: one of them must use
    /// [`lead`](crate::Config::lead) to create the cluster.
    #[error("could not join a cluster within {} ms: {}", waited.as_millis(), format_answers(.asked))]
    TimedOut {
        /// How long the node tried to join.
        waited: Duration,
        /// The addresses that were tried, each with the last answer or error.
        asked: Vec<(String, String)>,
    },
    /// The data folder and the node at this address belong to different clusters, and no other address leads to a node
    /// of the right cluster.
    #[error(
        "the data folder belongs to cluster {ours}, but the node at {address} to another one: correct the address. Only if you \
         no longer need this node's data, let it `join` with an empty data folder"
    )]
    OtherCluster {
        /// The address of the node that answered.
        address: String,
        /// The cluster to which the data folder belongs.
        ours: ClusterId,
    },
    /// The data folder is empty, but an existing cluster expects one of its members at this address. This node has
    /// probably lost its folder, and a new cluster would split the data. Use [`join`](crate::Config::join) instead.
    #[error(
        "node {from} of cluster {cluster} expects node {node} at this address: to enter that cluster, replace `lead` with \
         `join` and the address of a member. To create a separate cluster, give this node another address"
    )]
    Expected {
        /// The node that tried to connect to the expected member at this address.
        from: NodeId,
        /// The member that the existing cluster expects at this address.
        node: NodeId,
        /// The id of the existing cluster.
        cluster: ClusterId,
    },
    /// An address in [`Config::cluster`](crate::Config::cluster) or [`Config::join`](crate::Config::join) does not have
    /// the form `host:port`, is listed twice, or is this node's own address in a list of members.
    #[error("cannot join through {address}: {what}")]
    #[non_exhaustive]
    InvalidAddress {
        /// The invalid address.
        address: String,
        /// What is wrong with the address.
        what: String,
    },
    /// The list in [`Config::cluster`](crate::Config::cluster) is empty or too long.
    #[error("the list of the cluster's nodes must have 1 to {max} addresses, but has {len}")]
    #[non_exhaustive]
    ListLength {
        /// The number of addresses in the list.
        len: usize,
        /// The highest allowed number.
        max: usize,
    },
    /// The node starts with [`Config::cluster`](crate::Config::cluster) and certificates, but has no suitable TLS name.
    #[error(
        "with certificates, a listed node needs the setting `own_tls_name` and a certificate for that name, which must not \
         have the form node-ID: the id changes if the node loses its data folder"
    )]
    NoOwnTlsName,
    /// A member has sent an invalid response.
    #[error("cannot join through {address}: {what}")]
    Malformed {
        /// The address of the member.
        address: String,
        /// What is wrong with the response.
        what: String,
    },
}

/// The reply to a join request from a node that is itself waiting to join. The text must not change, because nodes of
/// other versions compare it.
pub(crate) const ANSWER_JOINING: &str = "this node is joining, and is in no cluster yet";
/// The reply that a node sends to a join request while it is about to create a cluster.
pub(crate) const ANSWER_ABOUT_TO_LEAD: &str = "this node is about to lead, and does not yet";
/// The prefix of a reply that redirects a join request to the leader's address.
pub(crate) const LEADER_AT_PREFIX: &str = "the leader is at ";
/// The advice that is added to the error message if all nodes are waiting to join.
pub(crate) const NO_LEADER_ADVICE: &str = "nodes that answered are waiting to join as well: if there is no cluster yet, start one of \
                               them with `lead` instead of `join`. If they have lost their data, use `raftctl recover` or \
                               `raftctl restore` instead";

/// Whether at least one of the nodes that answered is waiting to join, and none knows a leader.
pub(crate) fn all_wait_to_join(asked: &[(String, String)]) -> bool {
    let knows = |what: &str| what == ANSWER_ABOUT_TO_LEAD || what.starts_with(LEADER_AT_PREFIX);
    asked.iter().any(|(_, what)| what == ANSWER_JOINING)
        && !asked.iter().any(|(_, what)| knows(what))
}

fn format_answers(asked: &[(String, String)]) -> String {
    if asked.is_empty() {
        return "no address of a member was given, and no member has added this node".to_owned();
    }

    let mut answers: Vec<_> = asked
        .iter()
        .map(|(node, what)| format!("{node}: {what}"))
        .collect();
    if all_wait_to_join(asked) {
        answers.push(NO_LEADER_ADVICE.to_owned());
    }
    answers.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn if_all_nodes_wait_to_join_the_error_says_that_one_must_lead() {
        let message = |answers: &[&str]| {
            let asked = answers
                .iter()
                .map(|what| ("a:1".to_owned(), (*what).to_owned()))
                .collect();
            let waited = Duration::from_secs(1);
            JoinError::TimedOut { waited, asked }.to_string()
        };

        let leads = format!("{LEADER_AT_PREFIX}b:1");
        for (answers, has_advice) in [
            (&[ANSWER_JOINING, ANSWER_JOINING][..], true),
            (&[ANSWER_JOINING, "connection refused"], true),
            (&["connection refused"], false),
            (&[ANSWER_JOINING, ANSWER_ABOUT_TO_LEAD], false),
            (&[ANSWER_JOINING, &leads], false),
            (&[], false),
        ] {
            assert_eq!(
                message(answers).ends_with(NO_LEADER_ADVICE),
                has_advice,
                "{answers:?}"
            );
        }
    }
}
