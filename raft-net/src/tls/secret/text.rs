//! Finds the secrets in a text that people and their editors have written.
//!
//! Invariant: a text that is accepted keeps its secrets in all later releases.

use super::SecretProblem;

/// A node shows its public key to anyone who connects, so guesses of the secret can be tested offline.
pub(super) const MIN_SECRET_CHARS: usize = 32;
/// The opening and the closing character of each kind of quotes.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Decodes UTF-8, or UTF-16 that begins with a byte order mark, which Windows PowerShell writes by default.
pub(super) fn decode(bytes: Vec<u8>) -> Result<String, SecretProblem> {
    let (units, to_unit): (_, fn([u8; 2]) -> u16) = match bytes.as_chunks() {
        (units @ [[0xff, 0xfe], ..], []) => (units, u16::from_le_bytes),
        (units @ [[0xfe, 0xff], ..], []) => (units, u16::from_be_bytes),
        _ => return String::from_utf8(bytes).map_err(|_| SecretProblem::NotText),
    };

    let units: Vec<_> = units.iter().copied().map(to_unit).collect();
    String::from_utf16(&units).map_err(|_| SecretProblem::NotText)
}

/// Returns the secret of each line that is neither empty nor a comment.
pub(super) fn secret_lines(text: &str) -> Result<Vec<&str>, SecretProblem> {
    let mut secrets = Vec::new();
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines) {
        let line = trim(line);
        // UTF-16 without a byte order mark is valid UTF-8, with a zero byte after each letter.
        if line.contains(|c: char| c.is_control() && c != '\t') {
            return Err(SecretProblem::NotText);
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let secret = trim(unquote(line));
        if secret.chars().count() < MIN_SECRET_CHARS {
            return Err(SecretProblem::TooShort { line: number });
        }
        secrets.push(secret);
    }
    Ok(secrets)
}

/// Whether the author may have meant the end of `secret` as a comment.
pub(super) fn may_have_comment(secret: &str) -> bool {
    secret.contains(" #") || secret.contains("\t#")
}

/// After `cat`, any line can begin with a byte order mark.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Shells and files of variables differ in whether they remove quotes.
fn unquote(text: &str) -> &str {
    QUOTES
        .iter()
        .find_map(|&(open, close)| text.strip_prefix(open)?.strip_suffix(close))
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef#0123456789abcdef";

    fn read(bytes: impl Into<Vec<u8>>) -> Result<Vec<String>, SecretProblem> {
        let text = decode(bytes.into())?;
        Ok(secret_lines(&text)?
            .into_iter()
            .map(str::to_owned)
            .collect())
    }

    #[test]
    fn every_way_to_save_a_file_gives_the_same_secret() {
        let forms = [
            "S",
            "S\n",
            "S\r\n",
            "S\r",
            "  S \t\n\n",
            "S\u{a0}",
            "\"S\"",
            " 'S' \r\n",
            "\" S \"",
            "“S”",
            "# since March\n\nS\n  # the end",
            "# since March\rS",
        ];
        for form in forms {
            let text = form.replace('S', SECRET);
            let marked = format!("\u{feff}{text}");
            let files = [
                text.into_bytes(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                marked.into_bytes(),
            ];
            for file in files {
                assert_eq!(read(file).unwrap(), [SECRET], "{form:?}");
            }
        }
    }

    #[test]
    fn a_number_sign_inside_a_secret_begins_no_comment() {
        let with_space = format!("{SECRET} # old");
        assert_eq!(read(with_space.as_str()).unwrap(), [with_space.as_str()]);
        assert!(may_have_comment(&with_space));
        assert!(!may_have_comment(SECRET));

        assert_eq!(
            read(format!("'#{SECRET}'")).unwrap(),
            [format!("#{SECRET}")]
        );
    }

    #[test]
    fn a_secret_needs_32_characters_apart_from_its_quotes() {
        assert!(read("x".repeat(32)).is_ok());
        for short in [
            "x".repeat(31),
            "ü".repeat(31),
            format!("\"{}\"", "x".repeat(31)),
        ] {
            let problem = read(format!("{SECRET}\r\n{short}")).unwrap_err();
            assert!(
                matches!(problem, SecretProblem::TooShort { line: 2 }),
                "{problem}"
            );
        }
    }

    #[test]
    fn other_encodings_are_refused() {
        let without_mark: Vec<_> = SECRET.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [without_mark, vec![0xe4; 40]] {
            assert!(matches!(read(bytes), Err(SecretProblem::NotText)));
        }
    }
}
