//! The crate's own part of a command in the log. raft-actor stores it as a *prefix* before the typed command, if there
//! is a typed command. The prefix is MessagePack with structs as arrays, and every later release must read it.

use raft_actor::errors::CodecError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Statement;
use crate::clock::Stamp;
use crate::migration::ProposedMigration;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Prefix {
    pub(crate) stamp: Stamp,
    /// `None` if a typed command follows.
    pub(crate) sql: Option<Sql>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Sql {
    /// The response is a list of [`Executed`](crate::Executed).
    #[serde(rename = "s")]
    Statements(Vec<Statement>),
    /// The response is the number of new migrations.
    #[serde(rename = "m")]
    Migrations(Vec<ProposedMigration>),
}

impl Prefix {
    /// Encodes the prefix into a buffer that rarely has to grow. Unlike a response, it is not kept.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, crate::Error> {
        encode_into(Vec::with_capacity(1000), self)
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>, crate::Error> {
    encode_into(Vec::new(), value)
}

fn encode_into(mut bytes: Vec<u8>, value: &impl Serialize) -> Result<Vec<u8>, crate::Error> {
    rmp_serde::encode::write(&mut bytes, value)
        .map_err(|error| crate::Error::Codec(CodecError::Encode(error.to_string())))?;
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, crate::Error> {
    rmp_serde::from_slice(bytes)
        .map_err(|error| crate::Error::Codec(CodecError::Decode(error.to_string())))
}

#[cfg(test)]
mod tests {
    use raft_actor::sql;

    use super::*;

    #[test]
    fn the_encoding_is_stable() {
        let statement = Statement::new("?", (7, 0.5, "a", [1u8], None::<i64>)).expect_changes(1);
        let prefix = Prefix {
            stamp: Stamp {
                unix_time_ms: 300,
                secret: None,
            },
            sql: Some(Sql::Statements(vec![statement])),
        };

        let expected = b"\x92\x92\xcd\x01\x2c\xc0\x81\xa1s\x91\x93\xa1?\x95\x81\xa1i\x07\x81\xa1r\xcb\x3f\xe0\0\0\0\0\0\0\
                         \x81\xa1t\xa1a\x81\xa1b\xc4\x01\x01\xa1n\x01";
        assert_eq!(prefix.encode().unwrap(), expected);
        assert_eq!(
            encode(&decode::<Prefix>(expected).unwrap()).unwrap(),
            expected
        );
    }

    /// raft-actor reads the prefix too, to show the log.
    #[test]
    fn the_log_hides_the_secret_in_any_prefix() {
        let command = |prefix: &[u8]| {
            let len = (prefix.len() as u32).to_be_bytes();
            [b"\xc1p", &len[..], prefix, b"typed"].concat()
        };
        let hide = |command: Vec<u8>| sql::without_secret(command.into());
        let stamp = |byte: Option<u8>| Stamp {
            unix_time_ms: 300,
            secret: byte.map(|byte| [byte; 32]),
        };
        let known = |byte| {
            let prefix = Prefix {
                stamp: stamp(byte),
                sql: Some(Sql::Statements(vec![Statement::new("?", [7])])),
            };
            prefix.encode().unwrap()
        };

        let shown = hide(command(&known(Some(7))));
        assert_eq!(shown, command(&known(Some(0))));
        assert_eq!(sql::describe(&shown).unwrap(), "? [7]");
        assert_eq!(hide(command(&known(None))), command(&known(None)));

        // A later release may add other things after the stamp.
        let longer = |byte| command(&encode(&(stamp(Some(byte)), "new", "fields")).unwrap());
        assert_eq!(hide(longer(7)), longer(0));

        let secret = serde_bytes::Bytes::new(&[7; 32]);
        for unknown in [
            encode(&((300, (), secret), ())).unwrap(),
            encode(&("first", stamp(Some(7)))).unwrap(),
            encode(&secret).unwrap(),
            known(Some(7))[..30].to_vec(),
        ] {
            let zeros = command(&vec![0; unknown.len()]);
            assert_eq!(hide(command(&unknown)), zeros);
        }
    }
}
