//! Results on stdout, as `key=value` lines or as JSON with the same keys.

use serde_json::{Map, Value, json};

use crate::logging::print;

/// One result. Its fields are in the order of the text form.
pub(crate) struct Row(pub(crate) Vec<(&'static str, Value)>);

impl Row {
    /// Appends a field.
    pub(crate) fn push(&mut self, key: &'static str, value: Value) {
        self.0.push((key, value));
    }

    /// Appends several fields.
    pub(crate) fn extend(&mut self, fields: impl IntoIterator<Item = (&'static str, Value)>) {
        self.0.extend(fields);
    }

    /// Puts a field before all others.
    pub(crate) fn prepend(&mut self, key: &'static str, value: Value) {
        self.0.insert(0, (key, value));
    }

    pub(crate) fn json(&self) -> Value {
        self.0.iter().map(|(key, value)| (key.to_string(), value.clone())).collect::<Map<_, _>>().into()
    }

    /// Omits null fields, and quotes text that could be mistaken for further fields or lines.
    pub(crate) fn text(&self) -> String {
        let is_plain = |text: &str| text.chars().all(|c| c.is_ascii_graphic() && !"\"=".contains(c));
        let fields = self.0.iter().filter_map(|(key, value)| match value {
            Value::Null => None,
            Value::String(text) if is_plain(text) => Some(format!("{key}={text}")),
            Value::String(text) => Some(format!("{key}={text:?}")),
            other => Some(format!("{key}={other}")),
        });
        fields.collect::<Vec<_>>().join(" ")
    }
}

/// Prints a line for each row, or one JSON object with the rows under `name`.
pub(crate) fn print_list(name: &str, rows: impl Iterator<Item = Row>, as_json: bool) {
    if as_json {
        print(&json!({ name: rows.map(|row| row.json()).collect::<Value>() }).to_string());
    } else {
        for row in rows {
            print(&row.text());
        }
    }
}
