//! Fuzz targets for private code: frames, handshakes, envelopes, and peer messages down to raft-rs.
//!
//! This module is built only for the fuzzers and for the tests that replay their corpora. No feature enables it. Each
//! target returns whether it accepted the input, so that a corpus of only invalid inputs is noticed.

#[allow(dead_code, unreachable_pub, reason = "shared with the fuzzers' own crate, which uses more of it")]
#[path = "../tools/fuzz/checks/src/source.rs"]
pub(crate) mod source;

use bequest_recovery::record::Uuid;
use bytes::{Bytes, BytesMut};

use crate::replica::{Incarnation, NodeId};
use crate::wire::frame::{FRAME_BYTES_MAX, HEADER_BYTES, Header, put_frame};
use crate::wire::handshake::{HANDSHAKE_BYTES_MAX, Hello, Identity, Welcome};

pub use crate::replica::fuzzing::{envelopes, messages};

const CLUSTER: Uuid = Uuid([7; 16]);
const ME: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

/// Parses `data` as a stream of frames on the peer port.
pub fn frames(mut data: &[u8]) -> bool {
    let mut accepted = false;
    while let Some((header, rest)) = data.split_first_chunk::<HEADER_BYTES>() {
        let Ok(header) = Header::parse(*header, FRAME_BYTES_MAX) else { break };
        assert!(header.payload_bytes() <= FRAME_BYTES_MAX);
        let Some((payload, rest)) = rest.split_at_checked(header.payload_bytes()) else { break };
        if header.check(payload).is_err() {
            break;
        }
        let mut again = BytesMut::new();
        put_frame(&mut again, payload);
        assert_eq!(again, &data[..HEADER_BYTES + payload.len()], "a payload has two valid encodings");
        accepted = true;
        data = rest;
    }
    accepted
}

/// Decodes `data` as a hello and as a welcome. Only one from this cluster and for this node may be accepted.
pub fn handshakes(data: &[u8]) -> bool {
    let payload = Bytes::copy_from_slice(&data[..data.len().min(HANDSHAKE_BYTES_MAX)]);
    let identity = Identity { cluster: CLUSTER, incarnation: Incarnation(3) };
    let mut accepted = false;
    if let Ok(hello) = Hello::decode_checked(payload.clone()) {
        assert!(hello.objection(ME, None).is_some(), "an unregistered node accepted a link");
        let is_linked = hello.objection(ME, Some(identity)).is_none();
        assert!(!is_linked || hello.node() != ME, "a node dialed itself");
        accepted = is_linked || hello.is_probe();
    }
    if let Ok(welcome) = Welcome::decode_checked(payload) {
        let _ = welcome.nonce();
        if welcome.accept(PEER, identity).is_ok() {
            accepted = true;
        }
    }
    accepted
}

/// Scans `data` as the bytes that arrive on the client port, and returns whether an HTTP/2 authority was repaired. The
/// repair must not depend on how reads split the bytes.
#[cfg(feature = "etcd")]
pub fn client_frames(data: &[u8]) -> bool {
    use crate::port::label::Label;

    let scanned = |read_bytes| {
        let mut scanner = crate::port::preface::scanner::Scanner::default();
        let mut bytes = data.to_vec();
        for read in bytes.chunks_mut(read_bytes) {
            scanner.scan(read);
        }
        ((scanner.progress(), scanner.block_bytes()), bytes)
    };
    if let Some(label) = Label::from_preamble(data) {
        assert_eq!(label.preamble(), data);
    }
    let text = String::from_utf8_lossy(data);
    assert!(Label::from_text(&text).is_none_or(|label| label.to_string().eq_ignore_ascii_case(&text)));
    let whole = scanned(usize::MAX);
    assert!(scanned(1) == whole && scanned(7) == whole);
    let (_, repaired) = whole;
    repaired != data
}

/// Decodes `data` as a producer's request, and as the response to an empty one. Returns whether it is either.
#[cfg(feature = "node-lite")]
pub fn producer_messages(data: &[u8]) -> bool {
    use prost::Message;

    use crate::client::remote::{Request, Response};

    let request = Request::decode(data).ok().filter(|request| request.call.is_some());
    if let Some(request) = &request {
        assert_eq!(Request::decode(&request.encode_to_vec()[..]).as_ref(), Ok(request));
    }
    request.is_some() || Response::open(b"", Bytes::copy_from_slice(data)).is_some()
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::source::replay;
    use super::*;

    fn framed(payloads: &[&[u8]]) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        for payload in payloads {
            put_frame(&mut bytes, payload);
        }
        bytes.to_vec()
    }

    fn identity(cluster: Uuid) -> Identity {
        Identity { cluster, incarnation: Incarnation(9) }
    }

    #[test]
    fn the_corpus_of_frames_is_judged_without_a_panic() {
        let mut corrupt = framed(&[b"payload"]);
        corrupt[9] ^= 1;
        let seeds = [framed(&[b"", b"a", b"payload"]), corrupt, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()];
        replay("frames", frames, &seeds);
    }

    #[cfg(feature = "etcd")]
    #[test]
    fn the_corpus_of_client_frames_is_scanned_without_a_panic() {
        let request = |block: &[u8]| {
            [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0"[..], &[block.len() as u8], b"\x01\x04\0\0\0\x01", block].concat()
        };
        let blocks: [&[u8]; 6] = [
            b"\x41\x02#i",
            b"\x41\x82\xff\xa3",
            b"\x41\x02hi",
            b"\x41\x08http://a",
            b"\x41\x86\x9d\x29\xae\xe3\x0c\x0f",
            b"\x41\x87\x9d\x29\xad\x17\x18\x60\x7f",
        ];
        replay("client_frames", client_frames, &blocks.map(request));
    }

    #[cfg(feature = "node-lite")]
    #[test]
    fn the_corpus_of_producer_messages_is_decoded_without_a_panic() {
        let seeds = ["0a00", "120b08091002180120032a0163", "097f498d4624c3016012050807120161", "3c68746d6c3e"];
        replay("producer_messages", producer_messages, &seeds.map(|seed| hex::decode(seed).expect("hex")));
    }

    #[test]
    fn the_corpus_of_handshakes_is_judged_without_a_panic() {
        let other = Uuid([8; 16]);
        let seeds = [
            Hello::link(PEER, 5, identity(CLUSTER), ME).encode_to_vec(),
            Hello::link(PEER, 5, identity(other), ME).encode_to_vec(),
            Hello::probe(PEER, 5).encode_to_vec(),
            Welcome::new(PEER, 6, Some(identity(CLUSTER)), None).encode_to_vec(),
            Welcome::new(PEER, 6, Some(identity(CLUSTER)), Some("an incarnation that has ended")).encode_to_vec(),
            Welcome::new(PEER, 6, None, None).encode_to_vec(),
        ];
        replay("handshakes", handshakes, &seeds);
    }
}
