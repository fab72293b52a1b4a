//! Shows a user's text in a terminal.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// Escapes backslashes and the characters that could move the cursor or change the text direction. Combining marks and
/// joiners stay, because many scripts need them.
#[must_use]
pub fn printable(text: &str) -> String {
    let is_mark = |c: char| c.general_category_group() == GeneralCategoryGroup::Mark;

    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        let escaped = c.escape_debug();
        let is_quote_or_joiner = matches!(c, '"' | '\'' | '\u{200c}' | '\u{200d}');
        if is_quote_or_joiner || (escaped.len() > 2 && is_mark(c)) {
            shown.push(c);
        } else {
            shown.extend(escaped);
        }
    }
    shown
}
