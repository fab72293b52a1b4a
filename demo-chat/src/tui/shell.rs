//! Quotes and wraps commands, so that a user can copy them from the screen into a Unix shell.
//!
//! Invariant: special characters are escaped with backslashes, never with quotes. So a row can end within a word.

use unicode_segmentation::UnicodeSegmentation;

use super::wrap;

/// The columns that ` \` takes at the end of a row.
const CONTINUATION_WIDTH: usize = 2;

/// Escapes the characters of `word` that have a meaning in a shell.
pub(crate) fn quote(word: &str) -> String {
    let mut quoted = String::new();
    for c in word.chars() {
        if c.is_ascii() && !c.is_ascii_alphanumeric() && !"/._-+:@%,=".contains(c) {
            quoted.push('\\');
        }
        quoted.push(c);
    }
    quoted
}

/// Wraps a command into rows of at most `columns`. Each of its quoted `parts`, such as a flag with its value, stays in
/// one row if it fits. All rows but the last end with a backslash.
pub(crate) fn wrap_command(parts: &[String], columns: usize) -> Vec<String> {
    let room = columns.saturating_sub(CONTINUATION_WIDTH);
    let mut rows = Vec::new();
    let mut row = String::new();

    for part in parts {
        if !row.is_empty() {
            row.push(' ');
            if wrap::width(&row) + wrap::width(part) > room {
                rows.push(std::mem::take(&mut row) + "\\");
            }
        }

        let mut graphemes = part.graphemes(true);
        while let Some(grapheme) = graphemes.next() {
            // An escaped character stays with its backslash.
            let mut unit = grapheme.to_owned();
            if grapheme == "\\" {
                unit.extend(graphemes.next());
            }

            if !row.is_empty() && wrap::width(&row) + wrap::width(&unit) > room {
                rows.push(std::mem::take(&mut row) + "\\");
            }
            row.push_str(&unit);
        }
    }

    rows.push(row);
    rows
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_same_words_at_every_width() {
        let words = [
            "[::1]:7001,[::1]:7002",
            r#"it's a "b" \ $HOME `x`; *!#"#,
            "~/日本語",
        ];
        let mut parts = vec!["printf".to_owned(), quote("<%s>")];
        parts.extend(words.map(quote));

        for columns in 4..60 {
            let rows = wrap_command(&parts, columns);
            assert!(
                rows.iter().all(|row| wrap::width(row) <= columns),
                "{rows:?}"
            );

            let output = std::process::Command::new("sh")
                .args(["-c", &rows.join("\n")])
                .output()
                .unwrap();
            let expected = format!("<{}>", words.join("><"));
            assert_eq!(
                String::from_utf8_lossy(&output.stdout),
                expected,
                "{rows:?}"
            );
        }
    }
}
