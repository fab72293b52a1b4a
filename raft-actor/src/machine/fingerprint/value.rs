//! Hashes any serializable state without encoding it. [`fingerprint_of`] lists what counts as equal.
//!
//! Invariant: a state has the same hash before and after a snapshot, with every version of the library.

use std::cell::RefCell;
use std::io;
use std::mem::DropGuard;

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};
use twox_hash::XxHash3_128;

use super::{Fingerprint, FingerprintWriter, PartHash};
use crate::machine::call_catching_panic;
use crate::machine::codec::IgnoredField;
use crate::machine::stack::{Depth, MAX_LEGACY_NESTING};

/// The name of the only part of a state that is not a struct.
const WHOLE_STATE: &str = "state";
/// How many bytes of work each value counts as when the hashing is paced. A string also counts with its length.
const BYTES_PER_VALUE: usize = 8;

thread_local! {
    static LOST_FIELDS: RefCell<Vec<IgnoredField>> = const { RefCell::new(Vec::new()) };
}

/// Runs `pin`, whose fingerprint fails if it has one of these fields. A restore has lost their values, so the hash would make
/// a healthy node differ.
pub(crate) fn with_lost_fields<R>(fields: Vec<IgnoredField>, pin: impl FnOnce() -> R) -> R {
    let _restore = DropGuard::new(LOST_FIELDS.replace(fields), |before| {
        LOST_FIELDS.set(before)
    });
    pin()
}

/// Hashes `state` at once, and returns a function that reports the result, for
/// [`StateMachine::fingerprint`](crate::StateMachine::fingerprint).
///
/// Each field of a struct is a part, and the items of that field are its rows. Any other state is one part. The hash
/// ignores what can differ between correct replicas:
///
/// - The order of maps and lists, because serde does not distinguish a `HashSet` from a `Vec`. The order of tuples,
///   arrays, strings and `serde_bytes` counts. A plain `Vec<u8>` is a list, so the bytes of `8081` and `8018` are equal.
/// - The type of a number, the sign of zero, the bits of a NaN, and a `Some` around `None`.
/// - Fields that are empty, zero, `false` or `None`. So a new release can add such a field with `#[serde(default)]`.
///   For any other change to the state's type, raise [`supported_version`](crate::StateMachine::supported_version).
///
/// Pass only what your `restore` gives back. If a restore has emptied a hashed field with `#[serde(skip_deserializing)]`, that
/// node takes no part in comparisons, and names the field. [`check_by_fingerprint`](crate::testing::check_by_fingerprint) finds
/// every such mistake.
pub fn fingerprint_of<T: Serialize>(state: &T) -> FingerprintWriter {
    // This fingerprint has no rate limit, because commands wait for it.
    let mut own = Fingerprint::default();
    let lost_fields = LOST_FIELDS.with_borrow(Vec::clone);
    let hashed = call_catching_panic(|| add_state(state, &lost_fields, &mut own));

    Box::new(move |fingerprint| {
        hashed.map_err(io::Error::other)??;
        fingerprint.merge(own);
        Ok(())
    })
}

/// Like [`fingerprint_of`], but hashes `state` on another thread, while further commands are applied. That shortens the
/// pause for a persistent collection, such as those of the crate `imbl`, whose clone is cheap and never changes.
pub fn fingerprint_in_background(state: impl Serialize + Send + 'static) -> FingerprintWriter {
    let lost_fields = LOST_FIELDS.with_borrow(Vec::clone);
    Box::new(move |fingerprint| add_state(&state, &lost_fields, fingerprint))
}

fn add_state(
    state: &impl Serialize,
    lost_fields: &[IgnoredField],
    fingerprint: &mut Fingerprint,
) -> io::Result<()> {
    let hashed = Depth::run_on_large_stack(MAX_LEGACY_NESTING, |depth| {
        state.serialize(Hasher {
            fingerprint,
            lost_fields,
            depth,
            level: 0,
            is_root: true,
        })
    })
    .map_err(io::Error::other)?;

    hashed.add_as_part(WHOLE_STATE, fingerprint);
    Ok(())
}

/// The kind of a value. Its number is part of the hash.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Nil = 0,
    Bool = 1,
    Unsigned = 2,
    Negative = 3,
    Float = 4,
    Bytes = 5,
    List = 6,
    Tuple = 7,
    Map = 8,
    Struct = 9,
}

#[inline]
fn pair(first: u128, second: u128) -> u128 {
    XxHash3_128::oneshot([first.to_le_bytes(), second.to_le_bytes()].as_flattened())
}

fn named(name: &str, hash: u128) -> u128 {
    pair(XxHash3_128::oneshot(name.as_bytes()), hash)
}

struct Hashed {
    kind: Kind,
    content: u128,
    rows: u64,
    /// Whether a field with this value counts as absent.
    is_empty: bool,
}

impl Hashed {
    #[inline]
    fn new(kind: Kind, content: u128) -> Self {
        Self {
            kind,
            content,
            rows: 1,
            is_empty: content == 0,
        }
    }

    #[inline]
    fn hash(&self) -> u128 {
        pair(self.kind as u128, self.content)
    }

    fn in_variant(self, name: &str) -> Self {
        Self::new(Kind::Map, named(name, self.hash()))
    }

    fn add_as_part(self, name: &str, to: &mut Fingerprint) {
        if !self.is_empty {
            to.add_rows(
                name,
                PartHash {
                    rows: self.rows.max(1),
                    hash: self.hash(),
                },
            );
        }
    }
}

struct Hasher<'a> {
    fingerprint: &'a mut Fingerprint,
    lost_fields: &'a [IgnoredField],
    depth: &'a Depth,
    level: usize,
    /// Whether this value is the state itself, or has only newtypes around it.
    is_root: bool,
}

impl<'a> Hasher<'a> {
    fn hash_child<T: Serialize + ?Sized>(
        &mut self,
        value: &T,
        is_root: bool,
    ) -> Result<Hashed, Error> {
        self.fingerprint
            .pacer
            .pace(BYTES_PER_VALUE)
            .map_err(Error::custom)?;

        let level = self.level + 1;
        let child = Hasher {
            fingerprint: self.fingerprint,
            lost_fields: self.lost_fields,
            depth: self.depth,
            level,
            is_root,
        };
        self.depth
            .run_at_level(level, Error::custom, || value.serialize(child))
    }

    fn begin(self, kind: Kind, variant: Option<&'static str>) -> Result<Items<'a>, Error> {
        Ok(Items {
            hasher: self,
            kind,
            variant,
            total: PartHash::default(),
            key: None,
            position: 0,
        })
    }
}

/// Implements the methods for values that contain no other value.
macro_rules! scalars {
    ($this:ident; $($method:ident($($name:tt: $type:ty),*) => $hashed:expr;)*) => {
        $(fn $method($this, $($name: $type),*) -> Result<Hashed, Error> {
            $hashed
        })*
    };
}

/// Implements the methods that begin a compound value.
macro_rules! compounds {
    ($($method:ident($($name:tt: $type:ty),*) -> $compound:ident = $kind:expr, $variant:expr;)*) => {
        $(type $compound = Items<'a>;

        fn $method(self, $($name: $type),*) -> Result<Items<'a>, Error> {
            self.begin($kind, $variant)
        })*
    };
}

type Name = &'static str;

impl<'a> Serializer for Hasher<'a> {
    type Ok = Hashed;
    type Error = Error;

    scalars! { self;
        serialize_bool(value: bool) => Ok(Hashed::new(Kind::Bool, value.into()));
        serialize_u8(value: u8) => self.serialize_u128(value.into());
        serialize_u16(value: u16) => self.serialize_u128(value.into());
        serialize_u32(value: u32) => self.serialize_u128(value.into());
        serialize_u64(value: u64) => self.serialize_u128(value.into());
        serialize_u128(value: u128) => Ok(Hashed::new(Kind::Unsigned, value));
        serialize_i8(value: i8) => self.serialize_i128(value.into());
        serialize_i16(value: i16) => self.serialize_i128(value.into());
        serialize_i32(value: i32) => self.serialize_i128(value.into());
        serialize_i64(value: i64) => self.serialize_i128(value.into());
        serialize_f32(value: f32) => self.serialize_f64(value.into());
        serialize_char(value: char) => self.serialize_str(value.encode_utf8(&mut [0; 4]));
        serialize_str(value: &str) => self.serialize_bytes(value.as_bytes());
        serialize_unit() => Ok(Hashed::new(Kind::Nil, 0));
        serialize_none() => self.serialize_unit();
        serialize_unit_struct(_: Name) => self.serialize_unit();
        serialize_unit_variant(_: Name, _: u32, name: Name) => self.serialize_str(name);
    }

    compounds! {
        serialize_seq(_: Option<usize>) -> SerializeSeq = Kind::List, None;
        serialize_tuple(_: usize) -> SerializeTuple = Kind::Tuple, None;
        serialize_tuple_struct(_: Name, _: usize) -> SerializeTupleStruct = Kind::Tuple, None;
        serialize_tuple_variant(_: Name, _: u32, name: Name, _: usize) -> SerializeTupleVariant = Kind::Tuple, Some(name);
        // Serde presents a struct with a flattened field as a map of unknown length.
        serialize_map(len: Option<usize>) -> SerializeMap = if len.is_some() { Kind::Map } else { Kind::Struct }, None;
        serialize_struct(_: Name, _: usize) -> SerializeStruct = Kind::Struct, None;
        serialize_struct_variant(_: Name, _: u32, name: Name, _: usize) -> SerializeStructVariant = Kind::Struct, Some(name);
    }

    fn serialize_i128(self, value: i128) -> Result<Hashed, Error> {
        if value >= 0 {
            self.serialize_u128(value.unsigned_abs())
        } else {
            Ok(Hashed::new(Kind::Negative, value.unsigned_abs()))
        }
    }

    fn serialize_f64(self, value: f64) -> Result<Hashed, Error> {
        if value.is_nan() {
            Ok(Hashed::new(Kind::Float, u128::MAX))
        } else if value as i128 as f64 == value {
            self.serialize_i128(value as i128)
        } else {
            Ok(Hashed::new(Kind::Float, value.to_bits().into()))
        }
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<Hashed, Error> {
        self.fingerprint
            .pacer
            .pace(value.len())
            .map_err(Error::custom)?;

        let content = if value.is_empty() {
            0
        } else {
            XxHash3_128::oneshot(value)
        };
        Ok(Hashed::new(Kind::Bytes, content))
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Hashed, Error> {
        let mut hashed = self.hash_child(value, false)?;
        // A snapshot of library version 0 turns `Some(None)` into `None`.
        hashed.is_empty = hashed.kind == Kind::Nil;
        Ok(hashed)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        mut self,
        _: Name,
        value: &T,
    ) -> Result<Hashed, Error> {
        self.hash_child(value, self.is_root)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        _: Name,
        _: u32,
        name: Name,
        value: &T,
    ) -> Result<Hashed, Error> {
        Ok(self.hash_child(value, false)?.in_variant(name))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Sums the hashes of the items of a compound value, each combined with its key, name or position.
struct Items<'a> {
    hasher: Hasher<'a>,
    kind: Kind,
    variant: Option<Name>,
    total: PartHash,
    /// The next item's key or name. Its hash is finished after the item is read, so that both cache misses overlap.
    key: Option<Hashed>,
    /// The position of the next item in a tuple, and otherwise 0.
    position: u128,
}

impl Items<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let item = self.hasher.hash_child(value, false)?;
        if self.is_collection() || !item.is_empty {
            let key = self.key.as_ref().map_or(self.position, Hashed::hash);
            let hash = pair(key, item.hash());
            self.total.add(PartHash { rows: 1, hash });
        }

        if self.kind == Kind::Tuple {
            self.position += 1;
        }
        Ok(())
    }

    fn set_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = Some(self.hasher.hash_child(key, false)?);
        Ok(())
    }

    fn add_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
        if let Some(field) = self.hasher.lost_fields.iter().find(|it| it.has_key(name)) {
            return Err(Error::custom(format_args!(
                "its fingerprint has {field}, which its last restore has not given back: mark that field with `#[serde(skip)]`"
            )));
        }

        if self.hasher.is_root && self.variant.is_none() {
            let field = self.hasher.hash_child(value, false)?;
            field.add_as_part(name, self.hasher.fingerprint);
            return Ok(());
        }

        self.set_key(name)?;
        self.add(value)
    }

    fn is_collection(&self) -> bool {
        matches!(self.kind, Kind::List | Kind::Map)
    }

    fn finish(self) -> Hashed {
        let mut hashed = Hashed::new(self.kind, self.total.hash);
        if self.is_collection() {
            hashed.rows = self.total.rows;
        }
        match self.variant {
            Some(name) => hashed.in_variant(name),
            None => hashed,
        }
    }
}

/// Implements serde's traits for compound values with the methods of [`Items`].
macro_rules! items {
    ($($compound:ident: $($method:ident($($name:ident)?) => $target:ident),*;)*) => {
        $(impl ser::$compound for Items<'_> {
            type Ok = Hashed;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Result<(), Error> {
                self.$target($($name,)? value)
            })*

            fn end(self) -> Result<Hashed, Error> {
                Ok(self.finish())
            }
        })*
    };
}

items! {
    SerializeSeq: serialize_element() => add;
    SerializeTuple: serialize_element() => add;
    SerializeTupleStruct: serialize_field() => add;
    SerializeTupleVariant: serialize_field() => add;
    SerializeMap: serialize_key() => set_key, serialize_value() => add;
    SerializeStruct: serialize_field(name) => add_field;
    SerializeStructVariant: serialize_field(name) => add_field;
}
