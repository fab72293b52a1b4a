//! SQLite's math functions, which the bundled SQLite lacks.
//!
//! Invariant: a command can use only the functions whose results IEEE 754 defines exactly, and only from library version
//! 3 on. The results of the others depend on the system's math library.

use std::collections::HashSet;

use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::{Value, ValueRef};

pub(crate) const NEEDS_UPGRADE: &str = "commands need library version 3 for it. Upgrade all nodes, and run `raftctl upgrade` if `automatic_upgrade` is off";

#[derive(Clone, Copy)]
enum Body {
    Constant(f64),
    /// Returns an integer unchanged.
    Rounding(fn(f64) -> f64),
    Unary(fn(f64) -> f64),
    Binary(fn(f64, f64) -> f64),
}
use Body::{Binary, Constant, Rounding, Unary};

#[derive(Clone, Copy)]
pub(crate) struct Function(&'static str, Body);

pub(crate) const EXACT: &[Function] = &[
    Function("ceil", Rounding(f64::ceil)),
    Function("ceiling", Rounding(f64::ceil)),
    Function("floor", Rounding(f64::floor)),
    Function("trunc", Rounding(f64::trunc)),
    Function("sqrt", Unary(f64::sqrt)),
    Function("mod", Binary(|x, y| x % y)),
    Function("pi", Constant(std::f64::consts::PI)),
    Function("degrees", Unary(|x| x * (180.0 / std::f64::consts::PI))),
    Function("radians", Unary(|x| x * (std::f64::consts::PI / 180.0))),
];

pub(crate) const ONLY_IN_READS: &[Function] = &[
    Function("pow", Binary(f64::powf)),
    Function("power", Binary(f64::powf)),
    Function("exp", Unary(f64::exp)),
    Function("ln", Unary(|x| positive(x).ln())),
    Function("log", Unary(|x| positive(x).log10())),
    Function(
        "log",
        Binary(|base, x| positive(x).ln() / positive(base.ln())),
    ),
    Function("log2", Unary(|x| positive(x).log2())),
    Function("log10", Unary(|x| positive(x).log10())),
    Function("sin", Unary(f64::sin)),
    Function("cos", Unary(f64::cos)),
    Function("tan", Unary(f64::tan)),
    Function("asin", Unary(f64::asin)),
    Function("acos", Unary(f64::acos)),
    Function("atan", Unary(f64::atan)),
    Function("atan2", Binary(f64::atan2)),
    Function("sinh", Unary(f64::sinh)),
    Function("cosh", Unary(f64::cosh)),
    Function("tanh", Unary(f64::tanh)),
    Function("asinh", Unary(f64::asinh)),
    Function("acosh", Unary(f64::acosh)),
    Function("atanh", Unary(f64::atanh)),
];

/// SQLite turns NaN into NULL.
fn positive(x: f64) -> f64 {
    if x > 0.0 { x } else { f64::NAN }
}

/// Returns the number that a value is or spells, and otherwise NULL.
fn numeric(value: ValueRef<'_>) -> Value {
    let is_numeral = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
    match value {
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(text) if text.trim_ascii().iter().all(is_numeral) => {
            let text = String::from_utf8_lossy(text.trim_ascii());
            match text.parse() {
                Ok(number) => Value::Integer(number),
                Err(_) => text.parse().map_or(Value::Null, Value::Real),
            }
        }
        _ => Value::Null,
    }
}

impl Function {
    fn argument_count(self) -> i32 {
        match self.1 {
            Constant(_) => 0,
            Rounding(_) | Unary(_) => 1,
            Binary(_) => 2,
        }
    }

    fn call(self, call: &Context<'_>) -> Value {
        let argument = |index| numeric(call.get_raw(index));
        let real = |index| match argument(index) {
            Value::Integer(number) => Some(number as f64),
            Value::Real(number) => Some(number),
            _ => None,
        };

        let result = match self.1 {
            Constant(value) => Some(value),
            Rounding(_) if matches!(argument(0), Value::Integer(_)) => return argument(0),
            Rounding(body) | Unary(body) => real(0).map(body),
            Binary(body) => match (real(0), real(1)) {
                (Some(x), Some(y)) => Some(body(x, y)),
                _ => None,
            },
        };
        result.map_or(Value::Null, Value::Real)
    }

    pub(crate) fn register(self, db: &Connection) -> rusqlite::Result<()> {
        let flags = FunctionFlags::SQLITE_UTF8
            | FunctionFlags::SQLITE_DETERMINISTIC
            | FunctionFlags::SQLITE_INNOCUOUS;
        db.create_scalar_function(self.0, self.argument_count(), flags, move |call| {
            Ok(self.call(call))
        })
    }

    pub(crate) fn remove(self, db: &Connection) -> rusqlite::Result<()> {
        db.remove_function(self.0, self.argument_count())
    }
}

/// Returns those of `functions` whose names neither the application nor SQLite has defined.
pub(crate) fn missing(db: &Connection, functions: &[Function]) -> rusqlite::Result<Vec<Function>> {
    let mut list = db.prepare("PRAGMA function_list")?;
    let names = list
        .query_map([], |row| {
            row.get::<_, String>(0)
                .map(|name| name.to_ascii_lowercase())
        })?
        .collect::<Result<HashSet<_>, _>>()?;

    Ok(functions
        .iter()
        .filter(|Function(name, _)| !names.contains(*name))
        .copied()
        .collect())
}

/// Registers the [missing] functions.
pub(crate) fn install(db: &Connection, functions: &[Function]) -> rusqlite::Result<()> {
    for function in missing(db, functions)? {
        function.register(db)?;
    }
    Ok(())
}

/// Says why a command cannot call the function `name`, if it is a math function.
pub(crate) fn advice(name: &str) -> Option<&'static str> {
    let has = |functions: &[Function]| {
        functions
            .iter()
            .any(|Function(known, _)| known.eq_ignore_ascii_case(name))
    };

    if has(EXACT) {
        Some(NEEDS_UPGRADE)
    } else if has(ONLY_IN_READS) {
        Some(
            "its result can differ between systems, so only a read may call it. Pass the result as a parameter",
        )
    } else {
        None
    }
}
