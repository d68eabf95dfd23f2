//! Shows a command as one line of text that is safe to print on a terminal.

use std::fmt::{self, Write};

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::state_machine::typed::codec;

/// Renders a typed command in a notation like JSON, and any other as a quoted string. Cuts it after `chars_max`.
pub(super) fn render(command: &[u8], chars_max: usize) -> String {
    let mut text = codec::decode(command).map_or_else(
        // A character has at most four bytes, so the prefix is long enough to be cut.
        |_| quoted(&command[..command.len().min(chars_max.saturating_mul(4))]),
        |Typed(text)| text,
    );
    if let Some((end, _)) = text.char_indices().nth(chars_max) {
        text.replace_range(end.., "...");
    }
    text
}

/// Escapes quotes, invalid UTF-8 and every character that is not printable.
fn quoted(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        let valid = format!("{:?}", chunk.valid());
        text += &valid[1..valid.len() - 1];
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text + "\""
}

/// The text of any MessagePack value. JSON could not hold its bytes, NaN, or keys that are not strings.
struct Typed(String);

impl<'de> Deserialize<'de> for Typed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut text = String::new();
        deserializer.deserialize_any(Append { text: &mut text, separator: "" })?;
        Ok(Self(text))
    }
}

/// Appends a separator and a value.
struct Append<'a> {
    text: &'a mut String,
    separator: &'static str,
}

impl Append<'_> {
    fn then(&mut self, separator: &'static str) -> Append<'_> {
        Append { text: self.text, separator }
    }

    fn write<E: Error>(&mut self, value: impl fmt::Display) -> Result<(), E> {
        write!(self.text, "{value}").map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Append<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.text.push_str(self.separator);
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Append<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a MessagePack value")
    }

    fn visit_unit<E: Error>(mut self) -> Result<(), E> {
        self.write("null")
    }

    fn visit_bool<E: Error>(mut self, value: bool) -> Result<(), E> {
        self.write(value)
    }

    fn visit_i64<E: Error>(mut self, value: i64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_u64<E: Error>(mut self, value: u64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_f64<E: Error>(mut self, value: f64) -> Result<(), E> {
        self.write(format_args!("{value:?}"))
    }

    fn visit_str<E: Error>(mut self, value: &str) -> Result<(), E> {
        self.write(format_args!("{value:?}"))
    }

    fn visit_bytes<E: Error>(mut self, value: &[u8]) -> Result<(), E> {
        self.write(format_args!("b{}", quoted(value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        self.text.push('[');
        let mut separator = "";
        while items.next_element_seed(self.then(separator))?.is_some() {
            separator = ", ";
        }
        self.write(']')
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<(), A::Error> {
        self.text.push('{');
        let mut separator = "";
        while fields.next_key_seed(self.then(separator))?.is_some() {
            fields.next_value_seed(self.then(": "))?;
            separator = ", ";
        }
        self.write('}')
    }
}
