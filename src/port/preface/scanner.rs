//! Follows the frames that an HTTP/2 client sends, and passes each `:authority` to its [repair](super::authority).
//!
//! After the first request, it reads only the heads of frames, unless that request needed the repair.

use super::authority::Repair;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The server ends the connection at the head of a larger frame.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: u8 = 1;

/// What the client has sent so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    #[default]
    Nothing,
    /// The preface of HTTP/2.
    Http2,
    /// The start of a request, in any version of HTTP.
    Request,
}

#[derive(Default)]
pub(crate) struct Scanner {
    progress: Progress,
    /// The bytes seen of the preface, or of the next frame's head.
    seen: usize,
    head: [u8; FRAME_HEAD_BYTES],
    payload_left: usize,
    /// `None` if the rest of the payload is of no interest.
    field: Option<Field>,
    has_repaired: bool,
    is_http2: bool,
    /// The size of the frames of the current header block, and whether its last frame has begun.
    block_bytes: usize,
    ends_block: bool,
}

impl Scanner {
    pub(crate) fn progress(&self) -> Progress {
        self.progress
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.is_http2
    }

    /// Returns the size that an unfinished header block has announced so far, or 0 if there is none.
    pub(crate) fn block_bytes(&self) -> usize {
        if self.ends_block && self.payload_left == 0 { 0 } else { self.block_bytes }
    }

    /// Scans the next bytes of the connection, which may be split anywhere.
    pub(crate) fn scan(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while let Some(byte) = bytes.get_mut(at) {
            match self.field {
                None if self.progress == Progress::Request && !self.is_http2 => return,
                None if self.progress == Progress::Nothing => self.scan_preface(*byte),
                None if self.payload_left == 0 => self.scan_head(*byte),
                None => {
                    let skipped = self.payload_left.min(bytes.len() - at);
                    self.payload_left -= skipped;
                    at += skipped;
                    continue;
                }
                Some(field) => {
                    let original = *byte;
                    self.payload_left -= 1;
                    self.field = field.next(byte);
                    if self.payload_left == 0 {
                        self.field = None;
                    }
                    if *byte != original {
                        self.has_repaired = true;
                    }
                }
            }
            at += 1;
        }
    }

    fn scan_preface(&mut self, byte: u8) {
        (self.progress, self.seen) = match self.seen + 1 {
            _ if byte != PREFACE[self.seen] => (Progress::Request, 0),
            seen if seen == PREFACE.len() => (Progress::Http2, 0),
            seen => (Progress::Nothing, seen),
        };
        self.is_http2 = self.progress == Progress::Http2;
    }

    fn scan_head(&mut self, byte: u8) {
        self.head[self.seen] = byte;
        self.seen = (self.seen + 1) % FRAME_HEAD_BYTES;
        if self.seen > 0 {
            return;
        }
        let [high, middle, low, kind, flags, ..] = self.head;
        self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
        if self.ends_block {
            self.block_bytes = 0;
        }
        if kind == HEADERS || kind == CONTINUATION {
            self.block_bytes += self.payload_left.min(PAYLOAD_BYTES_MAX);
            self.ends_block = flags & END_HEADERS != 0;
        }
        let may_need_repair = self.progress < Progress::Request || self.has_repaired;
        if kind == HEADERS && self.payload_left > 0 && may_need_repair {
            let prefix = u8::from(flags & PADDED != 0) + 5 * u8::from(flags & PRIORITY != 0);
            self.progress = Progress::Request;
            self.field = Some(Field::Start { skip: prefix });
        }
    }
}

/// The position of the next byte in a header block (RFC 7541, sections 5 and 6).
#[derive(Clone, Copy)]
enum Field {
    Start { skip: u8 },
    LongIndex { has_value: bool },
    Length(Text),
    LongLength { text: Text, is_huffman: bool, length: usize, shift: u8 },
    Inside { text: Text, is_huffman: bool, length: usize, at: usize },
}

/// What a string literal is, as far as its bytes have shown.
#[derive(Clone, Copy)]
enum Text {
    Name,
    AuthorityName,
    Value,
    Authority,
    /// An authority whose first byte has been seen.
    Repairing(Repair),
}

impl Field {
    const START: Self = Self::Start { skip: 0 };

    /// Consumes `byte`, and may overwrite it. Returns `None` for a length that no frame can hold.
    fn next(self, byte: &mut u8) -> Option<Self> {
        let high_bit = *byte & 0x80 != 0;
        let low_bits = usize::from(*byte & 0x7f);
        Some(match self {
            Self::Start { skip: 0 } => Self::begin_field(*byte),
            Self::Start { skip } => Self::Start { skip: skip - 1 },
            Self::LongIndex { .. } if high_bit => self,
            Self::LongIndex { has_value: true } => Self::Length(Text::Value),
            Self::LongIndex { has_value: false } => Self::START,
            Self::Length(text) if low_bits == 0x7f => {
                Self::LongLength { text, is_huffman: high_bit, length: low_bits, shift: 0 }
            }
            Self::Length(text) => Self::inside(text, high_bit, low_bits, 0),
            Self::LongLength { shift: 22.., .. } => return None,
            Self::LongLength { text, is_huffman, length, shift } => match length + (low_bits << shift) {
                length if high_bit => Self::LongLength { text, is_huffman, length, shift: shift + 7 },
                length => Self::inside(text, is_huffman, length, 0),
            },
            Self::Inside { text, is_huffman, length, at } => {
                let text = match text {
                    // No other pseudo-header has a name of this length.
                    Text::Name if !is_huffman && at == 0 && *byte == b':' && length == ":authority".len() => {
                        Text::AuthorityName
                    }
                    Text::Authority => Text::Repairing(Repair::new(is_huffman).next(byte)),
                    Text::Repairing(repair) => Text::Repairing(repair.next(byte)),
                    _ => text,
                };
                Self::inside(text, is_huffman, length, at + 1)
            }
        })
    }

    fn begin_field(byte: u8) -> Self {
        // An indexed field, a literal that enters the table, a change of the table's size, or another literal.
        let (mask, has_value) = match byte {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        match byte & mask {
            index if index == mask => Self::LongIndex { has_value },
            _ if !has_value => Self::START,
            0 => Self::Length(Text::Name),
            AUTHORITY_INDEX => Self::Length(Text::Authority),
            _ => Self::Length(Text::Value),
        }
    }

    fn inside(text: Text, is_huffman: bool, length: usize, at: usize) -> Self {
        match text {
            _ if at < length => Self::Inside { text, is_huffman, length, at },
            Text::Name => Self::Length(Text::Value),
            Text::AuthorityName => Self::Length(Text::Authority),
            Text::Value | Text::Authority | Text::Repairing(_) => Self::START,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Appends a string literal without Huffman code.
    fn literal(block: &mut Vec<u8>, text: &[u8]) {
        match text.len() {
            length @ ..127 => block.push(length as u8),
            length => block.extend([0x7f, (length - 127) as u8 | 0x80, ((length - 127) >> 7) as u8]),
        }
        block.extend(text);
    }

    /// A connection's bytes, which differ between calls with one seed only in the authority.
    fn connection(seed: u64, authority: impl Fn(usize) -> Vec<u8>) -> Vec<u8> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut bytes = PREFACE.to_vec();
        for _ in 0..8 {
            let is_headers = random.random_bool(0.6);
            let flags = random.random::<u8>();
            let mut payload = vec![b'#'; usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0)];
            for field in 0..4 {
                // Other fields, and other frames, look as much like a bad authority as they can.
                let decoy = vec![b'#'; random.random_range(0..300)];
                let is_authority = field == 2;
                let choice = random.random_range(0..3);
                let names: [&[u8]; 3] = match is_authority {
                    true => [b"\x41", b"\x11", b"\x00\x0a:authority"],
                    false => [b"\x82\x3f\xe1\x1f\x44", b"\xff\x81\x01\x0f\x01", b"\x40\x0auser-agent"],
                };
                payload.extend(names[choice]);
                literal(&mut payload, &if is_authority && is_headers { authority(decoy.len() + 1) } else { decoy });
            }
            bytes.extend(&(payload.len() as u32).to_be_bytes()[1..]);
            bytes.extend([u8::from(is_headers), flags, 0, 0, 0, 1].into_iter().chain(payload));
        }
        bytes
    }

    #[test]
    fn only_a_bad_authority_changes_however_the_bytes_are_split() {
        for seed in 0..200 {
            for (sent, expected) in [(b'#', b'X'), (b'/', b'X'), (b'h', b'h')] {
                let mut bytes = connection(seed, |length| vec![sent; length]);
                let mut scanner = Scanner::default();
                for chunk in bytes.chunks_mut(1 + seed as usize) {
                    scanner.scan(chunk);
                }
                assert!(bytes == connection(seed, |length| vec![expected; length]), "seed={seed}");
            }
        }
    }

    #[test]
    fn a_header_block_counts_until_its_last_byte() {
        let frame = |kind, flags| [&[0, 0, 100, kind, flags, 0, 0, 0, 1][..], &[0x82; 100]].concat();
        let mut scanner = Scanner::default();
        scanner.scan(&mut PREFACE.to_vec());
        for _ in 0..2 {
            let mut last = frame(CONTINUATION, END_HEADERS);
            let end = last.split_off(50);
            let parts =
                [(frame(HEADERS, 0), 100), (frame(CONTINUATION, 0), 200), (last, 300), (end, 0), (frame(0, 0), 0)];
            for (mut bytes, expected) in parts {
                scanner.scan(&mut bytes);
                assert_eq!(scanner.block_bytes(), expected);
            }
        }
    }

    #[test]
    fn an_ipv6_authority_in_huffman_code_is_unchanged() {
        let sent = [PREFACE, b"\0\0\x0c\x01\x04\0\0\0\x01\x41\x8a\xff\xdd\xcb\x81\xff\xe5\xc1\x32\xeb\xff"].concat();
        let mut bytes = sent.clone();
        Scanner::default().scan(&mut bytes);
        assert_eq!(bytes, sent);
    }
}
