//! The secret with which a proxy marks its connections, so that it can later have exactly those ended.
//!
//! An address cannot show who owns a connection, because callers share addresses. A label can: only the owner can write
//! the first bytes, and nobody else knows them. They precede TLS, which the proxy passes through.

use std::fmt;
use std::io;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// Neither TLS nor HTTP begins with its first byte.
const MAGIC: &[u8; 8] = b"\0bqlabel";
const PREAMBLE_BYTES: usize = MAGIC.len() + size_of::<u128>();
const DIGITS: usize = 2 * size_of::<u128>();

/// A proxy's label. Its text is 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Label(u128);

impl Label {
    /// Returns a label that nobody can guess.
    pub fn random() -> Self {
        Self(rand::random())
    }

    /// Returns the bytes that give a connection this label, if they are its first.
    pub fn preamble(self) -> Vec<u8> {
        [&MAGIC[..], &self.0.to_be_bytes()].concat()
    }

    pub(crate) fn from_preamble(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_be_bytes(bytes.strip_prefix(MAGIC)?.try_into().ok()?)))
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        if text.len() != DIGITS || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        u128::from_str_radix(text, 16).ok().map(Self)
    }

    /// Waits for a connection's first byte, and consumes its label if it has one.
    pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Option<Self>> {
        let mut bytes = [0; PREAMBLE_BYTES];
        if stream.peek(&mut bytes[..1]).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if bytes[0] != MAGIC[0] {
            return Ok(None);
        }
        stream.read_exact(&mut bytes).await?;
        Self::from_preamble(&bytes).map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

impl fmt::Display for Label {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:0DIGITS$x}", self.0)
    }
}

impl fmt::Debug for Label {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Label").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn only_the_exact_text_or_preamble_gives_a_label() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..1000 {
            let label = Label(random.random::<u128>() >> random.random_range(0..128));
            let text = label.to_string();
            assert_eq!(Label::from_text(&text), Some(label), "{text}");
            for wrong in [&text[1..], &format!("+{}", &text[1..]), &format!("{text}0")] {
                assert_eq!(Label::from_text(wrong), None, "{wrong}");
            }
            let mut bytes = label.preamble();
            assert_eq!(Label::from_preamble(&bytes), Some(label), "{text}");
            assert_eq!(Label::from_preamble(&bytes[..random.random_range(0..PREAMBLE_BYTES)]), None, "{text}");
            bytes[random.random_range(0..PREAMBLE_BYTES)] ^= 1;
            assert_ne!(Label::from_preamble(&bytes), Some(label), "{text}");
        }
    }
}
