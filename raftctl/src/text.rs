//! Formats numbers, ids, bytes and tables for output.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use bytesize::ByteSize;
use comfy_table::{Table, presets};
use raft_core::membership::Configuration;
use raft_core::{LogId, NodeId};
use serde_json::{Value, json};
use unicode_width::UnicodeWidthStr as _;

/// A wider cell of a table shifts the rest of its row, instead of widening all rows.
const MAX_COLUMN_WIDTH: usize = 100;
/// The placeholder for such a cell. No other cell contains it, because it is unprintable.
const WIDE_CELL: &str = "\u{1}";

/// Formats a name and a value as two aligned columns.
pub(crate) fn row(name: &str, value: impl std::fmt::Display) -> String {
    format!("{name:<14} {value}")
}

/// Formats a size in bytes with a binary unit, such as `1.5 KiB`.
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Formats a duration in its two largest units, such as `3h 25m`. From 2 s on, it has no milliseconds.
pub(crate) fn duration(milliseconds: u64) -> String {
    let duration = if milliseconds < 2000 {
        Duration::from_millis(milliseconds)
    } else {
        Duration::from_secs(milliseconds / 1000)
    };

    let text = humantime::format_duration(duration).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// Aligns the cells in columns, with one line for each row. Unprintable characters are escaped.
pub(crate) fn table(
    header: impl IntoIterator<Item: AsRef<str>>,
    rows: impl Iterator<Item: IntoIterator<Item = String>>,
) -> String {
    // comfy-table would wrap a wide cell, or pad all rows to its width. So such a cell is inserted afterwards.
    let mut wide_cells = Vec::new();
    let mut cell = |text: &str| {
        let text = raft_actor::printable(text);
        if text.width() <= MAX_COLUMN_WIDTH {
            return text;
        }
        wide_cells.push(text);
        WIDE_CELL.to_owned()
    };

    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header.into_iter().map(|name| cell(name.as_ref())));
    for row in rows {
        table.add_row(row.into_iter().map(|text| cell(&text)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }

    let mut wide_cells = wide_cells.iter();
    table
        .trim_fmt()
        .split(WIDE_CELL)
        .flat_map(|part| [part, wide_cells.next().map_or("", String::as_str)])
        .collect()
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
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(u64::MAX), "16.0 EiB");
    }

    #[test]
    fn a_duration_has_at_most_two_units() {
        assert_eq!(duration(0), "0s");
        assert_eq!(duration(1660), "1s 660ms");
        assert_eq!(duration(5999), "5s");
        assert_eq!(duration(184_000_123), "2days 3h");
    }

    #[test]
    fn a_wide_cell_shifts_only_its_own_row() {
        let [a, b] = ["a ", "b"].map(|text| text.repeat(70_000));
        let rows = [["日本", "\u{1}", ""], [&a, "1", &b], ["", "2\n", "3"]];
        let rows = rows.into_iter().map(|row| row.map(str::to_owned));

        let text = table(["ID", "NAME", "X"], rows);
        let lines: Vec<_> = text.split('\n').collect();
        let wide = format!("{a}     1      {b}");
        assert_eq!(
            lines,
            ["ID    NAME   X", r"日本  \u{1}", &wide, r"      2\n    3"]
        );
    }
}
