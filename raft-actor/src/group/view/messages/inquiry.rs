//! Requests between nodes that have no peer connection, such as join requests, and their answers.
//!
//! Each message consists of a version and a body. A node refuses versions and message kinds that it does not know.
//! Requests carry no abilities, so a node that is too old can be admitted, and is then refused by every handshake.
//!
//! An answer can be followed by the sender's [`Intent`].

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_core::membership::{Configuration, Member};
use raft_core::{ClusterId, Incarnation, NodeId};
use raft_net::Refusal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};

use super::intent::Intent;
use crate::Config;

const ENCODING_VERSION: u8 = 1;
/// The maximum number of addresses in one message.
pub(crate) const MAX_ADDRESSES: usize = 64;

/// The encoding of a cluster id or an incarnation: 16 bytes, big-endian.
type EncodedId = ByteArray<16>;

/// A request to join a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    incarnation: EncodedId,
    /// The address at which other nodes can reach the joining node.
    pub(crate) address: String,
    /// The name in the joining node's certificate. Empty if the node uses the default name for its id.
    pub(crate) tls_name: String,
    /// Whether the joining node wants to remain a learner.
    pub(crate) learner: bool,
    /// The id of the member that the joining node replaces, or 0 for none.
    pub(crate) replacing: u64,
}

impl JoinRequest {
    pub(crate) fn new(
        incarnation: Incarnation,
        address: String,
        tls_name: String,
        learner: bool,
        replacing: Option<NodeId>,
    ) -> Self {
        Self {
            incarnation: encode_id(incarnation.0),
            address,
            tls_name,
            learner,
            replacing: replacing.unwrap_or_default().0,
        }
    }

    /// Creates the join request for a node with this configuration and data folder.
    pub(crate) fn from_config(config: &Config, incarnation: Incarnation) -> Self {
        Self::new(
            incarnation,
            config.advertised_address().unwrap_or_default(),
            config.own_tls_name.clone().unwrap_or_default(),
            config.learner,
            config.replacing,
        )
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(u128::from_be_bytes(*self.incarnation))
    }

    /// Returns the joining node's description for the cluster configuration.
    pub(crate) fn member(&self) -> Member {
        Member {
            incarnation: Some(self.incarnation()),
            address: self.address.clone(),
            tls_name: self.tls_name.clone(),
        }
    }

    pub(crate) fn replaced_member(&self) -> Option<NodeId> {
        (self.replacing != 0).then_some(NodeId(self.replacing))
    }
}

/// A request that a node can send without being a member, such as a join request. The names of the variants are part of
/// the encoding. The name `ReachUpgraded` is reserved, because leaders that are too old send it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InquiryRequest {
    /// The sender asks to join the cluster.
    Join(JoinRequest),
    /// Asks the receiver to confirm that its data folder has this id.
    Reach(EncodedId),
    /// Asks the receiver to join this cluster through these addresses.
    Invite {
        cluster: EncodedId,
        addresses: Vec<String>,
        learner: bool,
        replacing: u64,
    },
    /// Asks for the addresses of the nodes in this cluster. The sender belongs to the cluster.
    #[serde(rename = "Who")]
    FindNodes(EncodedId),
    /// The sender starts from a list of addresses, and asks whether the receiver belongs to a cluster.
    Survey(JoinRequest),
}

impl InquiryRequest {
    pub(crate) fn reach(incarnation: Incarnation) -> Self {
        Self::Reach(encode_id(incarnation.0))
    }

    pub(crate) fn find_nodes(cluster: ClusterId) -> Self {
        Self::FindNodes(encode_id(cluster.0))
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }
}

/// The answer to an [`InquiryRequest`]. The names of the variants are part of the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InquiryAnswer {
    /// The requesting node is a member now.
    Welcome(Welcome),
    /// The leader may be at these addresses.
    Redirect { addresses: Vec<String> },
    /// The requesting node should ask again after `ms` milliseconds.
    Wait { ms: u64, why: String },
    /// The answering node confirms that it is the node that the sender is looking for. The value is the id of its data
    /// folder.
    Here(EncodedId),
    /// The answering node is not the node that the sender is looking for, or does not accept the invitation.
    NotHere,
    /// The answering node belongs to another cluster, whose id is not revealed.
    Other,
    /// The ids and addresses of the cluster's nodes.
    Nodes(Vec<(u64, String)>),
    /// The answering node has started Raft. `knows_asker` says whether the asking node's folder is or was a member.
    InCluster { knows_asker: bool },
    /// The answering node starts from a list of addresses, and has never voted or stored an entry.
    Starting(StartReport),
}

/// The state of a node that starts from a list of addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StartReport {
    /// The node's data folder, address and TLS name.
    pub(crate) node: JoinRequest,
    /// The list with which the node was started.
    pub(crate) list: BTreeSet<String>,
    /// The encoded first configuration, if the node has it on its disk.
    pub(crate) founders: Option<ByteBuf>,
}

impl StartReport {
    pub(crate) fn founders(&self) -> Option<Configuration> {
        Configuration::decode(self.founders.as_ref()?).ok()
    }
}

/// The id that the leader has assigned to a new member, its cluster, and the encoded configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    id: u64,
    cluster: EncodedId,
    #[serde(with = "serde_bytes")]
    configuration: Vec<u8>,
}

impl Welcome {
    pub(crate) fn new(id: NodeId, cluster: ClusterId, configuration: &Configuration) -> Self {
        Self {
            id: id.0,
            cluster: encode_id(cluster.0),
            configuration: configuration.encode().to_vec(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        NodeId(self.id)
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId(u128::from_be_bytes(*self.cluster))
    }

    /// The members of the cluster, if the encoding is valid.
    pub(crate) fn configuration(&self) -> Option<Configuration> {
        Configuration::decode(&self.configuration).ok()
    }

    /// Returns the configuration that the new node writes to disk, in which the node itself is a learner. Only the
    /// first members of a cluster record themselves as voters. A new node learns the voters from the log.
    pub(crate) fn configuration_to_record(&self) -> Option<Configuration> {
        let id = self.id();
        let mut known = self.configuration()?;
        known.voters.remove(&id);
        known.voters_outgoing.remove(&id);
        known.joining.remove(&id);
        known.learners_next.remove(&id);
        known.learners.insert(id);
        Some(known)
    }
}

impl InquiryAnswer {
    pub(crate) fn retry_after(ms: u64, why: impl Into<String>) -> Self {
        Self::Wait {
            ms,
            why: why.into(),
        }
    }

    pub(crate) fn confirm(incarnation: Incarnation) -> Self {
        Self::Here(encode_id(incarnation.0))
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode(bytes)
    }

    /// Encodes the answer, followed by the cluster name and the names of the commands.
    pub(crate) fn encode_with_intent(&self, intent: &Intent) -> Bytes {
        let name = rmp_serde::to_vec(&intent.cluster_name).unwrap_or_default();
        let commands = rmp_serde::to_vec(&intent.command_names).unwrap_or_default();
        [&self.encode()[..], &name, &commands].concat().into()
    }

    /// Decodes an answer and the intent, whose missing parts are empty.
    pub(crate) fn decode_with_intent(mut bytes: &[u8]) -> Option<(Self, Intent)> {
        let (version, answer): (u8, Self) = rmp_serde::from_read(&mut bytes).ok()?;
        let intent = Intent {
            cluster_name: rmp_serde::from_read(&mut bytes).unwrap_or_default(),
            command_names: rmp_serde::from_read(&mut bytes).unwrap_or_default(),
        };
        (version == ENCODING_VERSION).then_some((answer, intent))
    }
}

pub(crate) fn decode_incarnation(number: &EncodedId) -> Incarnation {
    Incarnation(u128::from_be_bytes(**number))
}

pub(crate) fn cluster(number: &EncodedId) -> ClusterId {
    ClusterId(u128::from_be_bytes(**number))
}

/// Refuses a request that this version does not know.
pub(crate) fn unknown_request_refusal() -> Refusal {
    Refusal::Malformed {
        what: "a request from another version of this library".to_owned(),
    }
}

pub(crate) fn encode_id(number: u128) -> EncodedId {
    ByteArray::new(number.to_be_bytes())
}

fn encode(body: &impl Serialize) -> Bytes {
    // Encoding plain values into memory cannot fail. An empty message would be refused.
    rmp_serde::to_vec(&(ENCODING_VERSION, body))
        .map(Bytes::from)
        .unwrap_or_default()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (version, body) = rmp_serde::from_slice::<(u8, T)>(bytes).ok()?;
    (version == ENCODING_VERSION).then_some(body)
}

#[cfg(test)]
mod tests {
    mod frozen;

    use super::*;

    fn sample_join_request() -> JoinRequest {
        let address = "10.0.0.2:7001".to_owned();
        let name = "two.example".to_owned();
        JoinRequest::new(Incarnation(7), address, name, true, Some(NodeId(3)))
    }

    #[test]
    fn requests_are_decoded_as_they_were_encoded() {
        let invite = InquiryRequest::Invite {
            cluster: encode_id(5),
            addresses: vec!["a:1".to_owned()],
            learner: false,
            replacing: 0,
        };
        for ask in [
            InquiryRequest::Join(sample_join_request()),
            InquiryRequest::reach(Incarnation(8)),
            invite,
            InquiryRequest::find_nodes(ClusterId(9)),
        ] {
            assert_eq!(InquiryRequest::decode(&ask.encode()), Some(ask));
        }

        assert_eq!(sample_join_request().incarnation(), Incarnation(7));
        assert_eq!(sample_join_request().replaced_member(), Some(NodeId(3)));
    }

    #[test]
    fn answers_are_decoded_as_they_were_encoded() {
        let mut configuration = Configuration::of([1, 2].map(NodeId));
        let member = Member {
            incarnation: Some(Incarnation(1)),
            address: "a:1".to_owned(),
            tls_name: String::new(),
        };
        configuration.about.insert(NodeId(2), member);
        let welcome = Welcome::new(NodeId(2), ClusterId(5), &configuration);
        assert_eq!(welcome.configuration(), Some(configuration));

        let answers = [
            InquiryAnswer::Welcome(welcome),
            InquiryAnswer::Redirect {
                addresses: vec!["a:1".to_owned()],
            },
            InquiryAnswer::retry_after(3, "later"),
            InquiryAnswer::confirm(Incarnation(1)),
            InquiryAnswer::NotHere,
            InquiryAnswer::Other,
            InquiryAnswer::Nodes(vec![(1, "a:1".to_owned())]),
        ];
        for answer in answers {
            for name in ["", "shop"] {
                let intent = Intent {
                    cluster_name: name.to_owned(),
                    command_names: vec!["Put".to_owned()],
                };
                let bytes = answer.encode_with_intent(&intent);
                assert_eq!(InquiryAnswer::decode(&bytes).as_ref(), Some(&answer));
                assert_eq!(
                    InquiryAnswer::decode_with_intent(&bytes),
                    Some((answer.clone(), intent))
                );

                // The previous release reads the name in this way, and appends nothing if it has none.
                let after_answer = &bytes[answer.encode().len()..];
                assert_eq!(rmp_serde::from_slice::<String>(after_answer).unwrap(), name);
                let unnamed = InquiryAnswer::decode_with_intent(&answer.encode());
                assert_eq!(unnamed, Some((answer.clone(), Intent::default())));
            }
        }
    }

    #[test]
    fn invalid_bytes_are_rejected() {
        for bytes in [&b""[..], &[0xc0], &[0x92, 2, 0xc0], &[0x92, 1, 0xa4]] {
            assert_eq!(InquiryRequest::decode(bytes), None);
            assert_eq!(InquiryAnswer::decode(bytes), None);
        }
    }
}
