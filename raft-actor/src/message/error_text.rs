//! A short text that a warning can contain.

/// An error message or a name, without control characters. Above 200 bytes, it is cut, and ends in `…`. Unlike a
/// `String`, it can be part of a [`HealthWarning`](crate::monitoring::HealthWarning), which is `Copy`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErrorText([u8; 200]);

impl ErrorText {
    pub(crate) fn new(text: &str) -> Self {
        let mut bytes = [0; 200];
        let mut text = text.replace(char::is_control, " ");
        if text.len() > bytes.len() {
            text.truncate(text.floor_char_boundary(bytes.len() - '…'.len_utf8()));
            text.push('…');
        }

        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Self(bytes)
    }

    /// Returns the message.
    #[must_use]
    pub fn as_str(&self) -> &str {
        let valid = self.0.utf8_chunks().next().map_or("", |it| it.valid());
        valid.trim_end_matches('\0')
    }
}

impl std::fmt::Display for ErrorText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::fmt::Debug for ErrorText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_text_above_the_limit_is_cut_and_marked() {
        let longest = "é".repeat(100);
        assert_eq!(ErrorText::new(&longest).as_str(), longest);

        let cut = ErrorText::new(&format!("{longest}!"));
        assert_eq!(cut.as_str(), format!("{}…", "é".repeat(98)));
    }

    #[test]
    fn control_characters_become_spaces() {
        assert_eq!(ErrorText::new("a\n\x1bb\0").as_str(), "a  b ");
    }
}
