//! The on-disk encoding of log entries and other records, shared by all stores.

pub(crate) mod checksummed;
pub(crate) mod records;
pub(crate) mod run;

use bytes::{Buf, BufMut};
use raft_core::membership::Configuration;
use raft_core::{ClusterId, HardState, Incarnation, LogId, LogIndex, NodeId, Term};

use crate::Damage;

/// A type with an on-disk encoding, which is stored as a whole value or as a field of one. Numbers are big-endian.
pub(crate) trait StoredField: Sized {
    /// Appends the field to `out`.
    fn write(&self, out: &mut Vec<u8>);

    /// Reads the field from the start of `input`, and advances `input`.
    fn read(input: &mut &[u8]) -> Result<Self, Damage>;
}

/// Calls [`StoredField::read`] for a type that the compiler infers.
pub(crate) fn read<T: StoredField>(input: &mut &[u8]) -> Result<T, Damage> {
    T::read(input)
}

/// Implements [`StoredField`] for integers, with the methods of [`BufMut`] and [`Buf`] that write and read them.
macro_rules! integers {
    ($($type:ty: $put:ident, $get:ident;)*) => {$(
        impl StoredField for $type {
            fn write(&self, out: &mut Vec<u8>) {
                out.$put(*self);
            }

            fn read(input: &mut &[u8]) -> Result<Self, Damage> {
                input.$get().map_err(|_| Damage::Length)
            }
        }
    )*};
}

integers! {
    u8: put_u8, try_get_u8;
    u32: put_u32, try_get_u32;
    u64: put_u64, try_get_u64;
    u128: put_u128, try_get_u128;
}

/// Implements [`StoredField`] for a struct by encoding the listed fields in the given order.
macro_rules! fields {
    ($type:ty { $($field:tt),* }) => {
        impl $crate::format::StoredField for $type {
            fn write(&self, out: &mut Vec<u8>) {
                $($crate::format::StoredField::write(&self.$field, out);)*
            }

            fn read(input: &mut &[u8]) -> Result<Self, $crate::Damage> {
                Ok(Self { $($field: $crate::format::read(input)?),* })
            }
        }
    };
}
pub(crate) use fields;

fields!(NodeId { 0 });
fields!(Term { 0 });
fields!(LogIndex { 0 });
fields!(ClusterId { 0 });
fields!(Incarnation { 0 });
fields!(LogId { term, index });
fields!(HardState { term, voted_for });

/// An `Option` is stored as a flag byte (1 for `Some`), followed by the value, or by zeros for `None`.
impl<T: StoredField + Copy + Default> StoredField for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        self.unwrap_or_default().write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, Damage> {
        let present = u8::read(input)?;
        let value = T::read(input)?;
        Ok((present == 1).then_some(value))
    }
}

/// A configuration is stored without its length, so it must be the last field of a value.
impl StoredField for Configuration {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode());
    }

    fn read(input: &mut &[u8]) -> Result<Self, Damage> {
        Ok(Self::decode(std::mem::take(input))?)
    }
}

/// Reads the owner of a folder. Node ids start at 1, and 0 means that the folder has no owner.
pub(crate) fn read_owner(input: &mut &[u8]) -> Result<Option<NodeId>, Damage> {
    match NodeId::read(input)? {
        NodeId(0) => Ok(None),
        node => Ok(Some(node)),
    }
}
