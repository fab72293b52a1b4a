//! Formats numbers, ids and bytes for output.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use raft_core::membership::Configuration;
use raft_core::{LogId, NodeId};
use serde_json::{Value, json};

/// Formats a name and a value as two aligned columns.
pub(crate) fn row(name: &str, value: impl std::fmt::Display) -> String {
    format!("{name:<14} {value}")
}

/// Formats a size in bytes with a binary unit, such as `1.5 KiB`.
pub(crate) fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    if bytes < 1024 {
        return format!("{bytes} bytes");
    }

    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Returns the node ids, separated by commas. An empty list gives the text `nobody`.
pub(crate) fn list<'n>(nodes: impl IntoIterator<Item = &'n NodeId>) -> String {
    let nodes: Vec<_> = nodes.into_iter().map(NodeId::to_string).collect();
    if nodes.is_empty() {
        return "nobody".to_owned();
    }
    nodes.join(", ")
}

/// Formats the first `max` bytes as text, or all bytes if `max` is `None`. Unprintable bytes are escaped.
pub(crate) fn preview(data: &[u8], max: Option<usize>) -> String {
    let shown = match max {
        Some(max) if max < data.len() => &data[..max],
        _ => data,
    };

    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        text += &raft_actor::printable(chunk.valid());
        // The data is not UTF-8, or `max` has split a character.
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }

    if shown.len() < data.len() {
        text.push('…');
    }
    text
}

/// Like [`preview`], but also escapes combining marks and joiners. Scripts depend on this form of the JSON field.
pub(crate) fn json_preview(data: &[u8], max: usize) -> String {
    let escape = |c: char| {
        if c.is_ascii() {
            c.to_string()
        } else {
            c.escape_debug().to_string()
        }
    };
    preview(data, Some(max)).chars().map(escape).collect()
}

/// Escapes the characters in `json` that could move the cursor or change the text direction.
pub(crate) fn printable_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            let _ = write!(text, "\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// Bytes in hexadecimal.
pub(crate) fn hex(data: &[u8]) -> String {
    let mut hex = String::new();
    for byte in data {
        let _ = write!(hex, "{byte:02x}");
    }
    hex
}

/// Formats a log id as `entry 8 of term 1`.
pub(crate) fn entry(id: LogId) -> String {
    format!("entry {} of term {}", id.index, id.term)
}

pub(crate) fn json_id(id: LogId) -> Value {
    json!({ "index": id.index.0, "term": id.term.0 })
}

pub(crate) fn json_configuration(configuration: &Configuration) -> Value {
    let ids = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.0).collect::<Vec<_>>();
    json!({
        "voters": ids(&configuration.voters),
        "voters_outgoing": ids(&configuration.voters_outgoing),
        "learners": ids(&configuration.learners),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_printed_is_escaped() {
        assert_eq!(preview(b"plain", None), "plain");
        assert_eq!(preview("grün\n\t\\".as_bytes(), None), "grün\\n\\t\\\\");
        assert_eq!(preview(b"\xff\x00", None), "\\xff\\0");
        assert_eq!(preview(b"abcdef", Some(3)), "abc…");
        assert_eq!(preview("grün".as_bytes(), Some(3)), "gr\\xc3…");
    }

    #[test]
    fn sizes_are_for_people() {
        assert_eq!(size(1023), "1023 bytes");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(u64::MAX), "16384.0 PiB");
    }
}
