//! Turns an operator's script into the statements of one command.
//!
//! Invariant: a statement is left out only if all its tokens are recognised. So a missing semicolon hides nothing.

use crate::tokens::{is_one_of, tokens};
use crate::{Error, ffi};

/// A script for `sqlite3`, without what a command cannot run.
#[derive(Default)]
pub(super) struct Script {
    /// The statements, without `PRAGMA foreign_keys` and those that begin or end a transaction.
    pub(super) statements: Vec<String>,
    /// Whether any statement turns foreign keys off, even in a place where SQLite would ignore that.
    pub(super) turns_keys_off: bool,
    /// The statements that begin or end a transaction, each with the number of other statements before it.
    boundaries: Vec<(Boundary, usize)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Boundary {
    Begin,
    Commit,
    Rollback,
}

impl Script {
    pub(super) fn parse(text: &str) -> Self {
        let mut script = Self::default();
        for sql in split(text) {
            let words = first_words(sql);
            let words: Vec<_> = words.iter().map(String::as_str).collect();
            if let Some(turns_off) = turns_keys_off(&words) {
                script.turns_keys_off |= turns_off;
            } else if let Some(boundary) = boundary(&words) {
                script.boundaries.push((boundary, script.statements.len()));
            } else {
                script.statements.push(sql.to_owned());
            }
        }
        script
    }

    /// Whether the script ends with changes in an open savepoint, which `sqlite3` would discard.
    fn ends_in_savepoint(&self) -> bool {
        let mut open = Vec::new();
        let mut is_undone = false;
        for sql in &self.statements {
            let words = first_words(sql);
            let named = open.iter().rposition(|name| Some(name) == words.last());
            is_undone = words[0] == "ROLLBACK" && named == Some(0);
            match (words[0].as_str(), named) {
                ("SAVEPOINT", _) => open.extend(words.last().cloned()),
                ("RELEASE", Some(depth)) => open.truncate(depth),
                ("ROLLBACK", Some(depth)) => open.truncate(depth + 1),
                _ => {}
            }
        }

        !open.is_empty() && !is_undone
    }

    /// Refuses a script that is not exactly one transaction.
    pub(super) fn check_transaction(&self) -> Result<(), Error> {
        let count = self.statements.len();
        let has_rollback = self
            .boundaries
            .iter()
            .any(|(boundary, _)| *boundary == Boundary::Rollback);

        let reason = match self.boundaries[..] {
            _ if count == 0 => "the text contains no statement that reads or changes data",
            [] if self.ends_in_savepoint() => {
                "the script has a SAVEPOINT but no RELEASE: check that the file is complete"
            }
            [] => return Ok(()),
            [(Boundary::Begin, 0), (Boundary::Commit, end)] if end == count => return Ok(()),
            [(Boundary::Begin, _)] => {
                "the script has a BEGIN but no COMMIT: check that the file is complete"
            }
            _ if has_rollback => {
                "the script has a ROLLBACK, but a write is always committed. For a trial, write `SAVEPOINT trial` instead \
                 of BEGIN, and `ROLLBACK TO trial` instead of ROLLBACK"
            }
            _ => {
                "a script runs as one transaction, so BEGIN can only be its first statement, and COMMIT its last"
            }
        };
        Err(Error::refuse(reason))
    }
}

/// Returns the first tokens of a statement, in upper case and without quotes.
pub(super) fn first_words(sql: &str) -> Vec<String> {
    tokens(sql)
        .take(8)
        .map(|(_, token)| crate::tokens::unquoted(token).to_ascii_uppercase())
        .collect()
}

/// Returns `None` unless the statement is `PRAGMA foreign_keys`.
fn turns_keys_off(words: &[&str]) -> Option<bool> {
    let (["PRAGMA", _, ".", "FOREIGN_KEYS", rest @ ..] | ["PRAGMA", "FOREIGN_KEYS", rest @ ..]) =
        words
    else {
        return None;
    };

    match rest {
        [] => Some(false),
        ["=", value] | ["(", value, ")"] => Some(!["ON", "1", "TRUE", "YES"].contains(value)),
        _ => None,
    }
}

fn boundary(words: &[&str]) -> Option<Boundary> {
    let (boundary, rest) = match words {
        ["BEGIN", "DEFERRED" | "IMMEDIATE" | "EXCLUSIVE", rest @ ..] | ["BEGIN", rest @ ..] => {
            (Boundary::Begin, rest)
        }
        ["COMMIT" | "END", rest @ ..] => (Boundary::Commit, rest),
        ["ROLLBACK", rest @ ..] => (Boundary::Rollback, rest),
        _ => return None,
    };
    matches!(rest, [] | ["TRANSACTION"] | ["TRANSACTION", _]).then_some(boundary)
}

/// Returns the statements of a script, without their semicolons.
fn split(script: &str) -> Vec<&str> {
    let mut statements = Vec::new();
    let mut start = None;
    let mut end = 0;
    let mut is_in_trigger = false;
    let mut previous = "";

    for (offset, token) in tokens(script) {
        if token != ";" {
            start = start.or(Some(offset));
            end = offset + token.len();
        } else if let Some(first) = start
            && (!is_in_trigger || is_one_of(previous, &["END"]))
        {
            is_in_trigger = !ffi::is_complete(&script[first..=offset]);
            if !is_in_trigger {
                statements.push(&script[first..end]);
                start = None;
            }
        }
        previous = token;
    }

    // The last statement needs no semicolon. If it is incomplete, SQLite says what is wrong.
    if let Some(first) = start {
        statements.push(&script[first..end]);
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn a_script_is_split_as_sqlite_splits_it() {
        let trigger = "CREATE TRIGGER t AFTER INSERT ON a BEGIN SELECT CASE WHEN 1 THEN 2 END; SELECT ';'; END";
        let script =
            format!("\u{feff}-- a;\nSELECT 'x;''y' /* ; */;;\r\n\u{feff}{trigger};SELECT 'open;");
        assert_eq!(split(&script), ["SELECT 'x;''y'", trigger, "SELECT 'open;"]);
    }
}
