//! Compares the output that a document shows with the output of the real command.
//!
//! The lines must be equal and consecutive, except that a line with only `…` stands for any lines. Spacing, numbers and
//! cluster ids are ignored, because they vary. A document checks a number that matters with `expect` or `until`.

/// The number of hexadecimal digits in the short form of a cluster id.
const CLUSTER_ID_DIGITS: usize = 8;

/// Whether `printed` contains the lines of `expected`.
pub(super) fn contains_lines(printed: &str, expected: &str) -> bool {
    let printed = normalize(printed);
    let expected = normalize(expected);

    let mut rest = printed.as_slice();
    for part in expected.split(|line| line == "…") {
        if part.is_empty() {
            continue;
        }
        let Some(at) = rest.windows(part.len()).position(|lines| lines == part) else {
            return false;
        };
        rest = &rest[at + part.len()..];
    }
    true
}

/// Returns the lines of `text` without spaces, and with `#` for each value that varies.
fn normalize(text: &str) -> Vec<String> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric();
    let mask = |piece: &str| {
        let (word, separator) = piece.split_at(piece.find(is_separator).unwrap_or(piece.len()));
        let is_id = word.len() == CLUSTER_ID_DIGITS && word.chars().all(|c| c.is_ascii_hexdigit());
        let varies = is_id || word.starts_with(|c: char| c.is_ascii_digit());
        [if varies { "#" } else { word }, separator.trim()].concat()
    };
    text.lines()
        .map(|line| line.split_inclusive(is_separator).map(mask).collect())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_ids_spacing_and_omitted_lines_may_differ() {
        let printed = "at fedcbaab-17 in 0.25s\nA1   ann\nA2   bob\nend\n";
        for (expected, is_contained) in [
            ("at 601a12b1-4 in 12.00s\nA1 ann\n", true),
            ("A1 ann\n…\nend\n", true),
            ("A1 ann\nend\n", false),
            ("end\n…\nA1 ann\n", false),
            ("A2 ann\n", false),
            ("A1\n", false),
        ] {
            assert_eq!(
                contains_lines(printed, expected),
                is_contained,
                "{expected}"
            );
        }
    }
}
