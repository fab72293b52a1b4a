//! Violations of invariants, and the macros that report them.

use std::fmt;

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the invariant, as listed at the top of the module that checks it.
    pub invariant: &'static str,
    /// A description of the violation.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant={}: {}", self.invariant, self.detail)
    }
}

/// The result of checking invariants.
pub(crate) type Check = Result<(), Violation>;

/// Returns a violation of `$invariant` from the enclosing function.
macro_rules! fail {
    ($invariant:expr, $($detail:tt)+) => {
        return Err($crate::violation::Violation {
            invariant: $invariant,
            detail: format!($($detail)+),
        })
    };
}

/// Calls `fail!` if the condition is false.
macro_rules! ensure {
    ($condition:expr, $($violation:tt)+) => {
        if !$condition {
            $crate::violation::fail!($($violation)+);
        }
    };
}
pub(crate) use {ensure, fail};
