//! The one rule by which text reaches a log or a terminal.

use std::fmt::{self, Display, Write};

/// Displays a value as one line that a terminal shows as text.
///
/// Errors can quote what a client has sent. This escapes line breaks, the other control characters and Unicode's
/// bidirectional controls. The notation is that of JSON, so a line of JSON keeps its meaning.
///
/// ```
/// let error = "no such index: a\u{1b}[2J\nb";
/// assert_eq!(bequest::monitor::Printable(error).to_string(), r"no such index: a\u001b[2J\nb");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Printable<T>(pub T);

impl<T: Display> Display for Printable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaping(f), "{}", self.0)
    }
}

/// Whether a character can start a line, command a terminal, or reorder the text around it.
pub(super) fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match character {
            '\n' => self.0.write_str("\\n"),
            '\r' => self.0.write_str("\\r"),
            '\t' => self.0.write_str("\\t"),
            other if is_unprintable(other) => write!(self.0, "\\u{:04x}", u32::from(other)),
            other => self.0.write_char(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_characters_that_act_are_escaped() {
        let acting = "\0\x1b\r\n\t\x7f\u{85}\u{9b}\u{61c}\u{200f}\u{2028}\u{202e}\u{2066}";
        let shown = r"\u0000\u001b\r\n\t\u007f\u0085\u009b\u061c\u200f\u2028\u202e\u2066";
        assert_eq!(Printable(acting).to_string(), shown);
        for plain in [shown, "déjà \"vu\" שלום 🦀"] {
            assert_eq!(Printable(plain).to_string(), plain);
        }
    }

    #[test]
    fn a_line_of_json_keeps_its_meaning() {
        let text = String::from_iter(('\0'..='\u{2100}').flat_map(|character| ['\\', character]));
        let line = Printable(serde_json::json!(text)).to_string();
        assert!(!line.contains(is_unprintable));
        assert_eq!(serde_json::from_str::<String>(&line).expect("it is JSON"), text);
    }
}
