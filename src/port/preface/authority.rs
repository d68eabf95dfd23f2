//! Overwrites an `:authority` for which hyper would reset the stream, byte by byte as it arrives. No route reads it.
//!
//! etcd's Go client 3.5.0 sends `#initially=[ENDPOINTS]`. For maintenance calls, 3.4 sends the endpoint's whole URL.
//!
//! The replacement has the same encoded length, so no frame changes its size. It decodes to no more bytes than the
//! original, so the server's HPACK table keeps every entry that the client's does.

/// The Huffman code of `X`, which fills a byte.
const HUFFMAN_X: u8 = 0xfc;

/// The repair of one value.
#[derive(Clone, Copy)]
pub(super) enum Repair {
    /// The value is plain text, and no byte has been wrong so far.
    Plain,
    /// The value is in Huffman code, and no byte has been wrong so far. `start` has those bytes, behind a 1 that marks
    /// their number.
    Huffman {
        start: u64,
    },
    /// The rest of the value becomes `first`, and then `filler`.
    Overwriting {
        first: &'static [u8],
        filler: u8,
    },
    Valid,
}

impl Repair {
    pub(super) fn new(is_huffman: bool) -> Self {
        if is_huffman { Self::Huffman { start: 1 } } else { Self::Plain }
    }

    /// Consumes the value's next byte, and may overwrite it.
    pub(super) fn next(self, byte: &mut u8) -> Self {
        match self {
            Self::Plain if matches!(*byte, b'#' | b'/') => Self::Overwriting { first: &[], filler: b'X' }.next(byte),
            Self::Plain | Self::Valid => self,
            Self::Huffman { start } => match start << 8 | u64::from(*byte) {
                // Each replacement completes the code that the earlier bytes have begun, and ends at a byte's end.
                // `#` becomes `+a`.
                0x01_ff_a0..=0x01_ff_af => Self::huffman(&[0x63]).next(byte),
                // `http://` becomes `http:3~`.
                0x01_9d_29_ae_e3_0c => Self::huffman(&[0x3f, 0xfd]).next(byte),
                // `https:/` becomes `https:++`.
                0x01_9d_29_ad_17_18 => Self::huffman(&[0x3f, 0xdf, 0xfb]).next(byte),
                0x01_00_00_00_00_00.. => Self::Valid,
                start => Self::Huffman { start },
            },
            Self::Overwriting { first, filler } => {
                let (replacement, first) = first.split_first().unwrap_or((&filler, &[]));
                *byte = *replacement;
                Self::Overwriting { first, filler }
            }
        }
    }

    fn huffman(first: &'static [u8]) -> Self {
        Self::Overwriting { first, filler: HUFFMAN_X }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::uri::Authority;
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// A part of the table in RFC 7541, appendix B.
    const CODES: &str = "0=00000 1=00001 2=00010 a=00011 c=00100 e=00101 o=00111 s=01000 t=01001 -=010110 .=010111 \
        /=011000 3=011001 7=011101 9=011111 d=100100 h=100111 p=101011 :=1011100 x=1111001 X=11111100 +=11111111011 \
        #=111111111010 [=1111111111011 ]=1111111111100 ~=1111111111101";

    fn codes() -> impl Iterator<Item = (char, &'static str)> {
        CODES.split(' ').map(|pair| (char::from(pair.as_bytes()[0]), &pair[2..]))
    }

    fn encode(text: &str) -> Vec<u8> {
        let bits: String = text.chars().map(|c| codes().find(|code| code.0 == c).expect("in the table").1).collect();
        let byte = |at: usize| format!("{:1<8.8}", &bits[at..]);
        (0..bits.len()).step_by(8).map(|at| u8::from_str_radix(&byte(at), 2).expect("bits")).collect()
    }

    fn decode(bytes: &[u8]) -> String {
        let bits: String = bytes.iter().map(|byte| format!("{byte:08b}")).collect();
        let mut rest = &bits[..];
        let mut text = String::new();
        while let Some((c, code)) = codes().find(|(_, code)| rest.starts_with(code)) {
            text.push(c);
            rest = &rest[code.len()..];
        }
        assert!(rest.len() < 8 && !rest.contains('0'), "invalid padding: {text} {rest}");
        text
    }

    fn repaired(text: &str, is_huffman: bool) -> String {
        let mut bytes = if is_huffman { encode(text) } else { text.into() };
        bytes.iter_mut().fold(Repair::new(is_huffman), Repair::next);
        if is_huffman { decode(&bytes) } else { String::from_utf8(bytes).expect("ASCII") }
    }

    #[test]
    fn a_url_becomes_a_valid_authority_that_is_no_longer_and_a_valid_one_is_unchanged() {
        let mut random = StdRng::seed_from_u64(1);
        let parts = ["http", "https", "etcd-0", ".", "127.0.0.1", "x", "s", "h", "39"];
        for _ in 0..2_000 {
            let name: String =
                (0..random.random_range(1..5)).filter_map(|_| parts.choose(&mut random).copied()).collect();
            let host = *[&name, &name, "[::]", "[::1]", "[2001:d::7]"].choose(&mut random).expect("not empty");
            let valid = format!("{host}{}", [":1", ":2379", ":32379", ":9"].choose(&mut random).expect("not empty"));
            for is_huffman in [false, true] {
                assert_eq!(repaired(&valid, is_huffman), valid);
                for url in [format!("http://{valid}"), format!("https://{valid}"), format!("https://{valid}/")] {
                    let received = repaired(&url, is_huffman);
                    assert!(received.parse::<Authority>().is_ok(), "{url} became {received}");
                    assert!(received.len() <= url.len(), "{url} became {received}");
                }
            }
        }
    }
}
