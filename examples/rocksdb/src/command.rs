//! The commands, and what each does to the value of its key.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// A change to one key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Sets the key's value. A `Vec<u8>` would be encoded as a list of numbers.
    Put(String, ByteBuf),
    /// Removes the key, if it exists.
    Delete(String),
    /// Adds to the decimal number in the key's value. A missing key counts as 0.
    Add(String, i64),
}

/// The result of a command. Only [`Command::Add`] has a value, which is the new sum.
pub type Answer = Result<Option<i64>, Rejection>;

/// Why a command had no effect. It is an answer, because an error from `apply` would stop every replica.
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    /// The key's value is not a counter.
    #[error("the value is not a decimal 64-bit integer; replace or delete it")]
    NotANumber,
    /// The sum does not fit a counter.
    #[error("the sum exceeds a signed 64-bit integer: value={value} amount={amount}; add a smaller amount")]
    Overflow {
        /// The counter's value, which it keeps.
        value: i64,
        /// What the command tried to add.
        amount: i64,
    },
}

/// Returns the sum of a stored value and `amount`.
pub(crate) fn add(stored: Option<&[u8]>, amount: i64) -> Result<i64, Rejection> {
    let text = str::from_utf8(stored.unwrap_or(b"0")).map_err(|_| Rejection::NotANumber)?;
    let value: i64 = text.parse().map_err(|_| Rejection::NotANumber)?;
    value.checked_add(amount).ok_or(Rejection::Overflow { value, amount })
}
