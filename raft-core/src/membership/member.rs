//! The data that a configuration stores about a member besides its id: its data folder and its address.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Configuration;
use crate::{Incarnation, NodeId};

/// The maximum length of a member's address, in bytes: a domain name and a port.
pub const ADDRESS_LEN_MAX: usize = 261;

/// The maximum length of the name in a member's certificate, in bytes: a domain name.
pub const TLS_NAME_LEN_MAX: usize = 253;

/// The address and the identity of a member, which other nodes need to connect to it.
///
/// Raft itself does not use this data. It is part of the [`Configuration`] so that a single log entry adds a node
/// together with everything that others need to know about it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The id of the data folder, or `None` if it is not known. Once it is known, it never changes.
    pub incarnation: Option<Incarnation>,
    /// The address (`host:port`) at which other nodes connect to the member. It is at most 261 bytes long, and is empty
    /// if it is not known.
    pub address: String,
    /// The DNS name in the certificate of the member, with at most 253 bytes. It is empty for the default name,
    /// `node-<id>`.
    pub tls_name: String,
}

impl Member {
    /// Returns whether the address and the TLS name have a valid form.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let name = &self.tls_name;
        is_address(&self.address) && name.len() <= TLS_NAME_LEN_MAX && is_printable(name)
    }
}

impl Configuration {
    /// Creates a configuration with these nodes as voters and no other members. It records the ids of their data
    /// folders, but no addresses.
    #[must_use]
    pub fn of_folders(folders: impl IntoIterator<Item = (NodeId, Incarnation)>) -> Self {
        let known = |incarnation| Member {
            incarnation: Some(incarnation),
            ..Member::default()
        };
        let about: BTreeMap<_, _> = folders
            .into_iter()
            .map(|(id, folder)| (id, known(folder)))
            .collect();

        Self {
            voters: about.keys().copied().collect(),
            about,
            ..Self::default()
        }
    }

    /// Returns the ids of the data folders, for all members whose data folder is known.
    #[must_use]
    pub fn folders(&self) -> BTreeMap<NodeId, Incarnation> {
        self.about
            .iter()
            .filter_map(|(id, member)| Some((*id, member.incarnation?)))
            .collect()
    }
}

/// Returns whether `address` is empty, or has the form `host:port` with at most [`ADDRESS_LEN_MAX`] bytes of printable
/// ASCII. This does not check whether the address can be reached.
#[must_use]
pub fn is_address(address: &str) -> bool {
    if address.is_empty() {
        return true;
    }
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };

    let is_port_valid = port.parse::<u16>().is_ok_and(|port| port != 0);
    !host.is_empty() && is_port_valid && address.len() <= ADDRESS_LEN_MAX && is_printable(address)
}

fn is_printable(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}
