//! Finds the fields that a type has, but leaves out of an encoded value because of `skip_serializing_if`.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde::Serialize;
use serde::ser::{SerializeStruct, SerializeStructVariant};

thread_local! {
    /// What this thread has left out so far, or `None` outside of [`find_omitted_fields`].
    static OMITTED: RefCell<Option<BTreeSet<OmittedField>>> = const { RefCell::new(None) };
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OmittedField {
    /// The name of the struct, or of the enum whose variant has the field.
    pub(crate) type_name: &'static str,
    pub(crate) key: &'static str,
}

/// Calls `call`, and returns the fields that it has left out while encoding.
pub(crate) fn find_omitted_fields<R>(call: impl FnOnce() -> R) -> (R, BTreeSet<OmittedField>) {
    let outer = OMITTED.replace(Some(BTreeSet::new()));
    let result = call();
    let fields = OMITTED.replace(outer);
    (result, fields.unwrap_or_default())
}

/// Writes the fields of a struct or a variant, and passes those that are left out to [`find_omitted_fields`].
pub(super) struct FieldWriter<W> {
    pub(super) type_name: &'static str,
    pub(super) inner: W,
}

macro_rules! write_fields {
    ($($compound:ident),*) => {
        $(impl<W: $compound> $compound for FieldWriter<W> {
            type Ok = W::Ok;
            type Error = W::Error;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), W::Error> {
                self.inner.serialize_field(key, value)
            }

            fn skip_field(&mut self, key: &'static str) -> Result<(), W::Error> {
                record(OmittedField { type_name: self.type_name, key });
                self.inner.skip_field(key)
            }

            fn end(self) -> Result<W::Ok, W::Error> {
                self.inner.end()
            }
        })*
    };
}

write_fields!(SerializeStruct, SerializeStructVariant);

fn record(field: OmittedField) {
    OMITTED.with_borrow_mut(|fields| {
        if let Some(fields) = fields {
            fields.insert(field);
        }
    });
}
