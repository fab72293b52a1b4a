//! An argument that names a member, by its id or by its address.

use std::str::FromStr;

use raft_core::NodeId;

#[derive(Clone, Debug)]
pub(crate) enum MemberArg {
    Id(NodeId),
    /// The address at which the other nodes reach the member.
    Address(String),
}

/// No member has the address, or several have it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct UnknownAddress(String);

impl FromStr for MemberArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains(':') {
            return Ok(Self::Address(text.trim().to_owned()));
        }
        crate::args::node(text)
            .map(Self::Id)
            .map_err(|error| format!("{error}, and an address is HOST:PORT"))
    }
}

impl MemberArg {
    /// Returns the member's id. `members` lists each member's id and address; an unknown address is empty.
    pub(crate) fn resolve(&self, members: &[(NodeId, String)]) -> Result<NodeId, UnknownAddress> {
        let address = match self {
            Self::Id(id) => return Ok(*id),
            Self::Address(address) => address,
        };

        let mut found = members
            .iter()
            .filter(|(_, other)| other.eq_ignore_ascii_case(address));
        let problem = match (found.next(), found.next()) {
            (Some((id, _)), None) => return Ok(*id),
            (Some(_), Some(_)) => "several members have",
            (None, _) => "no member has",
        };

        let members = members
            .iter()
            .map(|(id, address)| {
                if address.is_empty() {
                    id.to_string()
                } else {
                    format!("{id} at {}", crate::text::preview(address.as_bytes(), None))
                }
            })
            .collect::<Vec<_>>()
            .join(", ");
        Err(UnknownAddress(format!(
            "{problem} the address {address}: the members are {members}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_must_belong_to_exactly_one_member() {
        let members = [(1, "a:1"), (2, "a:10"), (3, "b:1"), (4, "b:1")]
            .map(|(id, address)| (NodeId(id), address.to_owned()));
        let resolve = |text: &str| text.parse::<MemberArg>().unwrap().resolve(&members).ok();
        assert_eq!(
            ["A:1", "a:10", "9", "b:1", "c:1"].map(resolve),
            [Some(1), Some(2), Some(9), None, None].map(|id| id.map(NodeId))
        );
    }
}
