//! Keeps keys and tokens out of clap's errors, which quote the argument that they are about.

use std::path::Path;

use clap::error::{ContextKind, ErrorKind};

/// The length of the shortest token that raft-http accepts.
const MIN_TOKEN_LEN: usize = 16;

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
