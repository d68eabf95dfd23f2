//! Data that takes its full size in ZooKeeper. A test of a size limit, a quota or a rate needs it.

/// Bytes that differ for every number and do not compress.
pub(crate) fn noise(number: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
