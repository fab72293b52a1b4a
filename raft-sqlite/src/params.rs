//! Converts the parameters of a statement into values that can be sent to other nodes.

use std::cell::OnceCell;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, ToSql};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// A value of SQLite. In a text, bytes that are not UTF-8 are replaced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Value {
    #[serde(rename = "n")]
    Null,
    #[serde(rename = "i")]
    Integer(i64),
    #[serde(rename = "r")]
    Real(f64),
    #[serde(rename = "t")]
    Text(String),
    #[serde(rename = "b")]
    Blob(ByteBuf),
}

impl Value {
    pub(crate) fn new(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(bytes) => Self::Text(String::from_utf8_lossy(bytes).into_owned()),
            ValueRef::Blob(bytes) => Self::Blob(ByteBuf::from(bytes)),
        }
    }

    /// The trait `ToSql` differs between the versions of rusqlite, so this type does not implement it.
    pub(crate) fn as_param(&self) -> &dyn ToSql {
        match self {
            Self::Null => &rusqlite::types::Null,
            Self::Integer(number) => number,
            Self::Real(number) => number,
            Self::Text(text) => text,
            Self::Blob(bytes) => &**bytes,
        }
    }

    pub(crate) fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(number) => ValueRef::Integer(*number),
            Self::Real(number) => ValueRef::Real(*number),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }
    }
}

/// The values for the parameters `?1`, `?2` and so on of a statement. Each can have any type that implements
/// [`ToSql`].
///
/// | parameters | write |
/// |---|---|
/// | none | `[]` or `()` |
/// | of one type | an array, a slice or a `Vec`: `["ann", "bob"]` |
/// | of different types | a tuple of up to 16: `("ann", 7)`, or `rusqlite::params!["ann", 7]` |
pub trait Params {
    /// Calls `each` with the values in their order.
    fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql));
}

impl<T: ToSql> Params for &[T] {
    fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql)) {
        self.iter().for_each(|value| each(value));
    }
}

impl<T: ToSql> Params for Vec<T> {
    fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql)) {
        self.as_slice().for_each(each);
    }
}

// With only one implementation for empty arrays, the compiler can infer the type of `[]`.
impl Params for [&(dyn ToSql + Sync); 0] {
    fn for_each(&self, _: &mut dyn FnMut(&dyn ToSql)) {}
}

impl Params for () {
    fn for_each(&self, _: &mut dyn FnMut(&dyn ToSql)) {}
}

/// Implements [`Params`] for arrays and tuples of each length up to the number of arguments.
macro_rules! arrays_and_tuples {
    () => {};
    ($len:literal $first:ident $($lens:literal $rest:ident)*) => {
        impl<T: ToSql> Params for [T; $len] {
            fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql)) {
                self.as_slice().for_each(each);
            }
        }

        impl<$first: ToSql, $($rest: ToSql),*> Params for ($first, $($rest),*) {
            #[allow(non_snake_case)]
            fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql)) {
                let ($first, $($rest),*) = self;
                each($first);
                $(each($rest);)*
            }
        }

        arrays_and_tuples!($($lens $rest)*);
    };
}

arrays_and_tuples!(16 A 15 B 14 C 13 D 12 E 11 F 10 G 9 H 8 I 7 J 6 K 5 L 4 M 3 N 2 O 1 P);

thread_local! {
    /// A [`ToSql`] can only pass its value to a statement. So a query on this empty database in memory is used to get
    /// the value back.
    static CONVERTER: OnceCell<Connection> = const { OnceCell::new() };
}

pub(crate) fn to_values(params: &impl Params) -> rusqlite::Result<Vec<Value>> {
    let convert = |value: &dyn ToSql| {
        CONVERTER.with(|converter| {
            let db = match converter.get() {
                Some(db) => db,
                None => Connection::open_in_memory().map(|db| converter.get_or_init(|| db))?,
            };
            let mut select = db.prepare_cached("SELECT ?1")?;
            select.query_row([value], |row| row.get_ref(0).map(Value::new))
        })
    };
    let mut values = Vec::new();
    params.for_each(&mut |value| values.push(convert(value)));
    values.into_iter().collect()
}
