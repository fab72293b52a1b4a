//! Finds the fields of a snapshot that the state's type ignores. Serde skips such fields silently, so a renamed field
//! would lose its data unnoticed.
//!
//! Invariants:
//! - Only the keys of structs are recorded. Values and the keys of maps are data, and never leave the decoder.
//! - A struct is encoded like a map, so its keys may be data from a map that the program had there before. If the struct
//!   knows none of its keys, they are named only if they can be the old names of its fields.
//! - The search does not change what is decoded.
//!
//! Serde decodes structs with a flattened field, and enums with `tag` or `untagged`, from a buffer of its own. Their fields
//! are not seen here.

use std::cell::{Cell, RefCell, RefMut};

use super::source::Source;

/// The maximum number of fields that are recorded for one snapshot.
const MAX_FIELDS: usize = 64;

thread_local! {
    /// The fields that this thread has ignored so far, or `None` outside of [`find_ignored_fields`].
    static FOUND: RefCell<Option<Vec<IgnoredField>>> = const { RefCell::new(None) };
}

/// A field that a snapshot has, but the type that has decoded it does not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IgnoredField {
    /// The name of the struct, or of the enum whose variant has the field.
    pub(crate) type_name: &'static str,
    /// `None` if the key does not look like the name of a field. It may then be data, from a map that has become a struct.
    pub(crate) name: Option<String>,
}

/// Calls `restore`, and returns the fields that were ignored by the states that it has [read](super::read_state).
pub(crate) fn find_ignored_fields<R>(restore: impl FnOnce() -> R) -> (R, Vec<IgnoredField>) {
    let outer = FOUND.replace(Some(Vec::new()));
    let result = restore();
    let found = FOUND.replace(outer);
    (result, found.unwrap_or_default())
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

/// The search for ignored fields in one value.
#[derive(Default)]
pub(super) struct FieldSearch {
    /// The innermost struct.
    current: RefCell<Option<CurrentStruct>>,
    /// The name of the enum whose variant is decoded next.
    pub(super) enum_name: Cell<&'static str>,
    found: RefCell<Vec<IgnoredField>>,
}

impl FieldSearch {
    /// Begins a search, if this thread is inside [`find_ignored_fields`].
    pub(super) fn begin() -> Option<Self> {
        FOUND.with_borrow(Option::is_some).then(Self::default)
    }

    /// Called before a struct at this nesting level is decoded. Returns the argument for [`Self::leave_struct`].
    #[inline]
    pub(super) fn enter_struct(
        &self,
        type_name: &'static str,
        fields: &'static [&'static str],
        level: usize,
    ) -> Option<CurrentStruct> {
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
        let input = source.0.borrow();
        let key = input.preceding_key();

        // A state can have the same field millions of times, so this check comes first.
        if key.is_some() && self.has_found(current.type_name, key) {
            current.ignored_count += 1;
            return;
        }

        // A field of the type `IgnoredAny` is ignored on purpose.
        let key = key.and_then(|key| str::from_utf8(key).ok());
        if key.is_some_and(|key| current.fields.contains(&key)) {
            return;
        }

        current.ignored_count += 1;
        self.record(current.type_name, key.filter(|key| is_field_name(key)));
    }

    /// Called after a struct was decoded. `outer` is the struct around it.
    #[inline]
    pub(super) fn leave_struct(&self, outer: Option<CurrentStruct>) {
        if let Some(left) = self.current.replace(outer)
            && left.ignored_count > 0
            && left.ignored_count == left.key_count
        {
            self.hide_possible_data(left);
        }
    }

    /// Removes the names that `unknown` has added, unless they can be the old names of its fields. It knows none of its keys.
    fn hide_possible_data(&self, unknown: CurrentStruct) {
        let mut found = self.found.borrow_mut();
        let is_snake_case = |field: &IgnoredField| {
            let name = field.name.as_ref();
            name.is_some_and(|name| !name.contains(|it: char| it.is_uppercase() || it == '-'))
        };
        if unknown.key_count <= unknown.fields.len()
            && found[unknown.found_before..].iter().all(is_snake_case)
        {
            return;
        }

        found.truncate(unknown.found_before);
        drop(found);
        self.record(unknown.type_name, None);
    }

    #[inline]
    fn struct_with_values_at(&self, level: usize) -> Option<RefMut<'_, CurrentStruct>> {
        RefMut::filter_map(self.current.borrow_mut(), |current| {
            current.as_mut().filter(|it| it.value_level == level)
        })
        .ok()
    }

    fn has_found(&self, type_name: &'static str, name: Option<&[u8]>) -> bool {
        self.found.borrow().iter().any(|field| {
            field.name.as_ref().map(String::as_bytes) == name && field.type_name == type_name
        })
    }

    fn record(&self, type_name: &'static str, name: Option<&str>) {
        if self.has_found(type_name, name.map(str::as_bytes)) {
            return;
        }

        let mut found = self.found.borrow_mut();
        if found.len() < MAX_FIELDS {
            found.push(IgnoredField {
                type_name,
                name: name.map(str::to_owned),
            });
        }
    }

    /// Passes the fields to [`find_ignored_fields`]. Called only if the value was decoded, because a program may try
    /// several types.
    pub(super) fn finish(self) {
        FOUND.with_borrow_mut(|all| {
            if let Some(all) = all {
                all.extend(self.found.into_inner());
            }
        });
    }
}

/// Whether `key` is a Rust identifier, or what `rename_all` makes of one.
fn is_field_name(key: &str) -> bool {
    key.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && key
            .chars()
            .all(|it| it.is_alphanumeric() || it == '_' || it == '-')
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::de::{DeserializeOwned, IgnoredAny};
    use serde::{Deserialize, Serialize};
    use serde_json::json;

    use super::*;
    use crate::machine::codec::{MAX_RETAINED_BYTES, read_state, write};

    /// Writes `old` as a snapshot, reads it as a `T`, and returns the ignored fields as `Type.field`.
    fn ignored<T: DeserializeOwned>(old: &impl Serialize) -> Vec<String> {
        let mut bytes = Vec::new();
        write(old, &mut bytes).unwrap();

        let (_, found) = find_ignored_fields(|| read_state::<T>(&mut bytes.as_slice()));
        let describe = |field: IgnoredField| {
            let name = field.name.unwrap_or("?".to_owned());
            format!("{}.{name}", field.type_name)
        };
        found.into_iter().map(describe).collect()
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
