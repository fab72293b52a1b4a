//! Detects invalid addresses (`host:port`), and addresses that other nodes cannot reach.
//!
//! [`is_address`] decides which addresses nodes can send to each other, and never changes. The checks here are for
//! addresses that a person has written. They find typical mistakes, and say what to write instead.

use std::net::{IpAddr, SocketAddr};

use crate::{is_address, is_within_process};

/// Characters that host names never contain, but URLs, lists and templates do.
const INVALID_HOST_CHARS: [char; 14] = [
    '/', '\\', '$', '{', '}', '<', '>', '=', ',', '@', '?', '#', '"', '\'',
];

/// Why other nodes cannot connect to an address. The text continues a sentence that begins with the address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressProblem {
    /// The address does not have the form `host:port`.
    #[error("is not of the form host:port, with a port from 1 to 65535")]
    Form,
    /// The address is a URL.
    #[error("is a URL: write {0}")]
    Url(
        /// The suggested address to use instead of the URL.
        String,
    ),
    /// The address contains a placeholder like `${POD}`.
    #[error("contains a placeholder that was not replaced: check that its variable is set")]
    Placeholder,
    /// The address is `0.0.0.0` or `[::]`. A node can listen there, but no host has this address.
    #[error("means all interfaces of a host, so other nodes cannot connect to it")]
    Unspecified,
    /// The address is a multicast or broadcast address, which TCP does not support.
    #[error("is a multicast or broadcast address, which TCP does not support")]
    Multicast,
    /// The address is an IPv6 link-local address without a zone, so it does not identify a network.
    #[error(
        "is a link-local address, which is valid only within one network segment: use an address at which all other nodes \
         can reach this host"
    )]
    LinkLocal,
}

impl AddressProblem {
    /// Returns why other nodes cannot connect to `address`, as far as that is known without a lookup of its name.
    #[must_use]
    pub fn of(address: &str) -> Option<Self> {
        if is_within_process(address) {
            return (!is_address(address)).then_some(Self::Form);
        }

        if let Some(problem) = Self::check_form(address) {
            return Some(problem);
        }
        if address.is_empty() || !is_address(address) {
            return Some(Self::Form);
        }

        match address.parse().ok()? {
            SocketAddr::V6(at) if at.ip().is_unicast_link_local() && at.scope_id() == 0 => {
                Some(Self::LinkLocal)
            }
            at => Self::check_ip(at.ip()),
        }
    }

    /// Returns what is wrong with the form of `address`, except for the port.
    pub(crate) fn check_form(address: &str) -> Option<Self> {
        if let Some((_, rest)) = address.split_once("://") {
            let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
            let is_complete =
                !host.is_empty() && is_address(host) && Self::check_form(host).is_none();
            let expected = if is_complete { host } else { "host:port" };
            return Some(Self::Url(expected.to_owned()));
        }

        let is_template = address.contains('$') || address.contains(['{', '}']);
        if is_template {
            return Some(Self::Placeholder);
        }

        address.contains(INVALID_HOST_CHARS).then_some(Self::Form)
    }

    /// Returns why other nodes cannot connect to a host with the address `ip`.
    pub(crate) fn check_ip(ip: IpAddr) -> Option<Self> {
        let ip = ip.to_canonical();
        let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
        if ip.is_unspecified() {
            Some(Self::Unspecified)
        } else if ip.is_multicast() || is_broadcast {
            Some(Self::Multicast)
        } else {
            None
        }
    }
}

/// Whether `address` has a host name that does not suggest loopback, but was resolved to it. Debian's `/etc/hosts` gives
/// a machine's own name the address 127.0.1.1.
#[must_use]
pub fn is_unexpected_loopback(address: &str, resolved: SocketAddr) -> bool {
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    let is_ip = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_expected =
        is_ip || is_within_process(address) || host.to_ascii_lowercase().contains("localhost");
    resolved.ip().to_canonical().is_loopback() && !is_expected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_unexpected_only_for_an_ordinary_name() {
        let loopback = "127.0.1.1:1".parse().unwrap();
        assert!(is_unexpected_loopback("db1:1", loopback));
        assert!(!is_unexpected_loopback(
            "db1:1",
            "10.0.0.1:1".parse().unwrap()
        ));
        for address in [
            "Localhost:1",
            "a.localhost:1",
            "127.0.1.1:1",
            "[::1]:1",
            "memory/a:1",
        ] {
            assert!(!is_unexpected_loopback(address, loopback), "{address}");
        }
    }

    #[test]
    fn valid_addresses_are_accepted() {
        for good in [
            "10.0.0.2:7001",
            "[2001:db8::1]:7001",
            "node_2.example:7001",
            "localhost:1",
            "memory/test:1",
            "::1:7001",
        ] {
            assert_eq!(AddressProblem::of(good), None, "{good}");
        }
    }

    #[test]
    fn typical_mistakes_are_distinguished() {
        use AddressProblem as P;
        let url = |host: &str| P::Url(host.into());
        for (bad, expected) in [
            ("", P::Form),
            ("host", P::Form),
            ("host:0", P::Form),
            ("1=host:7001", P::Form),
            ("host:7001/", P::Form),
            ("memory/test", P::Form),
            ("http://host:7001", url("host:7001")),
            ("https://host:7001/raft?x=1", url("host:7001")),
            ("http://host", url("host:port")),
            ("http://${POD}:7001", url("host:port")),
            ("${POD}:7001", P::Placeholder),
            ("$POD.raft:7001", P::Placeholder),
            ("{{ pod }}:7001", P::Placeholder),
            ("0.0.0.0:7001", P::Unspecified),
            ("[::]:7001", P::Unspecified),
            ("[::ffff:0.0.0.0]:7001", P::Unspecified),
            ("224.0.0.1:7001", P::Multicast),
            ("[ff02::1]:7001", P::Multicast),
            ("255.255.255.255:7001", P::Multicast),
            ("[fe80::1]:7001", P::LinkLocal),
        ] {
            assert_eq!(AddressProblem::of(bad), Some(expected), "{bad}");
        }
    }

    #[test]
    fn the_suggestion_for_a_url_is_a_valid_address() {
        let Some(AddressProblem::Url(instead)) = AddressProblem::of("http://node-2:7002/") else {
            panic!("it is a URL");
        };
        assert_eq!(AddressProblem::of(&instead), None);
    }
}
