//! Finds the secrets in a text that people and their editors have written.
//!
//! Invariant: a later release never derives other secrets from the same text.

use super::SecretProblem;

/// A node shows its public key to anyone who connects, so guesses of the secret can be tested offline.
pub(super) const MIN_SECRET_CHARS: usize = 32;
/// The opening and the closing character of each kind of quotes.
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// A part of each line that `raftctl secret` prints, also with `--json` and when it fails.
const PRINTED_TEXTS: [&str; 5] = [
    "created a secret with the fingerprint",
    "copy the file to each machine",
    "\"fingerprint\":",
    "{\"error\":",
    "raftctl: ",
];

/// Returns the secret of each line that is neither empty nor a comment.
pub(super) fn secret_lines(text: &str) -> Result<Vec<&str>, SecretProblem> {
    let mut secrets = Vec::new();
    let lines = text.lines().flat_map(|line| line.split('\r'));
    for (number, line) in (1..).zip(lines) {
        let line = trim(line);
        if line.contains(|c: char| c.is_control() && c != '\t') {
            return Err(SecretProblem::NotText);
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        if PRINTED_TEXTS.iter().any(|text| line.contains(text)) {
            return Err(SecretProblem::PrintedText { line: number });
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
        .find_map(|&(open, close)| text.strip_circumfix(open, close))
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::secret::Secrets;

    const SECRET: &str = "0123456789abcdef#0123456789abcdef";

    fn read(bytes: impl AsRef<[u8]>) -> Result<Vec<String>, SecretProblem> {
        Secrets::decode(bytes.as_ref()).map(|secrets| secrets.lines)
    }

    /// Replaces each `S` with the secret, and returns that text in all encodings.
    fn encode(form: &str) -> [Vec<u8>; 4] {
        let text = form.replace('S', SECRET);
        let marked = format!("\u{feff}{text}");
        [
            text.into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into_bytes(),
        ]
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
            for file in encode(form) {
                assert_eq!(read(file).unwrap(), [SECRET], "{form:?}");
            }
        }
    }

    /// Nodes of different releases connect only if these fingerprints never change. They were computed independently,
    /// with Python's `hmac` and OpenSSL.
    #[test]
    fn unusual_characters_give_the_same_keys_in_every_release() {
        for (form, expected) in [
            ("S", "ca9f1900"),
            ("\u{feff}\u{feff}S\u{feff}", "ca9f1900"),
            ("\u{3000}\u{2003}S\u{85}\u{2028}\u{b}", "ca9f1900"),
            ("‘\u{feff}S ’", "ca9f1900"),
            ("# old\r\n\u{feff}# new\r\n\u{feff}S\r\n", "ca9f1900"),
            ("S\r\n\u{feff}Sx\r\n", "ca9f1900 f7e50574"),
            ("S\u{feff}S", "4d8613e0"),
            ("\u{200b}S", "68cfcd3b"),
            ("S\u{2028}S", "ddaaad14"),
            ("S\t# old", "50cabcdd"),
            ("\"'S'\"", "a5f4eab8"),
            ("\"S", "075431f3"),
            ("S\u{fc}", "247d9902"),
            ("Su\u{308}", "9aac3e30"),
            ("S\u{1f511}", "2e4ea02a"),
            ("S\u{fffd}", "f052c162"),
        ] {
            for file in encode(form) {
                let fingerprints = Secrets::decode(&file).unwrap().fingerprints();
                assert_eq!(fingerprints.join(" "), expected, "{form:?}");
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
        let [plain, utf_16, ..] = encode("S");

        for bytes in [
            without_mark,
            [&plain[..], b"\xe4"].concat(),
            [&plain[..], b"\x1a"].concat(),
            [&utf_16[..], b"\n"].concat(),
            [&utf_16[..], b"\x00\xd8"].concat(),
        ] {
            assert!(matches!(read(bytes), Err(SecretProblem::NotText)));
        }
    }
}
