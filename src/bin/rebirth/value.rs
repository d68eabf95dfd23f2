//! Keys and values. Every value is a function of its key and number, so that any wrong byte is detected.

use super::register::Number;

/// The prefix of registers: keys that one client overwrites.
pub(crate) const REGISTERS: &str = "r/";
/// The prefix of unique keys, which are written once and later deleted.
pub(crate) const UNIQUES: &str = "u/";
/// The prefix of fillers: keys that are written before the first fault, and never change.
pub(crate) const FILLERS: &str = "f/";
/// A filler-sized key that is overwritten to grow the WAL without growing the state. It is not verified.
pub(crate) const PADDING: &str = "padding";

const VALUE_BYTES: usize = 64;
/// The size of a filler's value.
pub(crate) const FILLER_BYTES: usize = 16 * 1024;

/// The key of a client's register.
pub(crate) fn register_key(client: u32, slot: u32) -> String {
    format!("{REGISTERS}{client:04}/{slot:02}")
}

/// The client and slot of a register's key.
pub(crate) fn register_of(key: &str) -> Option<(u32, u32)> {
    let (client, slot) = key.strip_prefix(REGISTERS)?.split_once('/')?;
    Some((client.parse().ok()?, slot.parse().ok()?))
}

/// A client's unique key with the number `count`.
pub(crate) fn unique_key(client: u32, count: u64) -> String {
    format!("{UNIQUES}{client:04}/{count:010}")
}

/// The key of a filler.
pub(crate) fn filler_key(count: u64) -> String {
    format!("{FILLERS}{count:010}")
}

/// The value of a register's write.
pub(crate) fn register_value(key: &str, number: Number) -> String {
    padded(format!("{number:010} {key} "), VALUE_BYTES)
}

/// The number at the start of a register's value. The caller must verify the rest.
pub(crate) fn register_number(value: &str) -> Option<Number> {
    value.get(..10)?.parse().ok()
}

/// The value of a key that is written once.
pub(crate) fn write_once_value(key: &str) -> String {
    let bytes = if key.starts_with(FILLERS) || key == PADDING { FILLER_BYTES } else { VALUE_BYTES };
    padded(format!("{key} "), bytes)
}

/// Pads `text` to `bytes` with poorly compressible letters that are derived from it.
fn padded(mut text: String, bytes: usize) -> String {
    const LETTERS: &[u8; 64] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";
    // FNV-1a seeds an xorshift generator.
    let mut state = text
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
        | 1;
    while text.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        text.push(char::from(LETTERS[(state >> 58) as usize]));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_encode_their_key_and_number() {
        let key = register_key(3, 7);
        assert_eq!(register_of(&key), Some((3, 7)));
        let value = register_value(&key, 42);
        assert_eq!((value.len(), register_number(&value)), (VALUE_BYTES, Some(42)));
        assert_ne!(register_value(&key, 43), value);
        assert_eq!(write_once_value(&filler_key(1)).len(), FILLER_BYTES);
    }
}
