//! Parses a line of a token file, and finds lines that probably do not mean what their author has intended.
//!
//! Invariant: a mistake that would let the wrong clients in is an error. One that can only lock clients out is a doubt.

use std::sync::Arc;

use super::{MIN_TOKEN_LEN, Token, unquote};
use crate::server::access::Right;

/// How comments begin in other kinds of files.
const OTHER_COMMENT_MARKS: [&str; 7] = ["//", "/*", ";", "--", "<!--", "REM ", "rem "];
/// The quotes and separators that remain around a token that was copied from another kind of file.
const STRAY_CHARACTERS: [char; 4] = ['"', '\'', ',', ';'];

pub(super) struct Line {
    pub(super) number: usize,
    pub(super) token: Token,
    pub(super) doubts: Vec<Doubt>,
}

/// Why a line is refused. The text continues a sentence that begins with the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidLine {
    #[error(
        "must have the form `[NAME:] PERMISSIONS TOKEN`, with permissions such as read,write,admin, and # before a comment"
    )]
    Form,
    #[error(
        "looks like a comment, but only # begins a comment: begin the line with #, or delete it"
    )]
    OtherComment,
    #[error(
        "has a placeholder instead of a token, and variables are not expanded: write the real token"
    )]
    Placeholder,
}

/// A likely mistake. The text continues a sentence that begins with the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Doubt {
    #[error(
        "seems to have several tokens, but only the last one is valid: add the missing line break"
    )]
    TokenInName,
    #[error(
        "seems to have a token in its comment, which is not valid: check for a missing line break"
    )]
    TokenInComment,
    #[error(
        "has a quote or a separator that is part of its token: remove it, unless clients send it too"
    )]
    StrayCharacter,
}

impl Line {
    /// Parses a line that is neither blank nor a comment.
    pub(super) fn parse(line: &str, number: usize) -> Result<Self, InvalidLine> {
        if OTHER_COMMENT_MARKS
            .iter()
            .any(|mark| line.starts_with(mark))
        {
            return Err(InvalidLine::OtherComment);
        }

        // A name and a token can contain `#` too, so the comment is the first one after a valid line.
        let (mut token, comment) = line
            .match_indices('#')
            .map(|(at, _)| line.split_at(at))
            .filter(|(start, _)| start.ends_with(char::is_whitespace))
            .chain([(line, "")])
            .find_map(|(start, comment)| Some((parse_token(start.trim_end(), number)?, comment)))
            .ok_or(InvalidLine::Form)?;
        if is_placeholder(token.secret.trim_matches(STRAY_CHARACTERS)) {
            return Err(InvalidLine::Placeholder);
        }

        let doubts = find_doubts(&token, comment);
        // The name appears in the log.
        if doubts.contains(&Doubt::TokenInName) || token.name.contains(&token.secret) {
            token.name = default_name(number);
        }
        Ok(Self {
            number,
            token,
            doubts,
        })
    }
}

fn parse_token(text: &str, number: usize) -> Option<Token> {
    let (start, secret) = text.rsplit_once(char::is_whitespace)?;
    let (name, rights) = match start.rsplit_once(':') {
        Some((name, rights)) => (name.trim().into(), rights),
        None => (default_name(number), start),
    };

    Some(Token {
        name,
        secret: secret.to_owned(),
        rights: rights.split(',').map(parse_right).collect::<Option<_>>()?,
    })
}

fn parse_right(name: &str) -> Option<Right> {
    Right::ALL
        .into_iter()
        .find(|right| name.trim().eq_ignore_ascii_case(&right.to_string()))
}

fn default_name(number: usize) -> Arc<str> {
    format!("the token in line {number}").into()
}

fn find_doubts(token: &Token, comment: &str) -> Vec<Doubt> {
    let secret = String::from_utf8_lossy(unquote(&token.secret));
    let has_stray_character = secret.starts_with(['"', '\''])
        || secret.ends_with(STRAY_CHARACTERS)
        || secret.ends_with("\\n");

    let checks = [
        (
            contains_token(&token.name) || has_random_word(&token.name),
            Doubt::TokenInName,
        ),
        (contains_token(comment), Doubt::TokenInComment),
        (has_stray_character, Doubt::StrayCharacter),
    ];
    checks
        .into_iter()
        .filter_map(|(is_found, doubt)| is_found.then_some(doubt))
        .collect()
}

/// Whether a permission is followed by a word that is long enough for a token.
fn contains_token(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let words = text.split_whitespace();
    words.clone().zip(words.skip(1)).any(|(word, next)| {
        // The domain does not count in a name such as "admin ann@shop.example".
        let next = match next.rsplit_once('@') {
            Some((user, domain)) if domain.contains('.') => user,
            _ => next,
        };
        next.len() >= MIN_TOKEN_LEN
            && Right::ALL
                .iter()
                .any(|right| word.ends_with(&right.to_string()))
    })
}

/// Recognises most tokens that have no permission before them.
fn has_random_word(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphanumeric())
        .any(|word| word.len() >= MIN_TOKEN_LEN && word.contains(|c: char| c.is_ascii_digit()))
}

fn is_placeholder(secret: &str) -> bool {
    let is_enclosed = [
        ("${", "}"),
        ("$(", ")"),
        ("{{", "}}"),
        ("<", ">"),
        ("%", "%"),
    ]
    .iter()
    .any(|(start, end)| secret.starts_with(start) && secret.ends_with(end));
    let is_variable = secret
        .strip_prefix('$')
        .is_some_and(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    is_enclosed || is_variable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_can_follow_a_token() {
        for (line, name, secret) in [
            (
                "read abc # until May: admin def",
                "the token in line 1",
                "abc",
            ),
            ("job #2: read, write a#c\t#old", "job #2", "a#c"),
            ("ann: admin #abc", "ann", "#abc"),
        ] {
            let token = Line::parse(line, 1).unwrap().token;
            assert_eq!((&*token.name, &*token.secret), (name, secret));
        }
    }

    #[test]
    fn a_token_in_a_comment_of_another_kind_and_a_placeholder_are_refused() {
        for (line, expected) in [
            ("// ann: admin abc", InvalidLine::OtherComment),
            ("// the job", InvalidLine::OtherComment),
            (";ann: admin abc", InvalidLine::OtherComment),
            ("REM ann: admin abc", InvalidLine::OtherComment),
            ("admin \"${TOKEN_OF_THE_JOB}\"", InvalidLine::Placeholder),
            ("admin $TOKEN_OF_THE_JOB # job", InvalidLine::Placeholder),
            ("admin <token-of-the-job>;", InvalidLine::Placeholder),
            ("admin %TOKEN_OF_THE_JOB%", InvalidLine::Placeholder),
        ] {
            assert_eq!(Line::parse(line, 1).err(), Some(expected), "{line}");
        }
    }

    #[test]
    fn a_doubtful_line_is_valid_and_its_name_has_no_token() {
        const SECRET: &str = "01234567-89abcdef";
        for (text, expected) in [
            ("admin of the shop: read, admin '§' # read only", None),
            ("admin alice@example.com: admin §", None),
            ("admin §bob@example.com: admin x§", Some(Doubt::TokenInName)),
            (
                "ann: 0123456789abcdefbob: admin §",
                Some(Doubt::TokenInName),
            ),
            ("§: admin §", None),
            ("ann: admin §bob: admin x§", Some(Doubt::TokenInName)),
            ("read,Admin\t§\rbob: admin x§", Some(Doubt::TokenInName)),
            ("admin § # annread x§", Some(Doubt::TokenInComment)),
            ("\"ann: admin §\"", Some(Doubt::StrayCharacter)),
            ("admin '§", Some(Doubt::StrayCharacter)),
            ("admin §\\n", Some(Doubt::StrayCharacter)),
        ] {
            let line = Line::parse(&text.replace('§', SECRET), 1).unwrap();
            assert_eq!(line.doubts, expected.as_slice(), "{text}");
            assert!(!line.token.name.contains(SECRET), "{text}");
        }
    }
}
