//! Tests that decoding returns the encoded value, and that each version can read what earlier ones wrote.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;

use proptest::prelude::*;
use serde::{Deserialize, Deserializer, Serializer};

use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A reader that returns at most one byte per call.
struct OneByteReader<'b>(&'b [u8]);

impl Read for OneByteReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = buffer.len().min(1);
        self.0.read(&mut buffer[..len])
    }
}

/// Checks that `value` can be read back from memory and from streams, with the newest version.
fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    let bytes = encode(&value).unwrap();
    assert_eq!(decode::<T>(&bytes).unwrap(), value, "{}", hex(&bytes));
    let mut written = Vec::new();
    write(&value, &mut written).unwrap();
    assert_eq!(written, bytes);
    assert_eq!(read_state::<T>(&mut written.as_slice()).unwrap(), value);
    assert_eq!(
        read_state::<T>(&mut OneByteReader(&written)).unwrap(),
        value
    );
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct NestedOptionFields {
    name: Option<Option<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    age: Option<Option<u8>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(Option<Option<u8>>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct InnerNewtype(Option<u8>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum NestedOptionVariants {
    Nothing,
    One(Option<Option<u8>>),
    Two(Option<Option<u8>>, u8),
    Named { to: Option<Option<u8>> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum TaggedEnum {
    Set { to: Option<Option<u8>> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum UntaggedEnum {
    Set { to: Option<Option<u8>> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct FlattenedStruct {
    before: u8,
    #[serde(flatten)]
    patch: NestedOptionFields,
}

#[test]
fn nested_none_is_preserved_everywhere() {
    assert_round_trip(Some(None::<u8>));
    assert_round_trip(None::<Option<u8>>);
    assert_round_trip(Some(Some(5)));
    assert_round_trip(Some(()));
    assert_round_trip(Some(Unit));

    assert_round_trip([None, Some(None), Some(Some(None)), Some(Some(Some(1)))]);
    assert_round_trip((Some(None::<u8>), 7, Some(Some(8))));
    assert_round_trip(vec![Some(None), None, Some(Some("x".to_owned()))]);
    assert_round_trip(BTreeMap::from([
        (1, Some(None)),
        (2, None),
        (3, Some(Some(3))),
    ]));
    assert_round_trip(BTreeMap::from([
        (Some(None), 1),
        (None, 2),
        (Some(Some(3)), 3),
    ]));

    assert_round_trip(Newtype(Some(None)));
    assert_round_trip(Some(Newtype(Some(None))));
    assert_round_trip(Some(InnerNewtype(None)));
    assert_round_trip(Some(Some(InnerNewtype(Some(1)))));
    assert_round_trip(Some(Box::new(None::<NestedOptionFields>)));
    assert_round_trip(NestedOptionFields {
        name: Some(None),
        age: Some(None),
    });
    assert_round_trip(NestedOptionFields::default());

    for option in [None, Some(None), Some(Some(5))] {
        assert_round_trip(NestedOptionVariants::One(option));
        assert_round_trip(NestedOptionVariants::Two(option, 3));
        assert_round_trip(NestedOptionVariants::Named { to: option });
        assert_round_trip(Some(NestedOptionVariants::One(option)));
        assert_round_trip(TaggedEnum::Set { to: option });
        assert_round_trip(UntaggedEnum::Set { to: option });
        assert_round_trip(FlattenedStruct {
            before: 1,
            patch: NestedOptionFields {
                name: Some(None),
                age: option,
            },
        });
    }
    assert_round_trip(Some(Some(NestedOptionVariants::Nothing)));
}

/// A MessagePack extension that an application defines.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "_ExtStruct")]
struct CustomExtension((i8, serde_bytes::ByteBuf));

#[test]
fn values_without_nested_options_round_trip() {
    let bytes = |len| serde_bytes::ByteBuf::from(vec![0xd4; len]);
    assert_round_trip(CustomExtension((5, bytes(1))));
    assert_round_trip(Some(CustomExtension((-44, bytes(2)))));
    assert_round_trip((Some(CustomExtension((-44, bytes(16)))), Some(None::<u8>)));
    assert_round_trip((Some(None::<u8>), bytes(3), 0x6e_u8, u128::MAX, i64::MIN));
    assert_round_trip((
        "ä".repeat(40),
        'ö',
        0.5_f32,
        f64::MAX,
        true,
        Some(None::<()>),
    ));
}

/// The encoding must never change, because logs and snapshots outlive the version that wrote them.
#[test]
fn the_encoding_does_not_change() {
    let patch = NestedOptionFields {
        name: Some(None),
        age: Some(Some(5)),
    };
    let value = (patch, Some(Some(None::<u8>)), None::<u8>);
    let Encoded { first, nested } = Encoded::encode(&value).unwrap();
    assert_eq!(hex(&first), "9382a46e616d65c0a361676505c0c0");
    assert_eq!(
        hex(&nested.unwrap()),
        "9382a46e616d65d46e01a361676505d46e02c0"
    );
}

#[test]
fn each_version_decodes_by_its_own_rules() {
    let cleared = NestedOptionFields {
        name: Some(None),
        age: None,
    };
    let Encoded { first, nested } = Encoded::encode(&cleared).unwrap();
    let nested = nested.unwrap();

    // The first version did not distinguish `Some(None)` from `None`, and its logs must keep their meaning.
    assert_eq!(
        with_library_version(0, || encode(&cleared)),
        Ok(first.clone())
    );
    assert_eq!(
        with_library_version(0, || decode(&first)),
        Ok(NestedOptionFields::default())
    );
    assert!(with_library_version(0, || decode::<NestedOptionFields>(&nested)).is_err());

    // The newest version can also read commands that were encoded before the switch.
    assert_eq!(decode(&first), Ok(NestedOptionFields::default()));
    assert_eq!(decode(&nested), Ok(cleared.clone()));

    let mut written = Vec::new();
    with_library_version(0, || write(&cleared, &mut written)).unwrap();
    assert_eq!(written, first);
    let read = with_library_version(0, || {
        read_state::<NestedOptionFields>(&mut written.as_slice())
    });
    assert_eq!(read.unwrap(), NestedOptionFields::default());
}

#[test]
fn damaged_bytes_are_an_error() {
    let bytes = encode(&(Some(None::<u8>), Some(Some(5_u8)), "text")).unwrap();
    type TestTuple = (Option<Option<u8>>, Option<Option<u8>>, String);
    for len in 0..bytes.len() {
        assert!(decode::<TestTuple>(&bytes[..len]).is_err(), "{len}");
        assert!(
            read_state::<TestTuple>(&mut &bytes[..len]).is_err(),
            "{len}"
        );
    }
    let longer = [&bytes[..], &[0]].concat();
    let error = decode::<TestTuple>(&longer).unwrap_err().to_string();
    assert!(error.contains("1 bytes follow it"), "{error}");
    // The invalid inputs are a MessagePack extension that counts zero `Some`s, and an extension with another type
    // number.
    for wrong in [b"\xd4\x6e\x00", b"\xd4\x6f\x01"] {
        assert!(decode::<Option<Option<u8>>>(wrong).is_err(), "{wrong:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Values without a `Some` around nil have the same bytes in all versions.
    #[test]
    fn values_without_nested_options_keep_their_encoding(value: (Option<u8>, Vec<Option<String>>, BTreeMap<u8, (bool, Option<i64>)>, u128)) {
        let Encoded { first, nested } = Encoded::encode(&value).unwrap();
        prop_assert!(nested.is_none());
        prop_assert_eq!(decode(&first), Ok(value));
    }

    #[test]
    fn random_nested_options_are_preserved(value: Vec<(Option<Option<u8>>, Option<Option<Option<String>>>)>) {
        assert_round_trip(value);
    }
}

proptest! {
    /// Decoding random bytes returns a value or an error. Reading the bytes in pieces gives the same value.
    #[test]
    fn random_bytes_never_panic(bytes in proptest::collection::vec(prop_oneof![Just(0xd4), Just(0x6e), Just(1), Just(0x91), any::<u8>()], 0..20)) {
        type Value = Vec<Option<Option<Option<u8>>>>;
        let whole = decode::<Value>(&bytes);
        if let Ok(whole) = whole {
            prop_assert_eq!(read_state::<Value>(&mut OneByteReader(&bytes)).unwrap(), whole);
        }
    }
}

fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(d: D) -> Result<Option<T>, D::Error> {
    T::deserialize(d).map(Some)
}

/// Writes `Some(None)` as `None`, like `double_option` of the crate `serde_with`.
fn inner<S: Serializer>(value: &Option<Option<u8>>, s: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(inner) => inner.serialize(s),
        None => s.serialize_unit(),
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct MixedOptionFields {
    #[serde(default, deserialize_with = "present")]
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<Option<u8>>,
    plain: Option<Option<u8>>,
    #[serde(default, deserialize_with = "present", serialize_with = "inner")]
    #[serde(skip_serializing_if = "Option::is_none")]
    double: Option<Option<u8>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct AlwaysSome<T>(
    #[serde(
        deserialize_with = "present",
        bound(deserialize = "T: Deserialize<'de>")
    )]
    Option<T>,
);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    value: T,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum TaggedFields {
    Mixed(MixedOptionFields),
    /// Has a field with the same name as one in `MixedOptionFields`, but without `deserialize_with`.
    Plain(NestedOptionFields),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum BufferedEnum<T> {
    Value(T),
}

fn mixed_option_fields(options: [Option<Option<u8>>; 3]) -> MixedOptionFields {
    let [name, plain, double] = options;
    MixedOptionFields {
        name,
        plain,
        double,
    }
}

#[test]
fn fields_that_add_a_some_are_preserved() {
    let options = [None, Some(None), Some(Some(5))];
    let all = (0..27).map(|n| mixed_option_fields([n % 3, n / 3 % 3, n / 9].map(|at| options[at])));
    let plain = TaggedFields::Plain(NestedOptionFields {
        name: Some(None),
        age: None,
    });
    for value in all.clone() {
        assert_round_trip(value.clone());
        assert_round_trip(BufferedEnum::Value(value.clone()));
        assert_round_trip([TaggedFields::Mixed(value.clone()), plain.clone()]);
        assert_round_trip(Flattened { value });
    }
    assert_round_trip(BufferedEnum::Value(all.collect::<Vec<_>>()));
    let cleared = AlwaysSome(Some(None::<u8>));
    assert_round_trip(Some(cleared.clone()));
    assert_round_trip(AlwaysSome(Some(Some(None::<u8>))));
    assert_round_trip(BTreeMap::from([(1, cleared.clone())]));
    assert_round_trip((Ok::<_, u8>(cleared.clone()), cleared));
}

#[test]
fn version_1_accepts_fields_that_add_a_some_only_in_snapshots() {
    fn assert_only_snapshot_decodes_in_version_1<
        T: Serialize + DeserializeOwned + PartialEq + Debug,
    >(
        value: T,
    ) {
        let bytes = with_library_version(1, || encode(&value)).unwrap();
        assert!(with_library_version(1, || decode::<T>(&bytes)).is_err());
        assert_eq!(
            with_library_version(2, || decode::<T>(&bytes)).unwrap(),
            value
        );
        assert_eq!(
            with_library_version(1, || read_state::<T>(&mut &bytes[..])).unwrap(),
            value
        );
    }
    let value = mixed_option_fields([Some(None); 3]);
    assert_only_snapshot_decodes_in_version_1(value.clone());
    assert_only_snapshot_decodes_in_version_1(vec![Flattened { value }; 300]);
}

#[test]
fn a_long_snapshot_is_kept_in_memory_only_if_necessary() {
    let value = (
        "x".repeat(2 * MAX_RETAINED_BYTES),
        BufferedEnum::Value(mixed_option_fields([Some(None); 3])),
    );
    let bytes = encode(&value).unwrap();
    let read = || read_state::<(String, BufferedEnum<MixedOptionFields>)>(&mut &bytes[..]);
    assert!(read().is_err() && retains_whole_snapshots());
    assert!(read().unwrap() == value);
}

#[test]
fn a_command_that_does_not_round_trip_is_refused() {
    // This type accepts nil, so the decoder cannot tell that the field adds a `Some`.
    type Json = AlwaysSome<Option<serde_json::Value>>;
    let cleared: Json = AlwaysSome(Some(None));
    let sent = proposal(&cleared).unwrap().command;
    assert_eq!(decode::<Json>(&sent).unwrap(), cleared);
    assert!(proposal(&(cleared, Some(None::<u8>))).is_err());
    assert!(proposal(&AlwaysSome(None::<Option<u8>>)).is_err());
    let map: HashMap<_, _> = (0..50_u8).map(|key| (key, Some(None::<u8>))).collect();
    assert!(proposal(&map).is_ok());
}

#[test]
fn the_order_of_a_map_does_not_decide_the_encoding() {
    let field = |key| (key, AlwaysSome(Some(None::<u8>)));
    let cleared: HashMap<_, _> = (0..50_u8).map(field).collect();
    assert!(proposal(&cleared).unwrap().nested_encoding.is_none());
    // The plain encoding keeps the number of `Some`s here, but moves one to another field.
    let moved = (AlwaysSome(None::<Option<u8>>), Some(None::<u8>));
    assert!(proposal(&(cleared, moved)).is_err());
}

#[derive(Default, Serialize, Deserialize)]
enum DeeplyNested {
    #[default]
    End,
    Variant(Box<DeeplyNested>),
    Pair(u8, Box<DeeplyNested>),
    Named {
        next: Option<Box<DeeplyNested>>,
    },
    Map(BTreeMap<u8, DeeplyNested>),
    Flat(Box<Flattened<BTreeMap<String, DeeplyNested>>>),
}

/// A recursive type whose nesting levels consume no bytes, so any byte except nil decodes as an infinitely nested
/// value.
#[derive(Serialize, Deserialize)]
struct EndlessChain(Option<Box<EndlessChain>>);

#[test]
fn every_kind_of_nesting_is_limited_on_a_small_stack() {
    type AddNestingFn = fn(DeeplyNested) -> DeeplyNested;
    let kinds: [(usize, AddNestingFn); 5] = [
        (1, |deep| DeeplyNested::Variant(deep.into())),
        (2, |deep| DeeplyNested::Pair(0, deep.into())),
        (3, |deep| DeeplyNested::Named {
            next: Some(deep.into()),
        }),
        (2, |deep| DeeplyNested::Map([(0, deep)].into())),
        (2, |deep| {
            let value = [(String::new(), deep)].into();
            DeeplyNested::Flat(Flattened { value }.into())
        }),
    ];

    let check = move || {
        for (levels, wrap) in kinds {
            let deep = (0..MAX_NESTING / levels).fold(DeeplyNested::End, |deep, _| wrap(deep));
            let bytes = encode(&deep).unwrap();
            let decoded = with_library_version(2, || decode::<BufferedEnum<DeeplyNested>>(&bytes));
            stack::with_large_stack(|| drop(decoded.unwrap()));

            let deeper = wrap(with_library_version(2, || decode(&bytes)).unwrap());
            assert!(Encoded::encode(&deeper).is_err() && write(&deeper, &mut io::sink()).is_err());
            let bytes = with_library_version(1, || encode(&deeper)).unwrap();
            assert!(with_library_version(2, || decode::<DeeplyNested>(&bytes)).is_err());

            let old = with_library_version(1, || {
                (
                    decode::<DeeplyNested>(&bytes),
                    read_state::<DeeplyNested>(&mut &bytes[..]),
                )
            });
            stack::with_large_stack(|| drop((deep, deeper, old.0.unwrap(), old.1.unwrap())));
        }

        for level in [&b"\x81\x01"[..], b"\x91", b"\x81\x02\x92\x00"] {
            let bytes = level.repeat((1 << 20) / level.len());
            let refused = || {
                assert!(decode::<DeeplyNested>(&bytes).is_err());
                assert!(decode::<BufferedEnum<DeeplyNested>>(&bytes).is_err());
                assert!(decode::<serde::de::IgnoredAny>(&bytes).is_err());
                assert!(read_state::<EndlessChain>(&mut &bytes[..]).is_err());
            };
            refused();
            (0..=2).for_each(|library| with_library_version(library, refused));
        }
    };

    let thread = std::thread::Builder::new().stack_size(128 << 10);
    thread.spawn(check).unwrap().join().unwrap();
}

#[test]
fn a_slice_is_decoded_like_a_stream() {
    use serde::de::{EnumAccess, Visitor};

    /// Can only be read if the name of its variant is borrowed from the input.
    struct BorrowedName;
    impl<'de> Visitor<'de> for BorrowedName {
        type Value = Self;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("an enum")
        }

        fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<Self, A::Error> {
            data.variant::<&str>().map(|_| self)
        }
    }
    impl<'de> Deserialize<'de> for BorrowedName {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            from.deserialize_enum("", &[], Self)
        }
    }
    assert!(decode::<BorrowedName>(b"\xa1A").is_err());
    for rest in [&[0xc0][..], &[0xc2], &[0x91], &[0xc1], &[0xd9]] {
        let error = decode::<String>(&[b"\xa1A", rest].concat()).unwrap_err();
        assert_eq!(error, CodecError::Decode("1 bytes follow it".to_owned()));
    }
}

#[test]
fn a_failed_write_returns_the_error_of_the_writer() {
    let state = BTreeMap::from([("key", Some("value"))]);

    for capacity in 0..encode(&state).unwrap().len() {
        let mut buffer = vec![0; capacity];
        let error = write(&state, &mut buffer.as_mut_slice()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero, "{error}");
    }
}

#[test]
fn a_state_that_is_encoded_on_another_thread_is_written_in_the_clusters_version() {
    let state: Option<Option<u8>> = Some(None);
    for (library, expected) in [(0, "c0"), (NESTED_OPTIONS_VERSION, "d46e01")] {
        let by_actor = crate::write_snapshot(&state);
        let by_node = with_library_version(library, || crate::write_snapshot(&state));

        for writer in [by_actor, by_node] {
            let mut written = Vec::new();
            with_library_version(library, || writer(&mut written)).unwrap();
            assert_eq!(hex(&written), expected);
        }
    }
}
