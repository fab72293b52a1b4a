//! Converts the parameters of a statement into values that can be sent to other nodes.

use std::cell::OnceCell;

pub(crate) use raft_actor::sql::Value;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ToSql};
use serde_bytes::ByteBuf;

use crate::tokens;

/// Copies a value. In a text, bytes that are not UTF-8 are replaced.
pub(crate) fn value_of(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
        ValueRef::Blob(bytes) => Value::Blob(ByteBuf::from(bytes)),
    }
}

/// The trait `ToSql` differs between the versions of rusqlite, so [`Value`] does not implement it.
pub(crate) fn as_param(value: &Value) -> &dyn ToSql {
    match value {
        Value::Null => &rusqlite::types::Null,
        Value::Integer(number) => number,
        Value::Real(number) => number,
        Value::Text(text) => text,
        Value::Blob(bytes) => &**bytes,
    }
}

pub(crate) fn as_ref(value: &Value) -> ValueRef<'_> {
    match value {
        Value::Null => ValueRef::Null,
        Value::Integer(number) => ValueRef::Integer(*number),
        Value::Real(number) => ValueRef::Real(*number),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Blob(bytes) => ValueRef::Blob(bytes),
    }
}

/// The values for the parameters `?1`, `?2` and so on of a statement. Each can have any type that implements
/// [`ToSql`].
///
/// | parameters | write |
/// |---|---|
/// | none | `[]` or `()` |
/// | of one type | an array, a slice or a `Vec`: `["ann", "bob"]` |
/// | of different types | a tuple of up to 16: `("ann", 7)` |
/// | any number, of different types | a `Vec<rusqlite::types::Value>` |
/// | with names | this crate's [`named_params!`](crate::named_params): `named_params! {":name": "ann", ":age": 7}` |
///
/// For SQLite, `$1` is a name and not a number. So `$2` would receive the first value if it comes before `$1`, and the
/// call fails. Write `?1` and `?2` instead.
pub trait Params {
    /// Calls `each` with the values in their order.
    fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql));

    /// Returns `self` if the values have names.
    #[doc(hidden)]
    fn as_named(&self) -> Option<&NamedParams> {
        None
    }
}

/// Gives values to named parameters, like rusqlite's macro of the same name. A statement must get a value for each of its
/// parameters, and no others.
///
/// ```
/// # async fn example(db: raft_sqlite::Db) -> Result<(), raft_sqlite::Error> {
/// let params = raft_sqlite::named_params! {":id": 7, ":name": "ann"};
/// db.execute("UPDATE users SET name = :name WHERE id = :id", params).await?;
/// # Ok(())
/// # }
/// ```
#[macro_export]
macro_rules! named_params {
    ($($name:literal: $value:expr),* $(,)?) => {{
        // The references end with this statement, so that a future that uses the result is `Send`.
        let params = $crate::NamedParams::new(&[$(($name, &$value as &dyn $crate::rusqlite::ToSql)),*]);
        params
    }};
}

/// The values of named parameters. [`named_params!`](crate::named_params) creates them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NamedParams(Vec<(String, Result<Value, String>)>);

impl NamedParams {
    /// Copies the values. Each name includes its first character, as in `":id"`.
    #[must_use]
    pub fn new(params: &[(&str, &dyn ToSql)]) -> Self {
        Self(
            params
                .iter()
                .map(|(name, value)| ((*name).to_owned(), to_value(*value)))
                .collect(),
        )
    }

    /// Returns the values in the order in which SQLite numbers the parameters of `sql`.
    fn in_order(&self, sql: &str) -> Result<Vec<Value>, String> {
        let names = tokens::parameters(sql);
        for (name, _) in &self.0 {
            if !names.contains(&name.as_str()) {
                return Err(format!("the statement has no parameter {name}"));
            }
        }

        let value_of = |name: &&str| {
            if name.starts_with('?') {
                return Err(format!("the parameter {name} has no name"));
            }
            match self.0.iter().rfind(|(given, _)| given == name) {
                Some((_, value)) => value.clone(),
                None => Err(format!("the parameter {name} has no value")),
            }
        };
        names.iter().map(value_of).collect()
    }
}

impl Params for NamedParams {
    fn for_each(&self, each: &mut dyn FnMut(&dyn ToSql)) {
        for (_, converted) in &self.0 {
            if let Ok(value) = converted {
                each(as_param(value));
            }
        }
    }

    fn as_named(&self) -> Option<&Self> {
        Some(self)
    }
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

fn to_value(value: &dyn ToSql) -> Result<Value, String> {
    let converted = CONVERTER.with(|converter| {
        let db = match converter.get() {
            Some(db) => db,
            None => {
                let db = Connection::open_in_memory()?;
                converter.get_or_init(|| db)
            }
        };
        let mut select = db.prepare_cached("SELECT ?1")?;
        select.query_row([value], |row| row.get_ref(0).map(value_of))
    });
    converted.map_err(|error| error.to_string())
}

/// Returns the values for the parameters of `sql`, in SQLite's order.
pub(crate) fn to_values(sql: &str, params: &impl Params) -> Result<Vec<Value>, String> {
    if let Some(named) = params.as_named() {
        return named.in_order(sql);
    }

    if let Some((name, number)) = misplaced_number(sql) {
        return Err(format!(
            "{name} would receive value number {number}, because SQLite numbers such parameters in the order of their \
             appearance. Write ?1 instead of $1, and so on"
        ));
    }

    let mut values = Vec::new();
    params.for_each(&mut |value| values.push(to_value(value)));
    values.into_iter().collect()
}

/// Finds a parameter such as `$2` that is not the second one. Returns it with the number that SQLite gives it.
fn misplaced_number(sql: &str) -> Option<(&str, usize)> {
    // Most statements need no closer look.
    let has_number = sql
        .as_bytes()
        .windows(2)
        .any(|pair| b"$:@".contains(&pair[0]) && pair[1].is_ascii_digit());
    if !has_number {
        return None;
    }

    let named: Vec<_> = tokens::numbered_parameters(sql)
        .filter_map(|(name, number)| Some((name, number, number_in(name)?)))
        .collect();
    let counts_from_zero = named.iter().any(|(_, _, written)| *written == 0);

    named
        .into_iter()
        .find(|(_, number, written)| *written != number - usize::from(counts_from_zero))
        .map(|(name, number, _)| (name, number))
}

/// Returns the number in a name such as `$2` or `$2::int`.
fn number_in(name: &str) -> Option<usize> {
    let rest = name.strip_prefix(['$', ':', '@'])?;
    rest.split("::").next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_in_a_name_must_match_its_place() {
        for (sql, expected) in [
            ("UPDATE t SET a = $2 WHERE id = $1", Some(("$2", 1))),
            ("SELECT :1, :3", Some((":3", 2))),
            ("SELECT @name, @1", Some(("@1", 2))),
            ("SELECT ?2, $3, ?1, $4", None),
            ("SELECT $1::int, $2::int", None),
            ("SELECT $2::int, $1::int", Some(("$2::int", 1))),
            ("SELECT :0, :1", None),
            ("SELECT :1, :0", Some((":1", 1))),
            ("SELECT $1, $2, $1, '$4', ?4, $name", None),
        ] {
            assert_eq!(misplaced_number(sql), expected, "{sql}");
        }
    }
}
