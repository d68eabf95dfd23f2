//! The hash of a typed answer's bytes that release 0.1.8 compares. Remove it together with the support for that release.
//!
//! It ignores the order of a map, and fields whose value is empty, zero, `false` or `None`.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::chain;
use crate::state_machine::typed::codec;

pub(super) fn hash(answer: &[u8]) -> Option<u64> {
    codec::decode(answer).ok().map(|Hash { value, .. }| value)
}

#[derive(Clone, Copy, Default)]
struct Hash {
    value: u64,
    is_default: bool,
    /// The value is a text that could name a field. A variant, such as `Ok`, is also a key, but begins with a capital.
    is_field: bool,
}

impl Hash {
    /// `kind` keeps equal bytes of different types apart.
    fn of<E>(kind: u8, bytes: &[u8], is_default: bool) -> Result<Self, E> {
        Ok(Self { value: chain(kind.into(), bytes), is_default, is_field: false })
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Hash {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Self::of(b'n', &[], true)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self, E> {
        Self::of(b'b', &[value.into()], !value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self, E> {
        Self::of(b'i', &value.to_le_bytes(), value == 0)
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self, E> {
        Self::of(b'u', &value.to_le_bytes(), value == 0)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self, E> {
        Self::of(b'f', &value.to_le_bytes(), value == 0.0)
    }

    fn visit_str<E>(self, value: &str) -> Result<Self, E> {
        let is_field = !value.starts_with(char::is_uppercase);
        Ok(Self { is_field, ..Self::of(b's', value.as_bytes(), value.is_empty())? })
    }

    fn visit_bytes<E>(self, value: &[u8]) -> Result<Self, E> {
        Self::of(b'y', value, value.is_empty())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        let mut hash = Self::of(b'l', &[], true)?;
        while let Some(Self { value, .. }) = items.next_element()? {
            hash = Self { value: chain(hash.value, &value.to_le_bytes()), ..Self::default() };
        }
        Ok(hash)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        let mut sum = 0u64;
        while let Some((key, Self { value, is_default, .. })) = entries.next_entry::<Self, _>()? {
            if !(key.is_field && is_default) {
                sum = sum.wrapping_add(chain(key.value, &value.to_le_bytes()));
            }
        }
        Self::of(b'm', &sum.to_le_bytes(), sum == 0)
    }
}
