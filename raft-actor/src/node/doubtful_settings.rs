//! Warns of settings that are valid, but probably not what the operator has meant.
//!
//! Invariant: none of them prevents a start, because a running cluster may depend on them.

use std::net::SocketAddr;

use crate::Config;
use crate::config::wording::SettingSyntax;

const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// Checks a node that should listen on `listen`, and has bound the address `bound` for it.
pub(super) fn warn_of_loopback(listen: &str, bound: SocketAddr) {
    if raft_net::is_unexpected_loopback(listen, bound) {
        tracing::warn!(
            "this node listens only on loopback, because {listen} means {bound} on this machine. If other hosts must \
             reach it, add {}, or correct /etc/hosts",
            SettingSyntax::current().format_listen_on_all(listen)
        );
    }
}

pub(super) fn warn_of_unknown_variables(config: &Config) {
    for variable in &config.unknown_variables {
        tracing::warn!(
            "this node ignores {variable}, which is not one of its settings: --help lists the variables"
        );
    }
}

/// Unlike a shell, Docker keeps the quotes in a file of variables. With them, an absolute path becomes a relative one.
/// Call this before the paths are made absolute.
pub(super) fn warn_of_quotes(config: &Config) {
    let has_quote = |text: &str| text.starts_with(QUOTES) || text.ends_with(QUOTES);

    if let Some(folder) = config.data_folder()
        && has_quote(&folder.to_string_lossy())
    {
        let absolute = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        tracing::warn!(
            "the quotes in the setting `data` are part of the path, so the data is in {}. If that is the wrong place, \
             move that folder while the node is stopped, and remove the quotes. Do not delete a container before that",
            absolute.display()
        );
    }

    if has_quote(&config.cluster_name) {
        tracing::warn!(
            "the quotes in the setting `cluster_name` are part of the name: write it in the same way on all nodes"
        );
    }
}
