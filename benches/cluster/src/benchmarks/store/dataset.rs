//! The keys and values of a state. Each is computed from its number, so verifying them takes no memory.

use anyhow::{Context, Result, ensure};
use bequest_harness::client::Item;

use crate::load::values::Values;

pub(super) const PARTS: u64 = 16;
/// Sets these keys apart from those that probe for availability.
const PREFIX: &str = "s-";
const KEY_BYTES: usize = PREFIX.len() + 16;
/// Multiplying by an odd number permutes the 64-bit integers. This one spreads consecutive numbers evenly.
const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;
const GATHER: u64 = 0xf1de_83e1_9937_733d;
const _: () = assert!(SCATTER.wrapping_mul(GATHER) == 1);

/// A sequence of writes: every key once, then the first keys again.
#[derive(Clone, Debug)]
pub(super) struct Dataset {
    pub(super) keys: u64,
    pub(super) overwrites: u64,
    value_bytes: usize,
    values: Values,
}

impl Dataset {
    pub(super) fn new(state_bytes: u64, value_bytes: usize, overwrite_share: f64, values: Values) -> Self {
        let keys = state_bytes.div_ceil((KEY_BYTES + value_bytes) as u64);
        Self { keys, overwrites: (keys as f64 * overwrite_share) as u64, value_bytes, values }
    }

    pub(super) fn writes(&self) -> u64 {
        self.keys + self.overwrites
    }

    pub(super) fn pair_bytes(&self) -> u64 {
        (KEY_BYTES + self.value_bytes) as u64
    }

    /// The key and value of a write.
    pub(super) fn write(&self, number: u64) -> (String, String) {
        let key = format!("{PREFIX}{:016x}", (number % self.keys).wrapping_mul(SCATTER));
        (key, self.values.text(number, self.value_bytes))
    }

    /// The prefix of the keys in one of [`PARTS`] disjoint parts.
    pub(super) fn prefix(part: u64) -> String {
        format!("{PREFIX}{part:x}")
    }

    /// Checks that the key was written, and has the value of its last write.
    pub(super) fn check(&self, Item { key, value }: &Item) -> Result<()> {
        let digits = key.strip_prefix(PREFIX).filter(|_| key.len() == KEY_BYTES);
        let number = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).map(|n| n.wrapping_mul(GATHER));
        let number = number.filter(|number| *number < self.keys).with_context(|| format!("unknown key {key:?}"))?;
        let last = if number < self.overwrites { number + self.keys } else { number };
        let expected = self.values.value(last, self.value_bytes);
        ensure!(value.as_ref().is_some_and(|value| value.as_bytes() == expected), "wrong value of key {key:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_write_of_each_key_passes() {
        let dataset = Dataset::new(100 * 118, 100, 0.25, Values::printable(1));
        let check = |key: &str, value: &str| {
            let item = Item { key: key.to_owned(), value: Some(value.to_owned()) };
            dataset.check(&item).map_err(|error| error.to_string())
        };
        assert_eq!((dataset.keys, dataset.writes()), (100, 125));
        for number in 0..dataset.writes() {
            let (key, value) = dataset.write(number);
            let expected = if number < 25 { Err(format!("wrong value of key {key:?}")) } else { Ok(()) };
            assert_eq!(check(&key, &value), expected);
            assert_eq!((0..PARTS).filter(|part| key.starts_with(&Dataset::prefix(*part))).count(), 1);
        }
        assert_eq!(check("s-0000000000000001", ""), Err("unknown key \"s-0000000000000001\"".to_owned()));
    }
}
