//! Sanitises untrusted text for one terminal line: no control characters, limited length.
//!
//! A key, value or server response may contain an escape sequence that moves the cursor or changes the title.
//! Printed as is, it could falsify a message.

use std::fmt::{self, Write as _};

/// How many characters of a value are shown in a message.
const SHOWN_MAX: usize = 80;

/// Displays a text with its control characters escaped.
#[derive(Debug, Clone, Copy)]
pub struct Printable<'a> {
    text: &'a str,
    quotes: bool,
    chars_max: usize,
}

impl<'a> Printable<'a> {
    /// The whole text.
    pub fn plain(text: &'a str) -> Self {
        Self {
            text,
            quotes: false,
            chars_max: usize::MAX,
        }
    }

    /// The text, shortened where it is long.
    pub fn short(text: &'a str) -> Self {
        Self {
            chars_max: SHOWN_MAX,
            ..Self::plain(text)
        }
    }

    /// The text in quotation marks, shortened where it is long.
    pub fn quoted(text: &'a str) -> Self {
        Self {
            text,
            quotes: true,
            chars_max: SHOWN_MAX,
        }
    }

    /// Whether it is a control character, or a mark that reverses the direction of the text after it.
    pub fn is_unprintable(c: char) -> bool {
        c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    }
}

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.quotes {
            f.write_char('"')?;
        }
        let mut chars = self.text.chars();
        for c in chars.by_ref().take(self.chars_max) {
            if Self::is_unprintable(c) || (self.quotes && c == '"') {
                write!(f, "{}", c.escape_default())?;
            } else {
                f.write_char(c)?;
            }
        }
        if chars.next().is_some() {
            f.write_char('…')?;
        }
        if self.quotes {
            f.write_char('"')?;
        }
        Ok(())
    }
}

/// A number with a noun whose plural ends in "s".
pub fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_letters_are_not() {
        assert_eq!(
            Printable::plain("梁鑫\u{1b}[2J\n").to_string(),
            "梁鑫\\u{1b}[2J\\n"
        );
        assert_eq!(
            Printable::quoted("say \"hi\"").to_string(),
            "\"say \\\"hi\\\"\""
        );
    }

    #[test]
    fn a_long_value_is_shortened() {
        let shown = Printable::quoted(&"x".repeat(200)).to_string();
        assert_eq!(shown, format!("\"{}…\"", "x".repeat(80)));
        let short = Printable::short(&"x".repeat(81)).to_string();
        assert_eq!(short, format!("{}…", "x".repeat(80)));
    }
}
