//! A hash of a typed answer that depends on its value, and not on how a replica happens to encode it.
//!
//! It ignores the order of a map's entries, so a `HashMap` raises no alarm. It also ignores fields whose value is
//! empty, zero, `false` or `None`, so a field that a newer release has added does not either. Peers compare these
//! hashes, so they must not change.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use twox_hash::XxHash3_128;

use super::codec;

/// Returns `None` unless the bytes are a typed value.
pub(crate) fn fingerprint(answer: &[u8]) -> Option<[u8; 8]> {
    if !codec::is_marked(answer) {
        return None;
    }
    let Hash { value, .. } = codec::decode(answer).ok()?;
    Some(value.to_le_bytes())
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

fn chain(seed: u64, bytes: &[u8]) -> u64 {
    XxHash3_128::oneshot_with_seed(seed, bytes) as u64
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

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde::Serialize;

    use super::*;

    fn of(value: impl Serialize) -> [u8; 8] {
        fingerprint(&codec::encode(&value).expect("it can be encoded")).expect("it is typed")
    }

    #[test]
    fn maps_are_equal_in_any_order_and_differ_with_any_value() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..200 {
            let entries = Vec::from_iter((0..random.random_range(1..20u8)).map(|key| (key, random.random::<i8>())));
            let [one, mut other]: [HashMap<_, _>; 2] = [(); 2].map(|()| entries.iter().copied().collect());
            assert_eq!(of([&one]), of([&other]));
            other.entry(0).and_modify(|value| *value ^= 1);
            assert_ne!(of([&one]), of([&other]));
        }
    }

    #[test]
    fn only_an_unused_field_is_ignored() {
        #[derive(Serialize)]
        struct Old {
            fee: u8,
        }
        #[derive(Default, Serialize)]
        struct New {
            note: Option<String>,
            fee: u8,
            tags: Vec<u8>,
        }
        for fee in [0, 1] {
            assert_eq!(of(Old { fee }), of(New { fee, ..New::default() }));
            assert_ne!(of(Old { fee }), of(New { fee, tags: vec![0], note: None }));
        }
        assert_ne!(of(Ok::<_, ()>(())), of(Err::<(), _>(())));
        assert_ne!(of(Some(0)), of(None::<u8>));
        assert_ne!(of([1, 2]), of([2, 1]));
        assert_eq!(u64::from_le_bytes(of((Old { fee: 1 }, "a", -1, 0.5, true, ()))), 9_274_678_992_454_958_828);
    }
}
