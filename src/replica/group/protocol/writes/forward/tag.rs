//! The tag by which an origin recognises its own entries. It is stored in the entry's context.

use bytes::{Buf, BufMut};

const FORMAT: u8 = 1;

/// Identifies one attempt, or one read request, of one origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag {
    pub(crate) origin: u64,
    pub(crate) number: u64,
}

impl Tag {
    /// The encoded size: the format, then origin and number in big-endian order.
    pub(crate) const BYTES: usize = 17;

    pub(crate) fn encode(self, buffer: &mut impl BufMut) {
        buffer.put_u8(FORMAT);
        buffer.put_u64(self.origin);
        buffer.put_u64(self.number);
    }

    /// Returns the tag in an entry's context, or `None` if the context is not a tag.
    pub(super) fn decode(mut context: &[u8]) -> Option<Self> {
        if context.len() != Self::BYTES {
            return None;
        }
        let format = context.get_u8();
        let origin = context.get_u64();
        let number = context.get_u64();
        (format == FORMAT).then_some(Self { origin, number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_stable_and_no_other_format_or_length_is_a_tag() {
        let tag = Tag { origin: 0x0102, number: 3 };
        let mut bytes = Vec::new();
        tag.encode(&mut bytes);
        assert_eq!(bytes, [1, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 3]);
        bytes.resize(40, 0);
        for format in 0..=u8::MAX {
            bytes[0] = format;
            for length in 0..bytes.len() {
                assert_eq!(Tag::decode(&bytes[..length]), (format == 1 && length == 17).then_some(tag));
            }
        }
    }
}
