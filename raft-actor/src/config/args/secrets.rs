//! Reads the cluster secret from its variable. Also keeps secrets, keys and tokens out of clap's errors, which quote the
//! argument that they are about.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ErrorKind};
use raft_net::ClusterSecret;

use super::{ConfigArgsError, SettingSource, find_variable, variable_name};
use crate::Config;

/// The length of the shortest token that raft-http accepts.
const MIN_TOKEN_LEN: usize = 16;

/// The setting that has only a variable.
pub(super) const SECRET_SETTING: &str = "cluster_secret";

/// The settings that protect the nodes' port.
const CREDENTIAL_SETTINGS: [&str; 5] = [
    SECRET_SETTING,
    "cluster_secret_file",
    "tls_ca",
    "tls_cert",
    "tls_key",
];

/// Returns a variable for the secret or the certificates that is set but empty, as after a failed substitution.
pub(super) fn find_empty_variable(
    environment: impl Fn(&str) -> Option<OsString>,
) -> Option<String> {
    CREDENTIAL_SETTINGS
        .into_iter()
        .map(variable_name)
        .find(|variable| environment(variable).is_some_and(|value| value.is_empty()))
}

/// Reads `RAFT_CLUSTER_SECRET`. `file_origin` is where the path of a file with the secret has come from, if there is one.
pub(super) fn read_variable(
    config: &mut Config,
    file_origin: Option<&SettingSource>,
    environment: impl Fn(&str) -> Option<OsString>,
) -> Result<(), ConfigArgsError> {
    let Some((origin, value)) = find_variable(SECRET_SETTING, environment) else {
        return Ok(());
    };
    let invalid = |problem: String| ConfigArgsError::Value {
        origin: origin.clone(),
        problem,
    };

    match file_origin {
        Some(SettingSource::Flag(_)) => return Ok(()),
        Some(SettingSource::Variable(other)) => {
            return Err(invalid(format!("{other} is set too: give only one")));
        }
        _ => {}
    }

    let text = value
        .into_string()
        .map_err(|_| invalid("the value is not UTF-8".to_owned()))?;
    // A path can be long enough for a secret, but is easy to guess.
    if ClusterSecret::looks_like_path(Path::new(text.trim())) {
        let advice = "it contains the path of a file, but must contain the secret itself: set RAFT_CLUSTER_SECRET_FILE instead";
        return Err(invalid(advice.to_owned()));
    }

    let secret = ClusterSecret::Text(text);
    secret
        .fingerprints()
        .map_err(|error| invalid(error.problem.to_string()))?;
    config.cluster_secret = Some(secret);
    Ok(())
}

/// Like [`clap::Error::exit`], but does not print an unexpected argument that may be a secret.
pub fn exit_without_secrets(error: &clap::Error) -> ! {
    let argument = match error.kind() {
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        _ => None,
    };

    if argument.is_some_and(|argument| may_be_secret(&argument.to_string())) {
        let message = "unexpected argument, which is not shown in case it is a key or a token. A flag for a file must have \
                       its path, not its content\n";
        clap::Error::raw(error.kind(), message).exit()
    }
    error.exit()
}

fn may_be_secret(argument: &str) -> bool {
    let is_flag = argument.starts_with('-');
    let is_address_or_text = argument.contains([':', '.', ' ']);
    let may_be_token = argument.len() >= MIN_TOKEN_LEN && !is_flag && !is_address_or_text;
    may_be_token || raft_net::pem::check_path(Path::new(argument)).is_err()
}
