//! The target of `make fuzz`. It accepts any bytes, and panics if it finds a bug. It runs no SQL.

use raft_actor::{split_prefix, sql};

use crate::clock::Clock;
use crate::command::{self, Prefix};

/// Decodes the prefix of a command as a replica does, and as the tools that show the log do. A decoded prefix must
/// survive a round trip, and the log must never show its secret.
///
/// The input is used both as a prefix and as a whole command.
pub fn sql_prefix(data: &[u8]) {
    check_command(data);
    check_command(&raft_actor::fuzz::prefix(data));
}

fn check_command(command: &[u8]) {
    let description = sql::describe(command);
    let shown = sql::without_secret(command.to_vec().into());
    let Some((prefix, typed)) = split_prefix(command) else {
        assert_eq!(description, None);
        assert_eq!(shown, command);
        return;
    };

    let (shown_prefix, shown_typed) = split_prefix(&shown).expect("the prefix remains");
    assert_eq!(shown_prefix.len(), prefix.len());
    assert_eq!(shown_typed, typed);
    if let Ok(Prefix { stamp, .. }) = command::decode(shown_prefix) {
        assert_eq!(
            stamp.secret.unwrap_or_default(),
            [0; 32],
            "the secret is shown"
        );
    }

    if let Ok(prefix) = command::decode(prefix) {
        check_decoded(prefix);
    }
}

fn check_decoded(mut prefix: Prefix) {
    let encode = |prefix: &Prefix| prefix.encode().expect("a prefix can be encoded");
    let encoded = encode(&prefix);
    let decoded: Prefix = command::decode(&encoded).expect("an encoded prefix can be decoded");
    // Unlike the values, their texts are equal even if they contain NaN.
    assert_eq!(format!("{decoded:?}"), format!("{prefix:?}"));

    let clock = Clock::default().corrected(&prefix.stamp, 1);
    assert!(clock.unix_time_ms(2) >= prefix.stamp.unix_time_ms);

    // The log shows everything that a proposer has written, except for the secret.
    let shown = sql::without_secret(raft_actor::fuzz::prefix(&encoded));
    if let Some(secret) = &mut prefix.stamp.secret {
        secret.fill(0);
    }
    assert_eq!(shown, raft_actor::fuzz::prefix(&encode(&prefix)));
    assert_eq!(sql::describe(&shown).is_some(), prefix.sql.is_some());
}
