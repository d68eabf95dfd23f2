//! The format of small records: a CRC32C, followed by a protobuf message.
//!
//! The checksum also covers the key, so it detects a value that is stored under the wrong key.

use prost::Message;

use crate::error::StorageError;

const CRC_BYTES: usize = 4;

/// Encodes `record` with its checksum, for storage under `key`.
pub(crate) fn seal(key: &[u8], record: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CRC_BYTES + record.encoded_len());
    bytes.extend_from_slice(&[0; CRC_BYTES]);
    // A Vec grows as needed: encoding into it cannot fail.
    record.encode(&mut bytes).expect("a Vec has room for every record");
    seal_in_place(key, &mut bytes);
    bytes
}

/// Computes the CRC of `key` and `bytes[4..]`, and stores it in the first four bytes.
pub(crate) fn seal_in_place(key: &[u8], bytes: &mut [u8]) {
    let crc = checksum(key, &bytes[CRC_BYTES..]);
    bytes[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
}

/// Verifies and decodes a record from [`seal`].
pub(crate) fn open<R: Message + Default>(what: &str, key: &[u8], bytes: &[u8]) -> Result<R, StorageError> {
    let body = unseal(what, key, bytes)?;
    R::decode(body).map_err(|_| damaged(what, "undecodable", key))
}

/// Verifies the CRC, and returns the bytes after it.
pub(crate) fn unseal<'a>(what: &str, key: &[u8], bytes: &'a [u8]) -> Result<&'a [u8], StorageError> {
    let Some((stored, body)) = bytes.split_first_chunk::<CRC_BYTES>() else {
        return Err(damaged(what, "too short", key));
    };
    if u32::from_le_bytes(*stored) != checksum(key, body) {
        return Err(damaged(what, "checksum differs", key));
    }
    Ok(body)
}

pub(crate) fn damaged(what: &str, finding: &str, key: &[u8]) -> StorageError {
    StorageError::Damaged { what: format!("{what}: {finding}"), key: hex::encode(key) }
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), body)
}
