//! The compressed form of segments and chunks.

use bequest_recovery::compression::{compress, open_chunk, plain_len, plain_record};
use bequest_recovery::record::ChunkName;
use bytes::Bytes;

/// ZooKeeper's default limit on a request.
const PLAIN_BYTES_MAX: usize = 1 << 20;

/// Returns whether the data expands. As a chunk's plain form, any data must come back unchanged.
pub fn compression(data: &[u8]) -> bool {
    let data = Bytes::copy_from_slice(data);
    for stored in compress(&data, Some(0)).iter().chain([&data]) {
        assert_eq!(open_chunk(stored, &name(&data)).as_ref(), Some(&data));
    }
    let Some(plain) = plain_record(&data).filter(|plain| *plain != data) else { return false };
    assert!(plain.len() < PLAIN_BYTES_MAX && plain_len(&data) == plain.len().max(data.len()), "{}", plain.len());
    assert_eq!(open_chunk(&data, &name(&plain)).is_some(), data.len() < plain.len());
    true
}

fn name(chunk: &[u8]) -> ChunkName {
    ChunkName { hash: Bytes::copy_from_slice(blake3::hash(chunk).as_bytes()), length: chunk.len() as u32 }
}

/// Compressed text, the largest run of zeros, and plain text.
pub fn compression_seeds() -> Vec<Vec<u8>> {
    let text: Vec<u8> =
        (0..200).flat_map(|line| format!("key {line} has the value {}\n", line * line).into_bytes()).collect();
    let compressed = |plain: &[u8]| compress(plain, None).expect("it compresses").into();
    vec![compressed(&text), compressed(&vec![0; PLAIN_BYTES_MAX - 1]), text]
}
