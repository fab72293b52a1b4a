//! Quotes a name or a path for the shell commands that messages advise.

/// Returns `text` as one word of a POSIX shell, which the shell does not expand.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "/._-+:@%".contains(char);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
