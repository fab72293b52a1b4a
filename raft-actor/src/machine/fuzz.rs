//! The `make fuzz` targets for commands and their prefixes. They accept any bytes, and panic if they find a bug.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::Read as _;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::ByteBuf;

use super::codec::{self, NESTED_OPTIONS_VERSION};
use super::disk::prefix::split;
use super::stack::with_large_stack;
use crate::Propose;
use crate::errors::CodecError;
use crate::ledger::LIBRARY_VERSION;

/// A recursive command with each kind of variant and container.
#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Unit,
    Scalars(bool, i8, u64, i128, f64, char, String, ByteBuf),
    Set {
        value: Option<Option<Option<u8>>>,
        unit: Option<()>,
        next: Option<Box<Command>>,
    },
    List(Vec<Command>),
    Map(BTreeMap<Option<Option<u8>>, Command>),
    Not(Box<Command>),
    Extension(Extension),
    Untagged(Untagged),
}

/// A MessagePack extension that the application defines.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "_ExtStruct")]
struct Extension((i8, ByteBuf));

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    List(Vec<Option<Option<String>>>),
}

/// A command whose fields add a `Some` themselves. Serde buffers two of the variants, so the decoder has to retry.
#[derive(Debug, Serialize, Deserialize)]
enum Patch {
    Direct(Fields),
    Tagged(Tagged),
    Flattened {
        id: u8,
        #[serde(flatten)]
        fields: Fields,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Custom(Fields),
    Plain { name: Option<Option<u8>> },
}

#[derive(Debug, Serialize, Deserialize)]
struct Fields {
    #[serde(
        default,
        deserialize_with = "add_some",
        skip_serializing_if = "Option::is_none"
    )]
    name: Option<Option<u8>>,
    plain: Option<Option<u8>>,
}

fn add_some<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// A type that recurses without consuming input, so that only the nesting limit ends the recursion.
#[derive(Debug, Serialize, Deserialize)]
struct Chain(Option<Box<Chain>>);

/// Decodes a command by the rules of each library version. A slice and a stream must give the same value, that value
/// must survive a round trip, and version 0 must accept what plain `rmp-serde` accepts.
///
/// The first byte selects the type of the command, and the second one where the stream is split.
pub fn command(data: &[u8]) {
    let Some((&[what, split_at], bytes)) = data.split_first_chunk() else {
        return;
    };
    let split_at = usize::from(split_at).min(bytes.len());

    with_large_stack(|| match what {
        0..128 => {
            check_versions::<Command>(bytes, split_at, NESTED_OPTIONS_VERSION);
            if let Ok(plain) = CodecError::decode::<Command>(bytes) {
                let decoded = codec::with_library_version(0, || codec::decode(bytes));
                assert_same(&decoded.expect("version 0 is plain MessagePack"), &plain);
            }
        }
        128..255 => check_versions::<Vec<Patch>>(bytes, split_at, NESTED_OPTIONS_VERSION + 1),
        // Reaching the nesting limit of old versions and of streams would take most of the fuzzer's time.
        255 => codec::with_library_version(LIBRARY_VERSION, || {
            if let Ok(chain) = codec::decode::<Chain>(bytes) {
                check_round_trip(&chain);
            }
        }),
    });
}

/// `lossless_from` is the first library version that can represent all values of `T`.
fn check_versions<T: Debug + Serialize + DeserializeOwned>(
    bytes: &[u8],
    split_at: usize,
    lossless_from: u32,
) {
    for version in 0..=LIBRARY_VERSION {
        codec::with_library_version(version, || {
            let (start, end) = bytes.split_at(split_at);
            let streamed = codec::read_state::<T>(&mut start.chain(end));
            let Ok(value) = codec::decode::<T>(bytes) else {
                return;
            };
            assert_same(&streamed.expect("a stream is read like a slice"), &value);

            let longer = [bytes, &[0]].concat();
            codec::decode::<T>(&longer).expect_err("no bytes may follow a command");

            if version >= lossless_from {
                check_round_trip(&value);
            }
        });
    }
}

fn check_round_trip<T: Debug + Serialize + DeserializeOwned>(value: &T) {
    match codec::encode(value) {
        Ok(bytes) => {
            let decoded = codec::decode(&bytes).expect("an encoded command can be decoded");
            assert_same(&decoded, value);
        }
        // The encoder also counts the levels of fields that were missing in the input.
        Err(error) => assert!(error.to_string().contains("levels deep"), "{error}"),
    }
}

/// Compares the texts of two values, which are equal even if the values contain NaN.
#[track_caller]
fn assert_same<T: Debug>(left: &T, right: &T) {
    assert_eq!(format!("{left:?}"), format!("{right:?}"));
}

/// Returns a command with the prefix `data`, for the target of raft-actor-sqlite. Checks that the command is split
/// correctly, and that a raw command never has a prefix.
pub fn prefix(data: &[u8]) -> Bytes {
    let typed: &[u8] = b"typed";
    let mut proposal = Propose::new(Bytes::from_static(typed)).with_prefix(data);
    proposal.escape_prefix();
    assert_eq!(split(&proposal.command), Some((data, typed)));

    for bytes in [data, &proposal.command] {
        let mut raw = Propose::new(Bytes::copy_from_slice(bytes));
        raw.escape_prefix();
        assert_eq!(split(&raw.command), None);
    }
    proposal.command
}
