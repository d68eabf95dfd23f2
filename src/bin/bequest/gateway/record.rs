//! The content of a gateway's state file: one line of JSON.

use serde_json::{Value, json};

const FORMAT: u64 = 1;
const UUID_DIGITS: usize = 32;

/// The group that a gateway has served, and the settings with which it found that group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    /// The value of `--group`.
    pub(super) name: Option<String>,
    pub(super) endpoints: Vec<String>,
    pub(super) uuid: String,
    pub(super) epoch: u64,
}

impl Record {
    pub(super) fn encode(&self) -> String {
        let Self { name, endpoints, uuid, epoch } = self;
        format!(
            "{}\n",
            json!({ "endpoints": endpoints, "epoch": epoch, "format": FORMAT, "group": name, "uuid": uuid })
        )
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let record: Value = serde_json::from_slice(bytes).map_err(|_| "it is not JSON")?;
        let format = record["format"].as_u64().ok_or("it has no format")?;
        if format != FORMAT {
            return Err(format!("another release has written it: format={format} expected={FORMAT}"));
        }
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let name = match &record["group"] {
            Value::Null => None,
            name => Some(text(name).ok_or("bad group")?),
        };
        let endpoints = record["endpoints"].as_array().and_then(|list| list.iter().map(text).collect());
        let is_uuid = |text: &String| text.len() == UUID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        Ok(Self {
            name,
            endpoints: endpoints.ok_or("bad endpoints")?,
            uuid: text(&record["uuid"]).filter(is_uuid).ok_or("bad uuid")?.to_ascii_lowercase(),
            epoch: record["epoch"].as_u64().ok_or("bad epoch")?,
        })
    }
}
