//! Splits SQL into tokens, as SQLite does.
//!
//! Invariant: only the sender of a command and the checks that warn split SQL. What a node applies never depends on it.

use std::ops::Range;

pub(crate) fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii()
}

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Returns each token with its offset, without white space and comments. A doubled quote divides a string into two
/// tokens.
pub(crate) fn tokens(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_space = |token: &str| token.trim().is_empty() || token == BYTE_ORDER_MARK;
    let is_comment = |token: &str| token.starts_with("--") || token.starts_with("/*");
    all_tokens(sql).filter(move |(_, token)| !is_space(token) && !is_comment(token))
}

fn all_tokens(sql: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut offset = 0;
    std::iter::from_fn(move || {
        let rest = &sql[offset..];
        let first = rest.chars().next()?;

        let through = |skip: usize, end: &str| {
            rest[skip..]
                .find(end)
                .map_or(rest.len(), |at| skip + at + end.len())
        };
        let run = |skip: usize, continues: fn(char) -> bool| {
            rest[skip..]
                .find(|c| !continues(c))
                .map_or(rest.len(), |at| skip + at)
        };

        let len = match first {
            '-' if rest.starts_with("--") => through(2, "\n"),
            '/' if rest.starts_with("/*") => through(2, "*/"),
            '\'' | '"' | '`' => through(1, &rest[..1]),
            '[' => through(1, "]"),
            '?' => run(1, |c| c.is_ascii_digit()),
            ':' | '@' | '$' => {
                // For SQLite, `$1::int` is one name.
                let mut len = run(1, is_word_char);
                while rest[len..].starts_with("::") {
                    len = run(len + 2, is_word_char);
                }
                len
            }
            _ if rest.starts_with(BYTE_ORDER_MARK) => BYTE_ORDER_MARK.len(),
            // For SQLite, a no-break space is a letter. But rusqlite removes it from both ends of a statement.
            _ if first.is_whitespace() => first.len_utf8(),
            _ if is_word_char(first) => run(0, is_word_char),
            _ => 1,
        };

        let start = offset;
        offset += len;
        Some((start, &rest[..len]))
    })
}

/// Fails if a comment hides the following lines, because SQLite ends a comment only at a line feed.
pub(crate) fn check_line_ends(sql: &str) -> Result<(), &'static str> {
    let hides_lines = all_tokens(sql)
        .any(|(_, token)| token.starts_with("--") && token.trim_end().contains('\r'));
    if hides_lines {
        return Err(
            "a line ends with only a carriage return, so its `--` comment includes the next lines. Convert the \
             line endings to LF or CRLF",
        );
    }
    Ok(())
}

pub(crate) fn unquoted(token: &str) -> &str {
    token.trim_matches(['\'', '"', '`', '[', ']'])
}

/// Returns the text between semicolons, as its range and its tokens. A trigger has several such parts.
pub(crate) fn parts(sql: &str) -> Vec<(Range<usize>, Vec<&str>)> {
    let all: Vec<_> = tokens(sql).collect();
    all.split(|(_, token)| *token == ";")
        .filter_map(|part| {
            let (start, _) = part.first()?;
            let (offset, last) = part.last()?;
            let tokens = part.iter().map(|(_, token)| *token).collect();
            Some((*start..offset + last.len(), tokens))
        })
        .collect()
}

/// Returns the parameters of a statement, each in the place where it first appears.
pub(crate) fn parameters(sql: &str) -> Vec<&str> {
    let mut seen = std::collections::HashSet::new();
    tokens(sql.trim_end())
        .map(|(_, token)| token)
        .filter(|token| token.starts_with(['?', ':', '@', '$']))
        .filter(|token| *token == "?" || seen.insert(*token))
        .collect()
}

/// Returns the [`parameters`], each with the number of the value that it receives, counted from 1.
pub(crate) fn numbered_parameters(sql: &str) -> impl Iterator<Item = (&str, usize)> {
    let mut highest: usize = 0;
    parameters(sql).into_iter().map(move |parameter| {
        let number = match parameter.strip_prefix('?').map(str::parse) {
            Some(Ok(number)) => number,
            _ => highest.saturating_add(1),
        };
        highest = highest.max(number);
        (parameter, number)
    })
}

/// Returns how many values a statement needs, which is the highest number of a parameter.
pub(crate) fn parameter_count(sql: &str) -> usize {
    numbered_parameters(sql)
        .map(|(_, number)| number)
        .max()
        .unwrap_or(0)
}

pub(crate) fn is_one_of(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_those_that_sqlite_finds() {
        let sql = "SELECT :a, ':b''s :c' AS \":d\", @é AS [:e], $f_1 AS `:g`, -- :h\n :a AS x$y, /* :i */ ? /* :j";
        let db = rusqlite::Connection::open_in_memory().unwrap();
        let statement = db.prepare(sql).unwrap();

        let names: Vec<_> = (1..=statement.parameter_count())
            .map(|n| statement.parameter_name(n).unwrap_or("?"))
            .collect();
        assert_eq!(parameters(sql), names);
        assert_eq!(parameters(sql), [":a", "@é", "$f_1", "?"]);
    }

    #[test]
    fn parameters_are_counted_as_sqlite_does() {
        let db = rusqlite::Connection::open_in_memory().unwrap();
        for list in [
            "1",
            "?1, ?3",
            "?3, ?, :a, ?1",
            ":a, ?1, ?01",
            "$1::int, $1::text, $1::int",
            ":a, :a\u{a0}",
        ] {
            let sql = format!("SELECT {list}");
            let expected = db.prepare_cached(&sql).unwrap().parameter_count();
            assert_eq!(parameter_count(&sql), expected, "{sql}");
        }
    }
}
