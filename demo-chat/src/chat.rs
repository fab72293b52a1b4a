//! Encodes chat messages as log commands, and escapes them for output on one line.
//!
//! A command is a MessagePack array of version, sender and text. Another program, or a later version of this one, may
//! write other commands to the same log. [`Message::decode`] rejects those, and the user interface labels them "not a
//! chat message".

use std::fmt::{Display, Write};

use bytes::Bytes;
use raft_actor::{NodeId, Propose};
use raft_http::Codec;
use raft_http::wire::Json;
use serde::{Deserialize, Serialize};

/// The maximum size of a command, in bytes. Every node uses the same limit.
pub(crate) const COMMAND_BYTES_MAX: usize = 1 << 20;
/// The maximum length of a sender name, in characters.
pub(crate) const NAME_CHARS_MAX: usize = 32;
/// The sender shown for a command that is not a chat message. This name is reserved.
pub(crate) const NOBODY: &str = "?";
/// The label in which a node publishes the name of its user.
pub(crate) const NAME_LABEL: &str = "name";

const VERSION: u8 = 1;
/// How many bytes are shown of a command that is not a chat message.
const FOREIGN_BYTES_SHOWN: usize = 64;

/// Returns the sender name: `given` if it is set, otherwise `node-ID`, or `node` if the id is unknown.
pub(crate) fn name(given: Option<String>, id: Option<NodeId>) -> String {
    match (given, id) {
        (Some(name), _) => name,
        (None, Some(id)) => format!("node-{id}"),
        (None, None) => "node".to_owned(),
    }
}

/// Validates a sender name. The error has no subject ("is empty"), so the caller must prepend one.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let chars = name.chars().count();
    if name.trim().is_empty() {
        Err("is empty".into())
    } else if chars > NAME_CHARS_MAX {
        Err(format!(
            "has {chars} characters, but the limit is {NAME_CHARS_MAX}"
        ))
    } else if name.chars().any(char::is_control) {
        Err(format!("{name:?} contains control characters"))
    } else if name == NOBODY {
        Err(format!(
            "{name:?} is reserved for entries that are not chat messages"
        ))
    } else {
        Ok(())
    }
}

/// Returns the first sentence of the error for a command that is too large. Further sentences advise the programmer.
pub(crate) fn describe_too_long(error: &impl Display) -> String {
    let text = error.to_string();
    match text.split_once(". ") {
        Some((first_sentence, _)) => first_sentence.to_owned(),
        None => text,
    }
}

/// Converts between commands and the JSON of HTTP clients, `{"from": "ann", "text": "hello"}`. The node checks the
/// length of a command.
pub(crate) struct MessageCodec;

impl Codec for MessageCodec {
    fn encode(&self, command: &Json) -> Result<Propose, String> {
        let Message { from, text } = command.parse().map_err(|error| error.to_string())?;
        check_name(&from).map_err(|why| format!("the sender {why}"))?;
        Ok(Propose::new(Message::encode(&from, &text)))
    }

    fn decode_command(&self, command: &Bytes) -> Option<Json> {
        Json::new(&Message::decode(command)?).ok()
    }
}

/// A chat message: the sender's name and the text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Message {
    pub(crate) from: String,
    pub(crate) text: String,
}

#[derive(Serialize)]
struct Encoded<'a>(u8, &'a str, &'a str);

#[derive(Deserialize)]
struct Decoded(u8, String, String);

impl Message {
    /// Encodes a message as a log command.
    pub(crate) fn encode(from: &str, text: &str) -> Vec<u8> {
        // Writing to memory cannot fail. Even if it did, the empty command would be shown as "not a chat message".
        rmp_serde::to_vec(&Encoded(VERSION, from, text)).unwrap_or_default()
    }

    /// Returns the encoded length of a message with `text_len` bytes of text, without encoding it.
    pub(crate) fn encoded_len(from: &str, text_len: usize) -> usize {
        let string = |len: usize| match len {
            0..32 => 1 + len,
            32..0x100 => 2 + len,
            0x100..0x1_0000 => 3 + len,
            _ => 5 + len,
        };
        2 + string(from.len()) + string(text_len)
    }

    /// Returns the maximum length of a text, in bytes, whose command fits in [`COMMAND_BYTES_MAX`].
    pub(crate) fn text_len_max(from: &str) -> usize {
        let beside_the_text = Self::encoded_len(from, COMMAND_BYTES_MAX) - COMMAND_BYTES_MAX;
        COMMAND_BYTES_MAX - beside_the_text
    }

    /// Decodes `command`. Returns `None` unless it is exactly one message of the current version, without trailing
    /// bytes.
    pub(crate) fn decode(command: &[u8]) -> Option<Self> {
        match rmp_serde::from_slice(command) {
            Ok(Decoded(VERSION, from, text))
                if Self::encoded_len(&from, text.len()) == command.len() =>
            {
                Some(Self { from, text })
            }
            _ => None,
        }
    }

    /// Decodes `command`. If that fails, returns a message from [`NOBODY`] with the command's length and first bytes.
    pub(crate) fn decode_or_describe(command: &[u8]) -> Self {
        Self::decode(command).unwrap_or_else(|| {
            let shown = &command[..command.len().min(FOREIGN_BYTES_SHOWN)];
            let more = if shown.len() < command.len() {
                "…"
            } else {
                ""
            };
            let text = format!(
                "not a chat message, {} bytes: {}{more}",
                command.len(),
                shown.escape_ascii()
            );

            Self {
                from: NOBODY.into(),
                text,
            }
        })
    }
}

/// Whether `c` must be escaped, because it could break the line, move the cursor or change the text direction.
pub(crate) fn must_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{2028}' | '\u{2029}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Appends `text` to `out`, escaped so that it forms one field of one line.
///
/// Tab, newline, carriage return and backslash become `\t`, `\n`, `\r` and `\\`. Other ASCII control characters become
/// `\xNN`. Non-ASCII control characters, line and paragraph separators, and text direction controls become `\u{N…}`.
/// All other characters are unchanged. The escaping is reversible.
pub(crate) fn escape_into(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            c if must_escape(c) => escape_char_into(out, c),
            c => out.push(c),
        }
    }
}

/// Appends one character that [must be escaped](must_escape).
pub(crate) fn escape_char_into(out: &mut String, c: char) {
    // Writing to memory cannot fail.
    let _ = match c {
        '\t' => out.write_str("\\t"),
        '\n' => out.write_str("\\n"),
        '\r' => out.write_str("\\r"),
        c if c.is_ascii() => write!(out, "\\x{:02x}", u32::from(c)),
        c => write!(out, "\\u{{{:x}}}", u32::from(c)),
    };
}

/// Escapes control characters so that `text` stays on one line, for example in an error that quotes user input.
pub(crate) fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        if must_escape(c) {
            escape_char_into(&mut line, c)
        } else {
            line.push(c)
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escape(text: &str) -> String {
        let mut out = String::new();
        escape_into(&mut out, text);
        out
    }

    #[test]
    fn a_message_is_what_it_was() {
        for text in ["", "hi", "ünï\t💬\n\0", &"x".repeat(70_000)] {
            let bytes = Message::encode("ada", text);
            assert_eq!(bytes.len(), Message::encoded_len("ada", text.len()));
            assert_eq!(
                Message::decode(&bytes),
                Some(Message {
                    from: "ada".into(),
                    text: text.into()
                })
            );
        }
    }

    #[test]
    fn the_longest_text_fits_and_one_more_byte_does_not() {
        for from in ["a", "a name of more than thirty-one bytes"] {
            let max = Message::text_len_max(from);
            assert_eq!(
                Message::encode(from, &"x".repeat(max)).len(),
                COMMAND_BYTES_MAX
            );
            assert_eq!(Message::encoded_len(from, max + 1), COMMAND_BYTES_MAX + 1);
        }
    }

    #[test]
    fn names_are_short_and_printable() {
        assert!(check_name("Ada Lovelace").is_ok());
        for name in ["", "  ", "a\tb", "?", &"x".repeat(NAME_CHARS_MAX + 1)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn json_is_checked_like_a_typed_message() {
        let encode = |json| MessageCodec.encode(&serde_json::from_str(json).unwrap());
        assert!(encode(r#"{"from": "ann", "text": "hello"}"#).is_ok());
        for (json, why) in [
            (r#"{"from": " ", "text": "a"}"#, "the sender is empty"),
            (r#"{"from": "?", "text": "a"}"#, "is reserved"),
            (r#"{"from": "a\u001b", "text": "a"}"#, "control characters"),
            (r#"{"from": "ann"}"#, "missing field `text`"),
            (
                r#"{"from": "ann", "text": "a", "to": "b"}"#,
                "unknown field `to`",
            ),
        ] {
            let error = encode(json).err().unwrap();
            assert!(error.contains(why), "{error}");
        }

        let decoded = MessageCodec.decode_command(&Message::encode("ann", "a\nb").into());
        assert_eq!(decoded.unwrap().as_str(), r#"{"from":"ann","text":"a\nb"}"#);
        assert!(MessageCodec.decode_command(&"other".into()).is_none());
    }

    #[test]
    fn the_format_is_frozen() {
        assert_eq!(Message::encode("ada", "hi"), b"\x93\x01\xa3ada\xa2hi");
    }

    #[test]
    fn other_bytes_are_shown_as_such() {
        let newer = rmp_serde::to_vec(&Encoded(2, "ada", "hi")).unwrap();
        let longer = [Message::encode("ada", "hi"), vec![0]].concat();
        let cut = &Message::encode("ada", "hi")[..5];
        let huge_claim = b"\x93\x01\xdb\xff\xff\xff\xffx";
        for bytes in [
            b"",
            b"hello".as_slice(),
            b"\xc1",
            huge_claim,
            &newer,
            &longer,
            cut,
        ] {
            assert_eq!(Message::decode(bytes), None, "{bytes:?}");
            assert_eq!(Message::decode_or_describe(bytes).from, NOBODY);
        }

        assert_eq!(
            Message::decode_or_describe(b"a\tb").text,
            "not a chat message, 3 bytes: a\\tb"
        );
        let long = Message::decode_or_describe(&[b'x'; 1000]).text;
        assert!(
            long.starts_with("not a chat message, 1000 bytes: xxx") && long.ends_with('…'),
            "{long}"
        );
        assert!(long.len() < 200);
    }

    #[test]
    fn a_deeply_nested_command_is_no_message_and_no_overflow() {
        assert_eq!(Message::decode(&[0x91; 1 << 20]), None);
    }

    #[test]
    fn no_control_character_is_left() {
        assert_eq!(escape("a\tb\nc\rd\\e"), "a\\tb\\nc\\rd\\\\e");
        assert_eq!(escape("\x1b[31m\0\x7f"), "\\x1b[31m\\x00\\x7f");
        assert_eq!(
            escape("\u{85}\u{2028}\u{202e}"),
            "\\u{85}\\u{2028}\\u{202e}"
        );
        assert_eq!(escape("grüße 💬 👩‍👩‍👧 نص"), "grüße 💬 👩‍👩‍👧 نص");

        let all: String = (0..=0x0011_0000).filter_map(char::from_u32).collect();
        assert!(!escape(&all).chars().any(must_escape));
    }
}
