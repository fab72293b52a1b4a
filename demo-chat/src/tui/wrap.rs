//! Measures, truncates and wraps text in terminal columns. One displayed character may consist of several code points,
//! and may be two columns wide.

use ratatui::buffer::CellWidth;
use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthChar;

use crate::chat;

/// How many columns `text` takes.
pub(crate) fn width(text: &str) -> usize {
    text.graphemes(true)
        .filter(|grapheme| !grapheme.contains(char::is_control))
        .map(|grapheme| usize::from(grapheme.cell_width()))
        .sum()
}

/// How many columns `grapheme` takes at most. Some terminals draw the parts of 👍🏽 or 👩‍👩‍👧 side by side.
pub(crate) fn max_width(grapheme: &str) -> usize {
    let side_by_side = grapheme.chars().filter_map(UnicodeWidthChar::width).sum();
    width(grapheme).max(side_by_side)
}

/// Escapes the characters that would corrupt the screen. Newlines are kept, and each tab becomes four spaces.
pub(crate) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => out.push('\n'),
            '\t' => out.push_str("    "),
            c if chat::must_escape(c) => chat::escape_char_into(&mut out, c),
            c => out.push(c),
        }
    }
    out
}

/// Truncates `text` to at most `columns`. Truncated text ends with an ellipsis.
pub(crate) fn cut(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }

    let mut out = String::new();
    let mut used = 0;
    for grapheme in text.graphemes(true) {
        used += width(grapheme);
        if used + 1 > columns {
            break;
        }
        out.push_str(grapheme);
    }

    if columns > 0 {
        out.push('…');
    }
    out
}

/// Wraps `text` into rows of at most `columns`, breaking between words where possible. Returns at least one row.
pub(crate) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut rows = Vec::new();
    for paragraph in text.split('\n') {
        wrap_paragraph(paragraph, columns.max(1), &mut rows);
    }
    rows
}

fn wrap_paragraph(text: &str, columns: usize, rows: &mut Vec<String>) {
    let mut row = String::new();
    let mut row_width = 0;
    // The byte offset of the last word in the row, and the width of the row before that word.
    let mut word = None;

    for grapheme in text.graphemes(true) {
        let grapheme_width = max_width(grapheme);
        let is_blank = grapheme == " ";
        if row_width + grapheme_width > columns && !row.is_empty() {
            if is_blank {
                rows.push(std::mem::take(&mut row));
                row_width = 0;
                word = None;
                continue;
            }

            let (at, width_to_word) = word.take().unwrap_or((row.len(), row_width));
            let rest = row.split_off(at);
            row.truncate(row.trim_end_matches(' ').len());
            rows.push(row);
            row = rest;
            row_width -= width_to_word;
        }

        row.push_str(grapheme);
        row_width += grapheme_width;
        if is_blank {
            word = Some((row.len(), row_width));
        }
    }

    rows.push(row);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stay_whole_where_they_fit() {
        assert_eq!(wrap("", 5), [""]);
        assert_eq!(wrap("one two three", 8), ["one two", "three"]);
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("one two", 3), ["one", "two"]);
        assert_eq!(wrap("a\n\nb", 3), ["a", "", "b"]);
        assert_eq!(wrap("  indented", 10), ["  indented"]);
    }

    #[test]
    fn a_word_wider_than_the_row_is_broken() {
        assert_eq!(wrap("abcdefgh", 3), ["abc", "def", "gh"]);
        assert_eq!(wrap("x abcdefgh", 3), ["x", "abc", "def", "gh"]);
        assert_eq!(wrap("ab", 0), ["a", "b"]);
    }

    #[test]
    fn wide_and_joined_characters_are_measured_as_shown() {
        assert_eq!(width("日本"), 4);
        assert_eq!(wrap("日本語", 4), ["日本", "語"]);
        assert_eq!(wrap("日本語", 3), ["日", "本", "語"]);
        assert_eq!(wrap("日本", 1), ["日", "本"]);
        assert_eq!(width("👩‍👩‍👧"), 2);
        assert_eq!(wrap("👩‍👩‍👧👩‍👩‍👧", 3), ["👩‍👩‍👧", "👩‍👩‍👧"]);
        assert_eq!(wrap("👍🏽👍🏽x", 8), ["👍🏽👍🏽", "x"]);
        assert_eq!(wrap("ｶﾞｶﾞ", 2), ["ｶﾞ", "ｶﾞ"]);
        assert_eq!(wrap("e\u{301}e\u{301}", 1), ["e\u{301}", "e\u{301}"]);
    }

    #[test]
    fn no_row_is_wider_than_asked_and_no_word_is_lost() {
        let text = "the quick brown 狐 jumps over thelazydogwithoutanyblanks  twice 👩‍👩‍👧 ok";
        for columns in 2..60 {
            let rows = wrap(text, columns);
            assert!(
                rows.iter().all(|row| width(row) <= columns),
                "{columns}: {rows:?}"
            );
            let without_blanks = |text: &str| text.replace(' ', "");
            assert_eq!(
                without_blanks(&rows.concat()),
                without_blanks(text),
                "{columns}"
            );
        }
    }

    #[test]
    fn what_is_cut_says_so() {
        assert_eq!(cut("abc", 3), "abc");
        assert_eq!(cut("abcd", 3), "ab…");
        assert_eq!(cut("日本語", 4), "日…");
        assert_eq!(cut("abc", 0), "");
    }

    #[test]
    fn control_characters_are_written_out() {
        assert_eq!(
            printable("a\tb\n\x1b[2J\u{202e}\\"),
            "a    b\n\\x1b[2J\\u{202e}\\"
        );
    }
}
