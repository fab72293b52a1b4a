//! Finds the fields of a command or a snapshot that the program's types ignore. Serde skips such fields silently, so a
//! renamed field would lose its data unnoticed.
//!
//! Invariants:
//! - A struct is encoded like a map, so its keys may be data from a map that the program had there before. A key is shown
//!   only if it looks like the name of a field, and the struct has room for it. Values never leave the decoder.
//! - The search does not change what is decoded.
//!
//! Serde decodes structs with a flattened field, and enums with `tag` or `untagged`, from a buffer of its own. Their fields
//! are not seen here.

use std::cell::{Cell, RefCell, RefMut};
use std::{fmt, ptr};

use twox_hash::XxHash3_64;

use super::empty::starts_with_empty_value;
use super::omitted::OmittedField;
use super::source::Source;

/// The maximum number of fields with a value, and of those without one, that are recorded for one command or snapshot.
const MAX_FIELDS: usize = 64;
/// If a type ignores more keys than this, they are probably data.
const MAX_SHOWN_KEYS_OF_TYPE: usize = 4;
const MAX_SHOWN_KEY_BYTES: usize = 32;
/// A longer value never counts as empty.
const MAX_EMPTY_VALUE_BYTES: usize = 4096;

/// Old nodes would ignore the new name of a field that only has an alias.
pub(crate) const FIELD_ADVICE: &str = "If you have renamed a field, keep its stored name with `#[serde(rename)]`. An `alias` is \
    enough only if you stop all nodes together. To drop a field that has never affected a result, keep it as `#[serde(default, \
    skip_serializing)] name: IgnoredAny`. Other changes need a higher `supported_version`";

thread_local! {
    /// What this thread has found so far, or `None` outside of [`find_ignored_fields`].
    static FOUND: RefCell<Option<Findings>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) fields: Vec<IgnoredField>,
    /// Serde's error, if a command could not be decoded because of the name of a field.
    pub(crate) field_error: Option<String>,
    /// Whether a command was refused because it could not be decoded, for any reason.
    pub(crate) is_undecodable: bool,
    structs: Vec<KnownFields>,
}

impl Findings {
    /// Whether a decoded type of the same name, or a variant of it, reads `field`.
    pub(crate) fn is_read(&self, field: &OmittedField) -> bool {
        self.structs
            .iter()
            .any(|known| known.type_name == field.type_name && known.keys.contains(&field.key))
    }
}

/// The keys that a struct or a variant reads.
struct KnownFields {
    type_name: &'static str,
    keys: &'static [&'static str],
}

/// A field that a value has, but the type that has decoded it does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IgnoredField {
    /// The name of the struct, or of the enum whose variant has the field.
    pub(crate) type_name: &'static str,
    /// Identifies the key without revealing it.
    pub(crate) key_hash: u64,
    /// `None` if the key may be data.
    name: Option<String>,
    /// Whether the field was [not empty](super::empty) at least once.
    pub(crate) has_value: bool,
}

impl IgnoredField {
    pub(crate) fn is_same_field(&self, other: &Self) -> bool {
        self.key_hash == other.key_hash && self.type_name == other.type_name
    }

    pub(crate) fn is_omitted_field(&self, other: &OmittedField) -> bool {
        self.has_key(other.key) && self.type_name == other.type_name
    }

    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.key_hash == XxHash3_64::oneshot(key.as_bytes())
    }
}

impl fmt::Display for IgnoredField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let type_name = self.type_name;
        match &self.name {
            Some(name) => write!(f, "the field `{name}` in `{type_name}`"),
            None => write!(f, "a field in `{type_name}` whose name may be data"),
        }
    }
}

/// Calls `call`, and returns the fields that were ignored by the commands and states that it has decoded.
#[inline]
pub(crate) fn find_ignored_fields<R>(call: impl FnOnce() -> R) -> (R, Findings) {
    let outer = FOUND.replace(Some(Findings::default()));
    let result = call();
    let found = FOUND.replace(outer);
    (result, found.unwrap_or_default())
}

pub(super) fn is_searching() -> bool {
    FOUND.with_borrow(Option::is_some)
}

/// Passes the reason why a value cannot be decoded to [`find_ignored_fields`]. Other errors can quote data.
pub(super) fn record_decode_error(error: &str) {
    let field_error = if error.starts_with("missing field `") {
        error.to_owned()
    } else if let Some(rest) = error.strip_prefix("unknown field `") {
        match rest.split('`').next().filter(|key| is_field_name(key)) {
            Some(name) => format!("unknown field `{name}`"),
            None => "an unknown field".to_owned(),
        }
    } else {
        return;
    };
    update_findings(|all| all.field_error = Some(field_error));
}

/// Tells [`find_ignored_fields`] that the command was refused because it cannot be decoded.
pub(crate) fn record_undecodable() {
    update_findings(|all| all.is_undecodable = true);
}

fn update_findings(update: impl FnOnce(&mut Findings)) {
    FOUND.with_borrow_mut(|all| all.as_mut().map(update));
}

/// A struct, or a variant with named fields, that is being decoded.
#[derive(Clone, Copy)]
pub(super) struct CurrentStruct {
    type_name: &'static str,
    fields: &'static [&'static str],
    /// The nesting level of the fields' values.
    value_level: usize,
    /// How many keys the encoded value has.
    key_count: usize,
    /// How many of these keys were ignored so far.
    ignored_count: usize,
    /// How many fields the search had found before this value.
    found_before: usize,
}

impl CurrentStruct {
    /// Whether the ignored keys can be the old names of its fields, and at most one field that was dropped.
    fn has_room_for_ignored_keys(&self) -> bool {
        let knows_a_key = self.ignored_count < self.key_count;
        self.key_count <= self.fields.len() + usize::from(knows_a_key)
    }
}

/// The search for ignored fields in one value.
#[derive(Default)]
pub(super) struct FieldSearch {
    /// The innermost struct.
    current: RefCell<Option<CurrentStruct>>,
    /// The name of the enum whose variant is decoded next.
    pub(super) enum_name: Cell<&'static str>,
    found: RefCell<Vec<IgnoredField>>,
    structs: RefCell<Vec<KnownFields>>,
}

impl FieldSearch {
    /// Begins a search, if this thread is inside [`find_ignored_fields`].
    pub(super) fn begin() -> Option<Self> {
        is_searching().then(Self::default)
    }

    /// Called before a struct at this nesting level is decoded. Returns the argument for [`Self::leave_struct`].
    #[inline]
    pub(super) fn enter_struct(
        &self,
        type_name: &'static str,
        fields: &'static [&'static str],
        level: usize,
    ) -> Option<CurrentStruct> {
        let mut structs = self.structs.borrow_mut();
        let is_same = |known: &KnownFields| {
            ptr::eq(known.keys, fields) && ptr::eq(known.type_name, type_name)
        };
        if !structs.iter().any(is_same) {
            structs.push(KnownFields {
                type_name,
                keys: fields,
            });
        }

        self.current.replace(Some(CurrentStruct {
            type_name,
            fields,
            value_level: level + 1,
            key_count: 0,
            ignored_count: 0,
            found_before: self.found.borrow().len(),
        }))
    }

    /// Called before the entries of any map or struct are decoded, with the nesting level of its values.
    #[inline]
    pub(super) fn record_key_count(&self, value_level: usize, key_count: usize) {
        if let Some(mut current) = self.struct_with_values_at(value_level) {
            current.key_count = key_count;
        }
    }

    /// Called before the decoder skips the next value of `source`, which has this nesting level.
    pub(super) fn record_skipped_value(&self, source: &Source<'_>, level: usize) {
        // A struct that is encoded as an array has no keys.
        let mut current = match self.struct_with_values_at(level) {
            Some(current) if current.key_count > 0 => current,
            _ => return,
        };

        let mut input = source.0.borrow_mut();
        let has_value = !input.peek(MAX_EMPTY_VALUE_BYTES).is_ok_and(|bytes| {
            starts_with_empty_value(&bytes[..bytes.len().min(MAX_EMPTY_VALUE_BYTES)])
        });

        // A field of the type `IgnoredAny` is ignored on purpose.
        let key = input.preceding_key().unwrap_or_default();
        if !current.fields.iter().any(|field| field.as_bytes() == key) {
            current.ignored_count += 1;
            self.record(current.type_name, key, has_value);
        }
    }

    /// Called after a struct was decoded. `outer` is the struct around it.
    #[inline]
    pub(super) fn leave_struct(&self, outer: Option<CurrentStruct>) {
        if let Some(left) = self.current.replace(outer)
            && left.ignored_count > 0
            && !left.has_room_for_ignored_keys()
        {
            hide_names(
                &mut self.found.borrow_mut()[left.found_before..],
                left.type_name,
            );
        }
    }

    #[inline]
    fn struct_with_values_at(&self, level: usize) -> Option<RefMut<'_, CurrentStruct>> {
        RefMut::filter_map(self.current.borrow_mut(), |current| {
            current.as_mut().filter(|it| it.value_level == level)
        })
        .ok()
    }

    fn record(&self, type_name: &'static str, key: &[u8], has_value: bool) {
        let mut field = IgnoredField {
            type_name,
            key_hash: XxHash3_64::oneshot(key),
            name: None,
            has_value,
        };

        let mut found = self.found.borrow_mut();
        if let Some(known) = found.iter_mut().find(|it| it.is_same_field(&field)) {
            known.has_value |= has_value;
        } else if found.iter().filter(|it| it.has_value == has_value).count() < MAX_FIELDS {
            let name = str::from_utf8(key).ok().filter(|key| is_field_name(key));
            field.name = name.map(str::to_owned);
            found.push(field);
        }
    }

    /// Passes the fields to [`find_ignored_fields`]. Called only if the value was decoded, because a program may try
    /// several types.
    pub(super) fn finish(self) {
        let mut found = self.found.into_inner();
        for type_name in found.iter().map(|it| it.type_name).collect::<Vec<_>>() {
            let count = found.iter().filter(|it| it.type_name == type_name).count();
            if count > MAX_SHOWN_KEYS_OF_TYPE {
                hide_names(&mut found, type_name);
            }
        }

        update_findings(|all| {
            all.fields.extend(found);
            all.structs.extend(self.structs.into_inner());
        });
    }
}

fn hide_names(fields: &mut [IgnoredField], type_name: &str) {
    for field in fields.iter_mut().filter(|it| it.type_name == type_name) {
        field.name = None;
    }
}

/// Whether `key` consists of words in snake case, kebab case or camel case. Tokens and ids usually have digits.
fn is_field_name(key: &str) -> bool {
    let is_separated = |it: char| it.is_lowercase() || it == '_' || it == '-';
    key.len() <= MAX_SHOWN_KEY_BYTES
        && key.starts_with(char::is_lowercase)
        && (key.chars().all(is_separated) || key.chars().all(char::is_alphabetic))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::de::{DeserializeOwned, IgnoredAny};
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;
    use crate::machine::codec::{MAX_RETAINED_BYTES, read_state, write};

    /// Writes `old` as a snapshot, reads it as a `T`, and returns the ignored fields with a value as `Type.field`.
    fn ignored<T: DeserializeOwned>(old: &impl Serialize) -> Vec<String> {
        let mut bytes = Vec::new();
        write(old, &mut bytes).unwrap();

        let (_, found) = find_ignored_fields(|| read_state::<T>(&mut bytes.as_slice()));
        let describe = |field: IgnoredField| {
            let name = field.name.unwrap_or("?".to_owned());
            format!("{}.{name}", field.type_name)
        };
        let with_values = found.fields.into_iter().filter(|field| field.has_value);
        let mut described: Vec<_> = with_values.map(describe).collect();
        described.dedup();
        described
    }

    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Bank {
        accounts: BTreeMap<String, Account>,
        events: Vec<Option<Event>>,
        #[serde(alias = "title")]
        name: String,
        removed: IgnoredAny,
        skipped_values: BTreeMap<String, IgnoredAny>,
    }

    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Account {
        cents: u64,
    }

    #[derive(Deserialize)]
    #[expect(dead_code, reason = "the tests only decode this type")]
    enum Event {
        Opened { account: Option<Account> },
    }

    #[test]
    fn each_ignored_field_is_found_once_at_any_depth() {
        let old = json!({
            "accounts": { "ann": { "balance": 1 }, "bob": { "balance": 2, "cents": 3 } },
            "events": [{ "Opened": { "account": { "limit": 4 }, "openedAt": 5 } }],
            "owners": { "carol": { "inner": 6 } },
        });
        assert_eq!(
            ignored::<Bank>(&old),
            [
                "Account.balance",
                "Account.limit",
                "Event.openedAt",
                "Bank.owners"
            ]
        );
    }

    #[test]
    fn an_alias_and_values_that_are_ignored_on_purpose_are_not_reported() {
        let old = json!({ "title": "x", "removed": { "ann": 1 }, "skipped_values": { "bob": 2 } });
        assert_eq!(ignored::<Bank>(&old), [""; 0]);
    }

    #[test]
    fn a_key_that_looks_like_data_is_not_named() {
        let old = json!({ "cents": 0, "ann@example.com": 1, "4711": 2, "a\nb": 3 });
        assert_eq!(ignored::<Account>(&old), ["Account.?"]);
    }

    #[test]
    fn the_keys_of_a_map_that_has_become_a_struct_are_not_named() {
        for old in [
            json!({ "ann": 1, "bob": 2 }),
            json!({ "Annabel": 1 }),
            json!({ "sk_live_51Hx9": 1 }),
        ] {
            assert_eq!(ignored::<Account>(&old), ["Account.?"], "{old}");
        }
        assert_eq!(
            ignored::<Account>(&BTreeMap::from([(7, 1), (8, 2)])),
            ["Account.?"]
        );
    }

    #[test]
    fn the_keys_of_a_removed_flattened_map_are_not_named() {
        for old in [
            json!({ "cents": 1, "sk_live_51Hx9": 2 }),
            json!({ "cents": 1, "key_abc123": 2 }),
            json!({ "cents": 1, "ann": 2, "bob": 3 }),
        ] {
            assert_eq!(ignored::<Account>(&old), ["Account.?"], "{old}");
        }

        let one_each = ["a", "b", "c", "d", "e"].map(|key| json!({ "cents": 1, key: 2 }));
        assert_eq!(ignored::<Vec<Account>>(&one_each), ["Account.?"]);
    }

    #[test]
    fn a_field_has_a_value_if_it_is_not_empty_at_least_once() {
        let accounts = |limits: [u8; 3]| limits.map(|limit| json!({ "limit": limit }));
        assert_eq!(ignored::<Vec<Account>>(&accounts([0, 0, 0])), [""; 0]);
        assert_eq!(
            ignored::<Vec<Account>>(&accounts([0, 7, 0])),
            ["Account.limit"]
        );
    }

    #[test]
    fn an_error_names_an_unknown_key_only_if_it_looks_like_a_field() {
        let shown = |error| {
            find_ignored_fields(|| record_decode_error(error))
                .1
                .field_error
                .unwrap()
        };
        assert_eq!(
            shown("unknown field `note`, expected `text`"),
            "unknown field `note`"
        );
        assert_eq!(
            shown("unknown field `sk_live_51Hx9`, expected `text`"),
            "an unknown field"
        );
    }

    #[test]
    fn a_value_that_cannot_be_decoded_reports_nothing() {
        let old = json!({ "balance": 1, "cents": "text" });
        assert_eq!(ignored::<Account>(&old), [""; 0]);
    }

    /// The decoder discards the bytes that it has read, which can happen between a key and its value.
    #[test]
    fn a_field_is_found_wherever_the_input_is_discarded() {
        let boundary = MAX_RETAINED_BYTES + (64 << 10);
        for length in boundary - 24..boundary - 12 {
            let old = json!({ "name": "x".repeat(length), "owners": 1 });
            assert_eq!(ignored::<Bank>(&old), ["Bank.owners"], "{length}");
        }
    }
}
