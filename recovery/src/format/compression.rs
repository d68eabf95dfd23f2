//! The compressed form of segments and chunks.
//!
//! That form is `MAGIC`, the plain length as a little-endian `u32`, and a zstd frame. Checksums, hashes and names are
//! of the plain bytes, so nothing depends on the version of zstd that has written a znode. Readers accept both forms in
//! any group. Only a writer whose ballot [says so](super::record::Ballot::is_compressed) uses the compressed form.

use bytes::Bytes;

use super::record::{ChunkName, REQUEST_BYTES_MAX};

/// No record begins with a zero, which is not a protobuf tag. The last byte is the version of this form.
const MAGIC: [u8; 4] = *b"\0bz\x01";
const HEADER_BYTES: usize = MAGIC.len() + size_of::<u32>();
/// Every segment and chunk also fits a request when it is plain, so no valid header announces more.
const PLAIN_BYTES_MAX: usize = REQUEST_BYTES_MAX;
/// Below this size, ZooKeeper's own cost of a znode outweighs what compression could save.
const PLAIN_BYTES_MIN: usize = 1024;
/// Higher levels save a few percent more, and take much longer on the leader's path to a commit.
const LEVEL: i32 = 1;
/// Data is stored plain unless compression saves this fraction of it.
const SAVING_MIN_DIVISOR: usize = 8;

/// [`looks_random`] reads this many runs of bytes.
const SAMPLE_RUNS: u32 = 16;
const RUN_BYTES: usize = 32;
/// Two random bytes are equal once in 256 times, and two bytes of text about once in 15.
const RANDOM_ODDS_MIN: usize = 64;

/// One piece of a snapshot, on its way to ZooKeeper.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// What the state machine has written.
    pub plain: Bytes,
    /// The result of [`compress`]. It must be `None` unless the group's ballot allows compression.
    pub compressed: Option<Bytes>,
}

impl Chunk {
    /// Returns a chunk that is stored as it is.
    pub fn plain(plain: impl Into<Bytes>) -> Self {
        Self { plain: plain.into(), compressed: None }
    }

    /// The data of its znode.
    pub fn stored(&self) -> &Bytes {
        self.compressed.as_ref().unwrap_or(&self.plain)
    }

    /// Whether a znode with the data `found` holds this chunk, and can stay. A plain znode from before the group was
    /// compressed does not stay if there is a compressed form.
    pub(crate) fn accepts(&self, found: &Bytes) -> bool {
        let could_shrink = found.len() == self.plain.len() && self.stored().len() < found.len();
        !could_shrink && plain_chunk(found, self.plain.len()).is_some_and(|plain| plain == self.plain)
    }
}

/// Returns the compressed form of `plain`, or `None` if it should be stored as it is.
///
/// `bytes_min` replaces the size from which data is compressed. Simulations set it, because their data is small.
pub fn compress(plain: &[u8], bytes_min: Option<usize>) -> Option<Bytes> {
    let bytes_min = bytes_min.unwrap_or(PLAIN_BYTES_MIN).max(RUN_BYTES);
    if !(bytes_min..=PLAIN_BYTES_MAX).contains(&plain.len()) || looks_random(plain) {
        return None;
    }
    // The plain form is always valid, so a failure loses nothing.
    let frame = zstd::bulk::compress(plain, LEVEL).ok()?;
    let is_worthwhile = HEADER_BYTES + frame.len() <= plain.len() - plain.len() / SAVING_MIN_DIVISOR;
    is_worthwhile.then(|| [&MAGIC[..], &(plain.len() as u32).to_le_bytes(), &frame].concat().into())
}

/// Whether `plain` seems too random to compress, judging by how often two bytes of a small sample are equal. This test
/// does not notice repetitions of a random block.
fn looks_random(plain: &[u8]) -> bool {
    let mut counts = [0u16; 256];
    let mut equal_pairs = 0;
    for run in 1..=SAMPLE_RUNS {
        // Multiples of the golden ratio are spread evenly, and never fall in step with records of one size.
        let fraction = u64::from(run.wrapping_mul(0x9e37_79b9));
        let start = ((fraction * (plain.len() - RUN_BYTES) as u64) >> u32::BITS) as usize;
        for byte in &plain[start..start + RUN_BYTES] {
            let count = &mut counts[usize::from(*byte)];
            equal_pairs += usize::from(*count);
            *count += 1;
        }
    }
    let sampled = SAMPLE_RUNS as usize * RUN_BYTES;
    equal_pairs * RANDOM_ODDS_MIN < sampled * (sampled - 1) / 2
}

/// Returns the announced length and the frame, if `stored` has the header of the compressed form.
fn split(stored: &[u8]) -> Option<(usize, &[u8])> {
    let (length, frame) = stored.strip_prefix(&MAGIC)?.split_first_chunk()?;
    Some((u32::from_le_bytes(*length) as usize, frame))
}

/// Returns the plain length of a znode's data from its header alone. The result is only an estimate, because nothing is
/// verified.
pub fn plain_len(stored: &[u8]) -> usize {
    split(stored).map_or(stored.len(), |(length, _)| length.min(PLAIN_BYTES_MAX).max(stored.len()))
}

/// Decompresses a frame. Returns `None` unless it expands to exactly `length` bytes. Never allocates more than a valid
/// length.
fn expand(length: usize, frame: &[u8]) -> Option<Bytes> {
    if length > PLAIN_BYTES_MAX {
        return None;
    }
    zstd::bulk::decompress(frame, length).ok().filter(|plain| plain.len() == length).map(Bytes::from)
}

/// Returns the plain form of a record, or `None` if its compressed form is corrupt.
pub fn plain_record(stored: &Bytes) -> Option<Bytes> {
    match split(stored) {
        Some((length, frame)) => expand(length, frame),
        None => Some(stored.clone()),
    }
}

/// Returns the plain form of a chunk that should have `length` bytes, or `None` if its compressed form is corrupt.
///
/// A state machine's chunk may itself begin like the compressed form. Only the compressed form is shorter than `length`.
pub(crate) fn plain_chunk(stored: &Bytes, length: usize) -> Option<Bytes> {
    match split(stored) {
        Some((announced, frame)) if stored.len() < length && announced == length => expand(length, frame),
        _ => Some(stored.clone()),
    }
}

/// I6: returns the chunk that a manifest names, or `None` if `stored` is not that chunk in either form.
pub fn open_chunk(stored: &Bytes, name: &ChunkName) -> Option<Bytes> {
    plain_chunk(stored, name.length as usize).filter(|chunk| blake3::hash(chunk).as_bytes()[..] == name.hash[..])
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng, RngExt, SeedableRng};

    use super::*;

    fn text(bytes: usize) -> Vec<u8> {
        (0..)
            .flat_map(|line| format!("Package: name-{line}\nVersion: 1.{}\n", line % 7).into_bytes())
            .take(bytes)
            .collect()
    }

    fn noise(rng: &mut StdRng, bytes: usize) -> Vec<u8> {
        let mut noise = vec![0; bytes];
        rng.fill_bytes(&mut noise);
        noise
    }

    fn name(chunk: &[u8]) -> ChunkName {
        ChunkName { hash: Bytes::copy_from_slice(blake3::hash(chunk).as_bytes()), length: chunk.len() as u32 }
    }

    #[test]
    fn any_mix_of_text_and_noise_comes_back_and_never_grows() {
        let mut compressed = 0;
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let mut plain = Vec::new();
            for _ in 0..rng.random_range(1..6) {
                let bytes = 1 << rng.random_range(0..15);
                plain.extend(if rng.random() { text(bytes) } else { noise(&mut rng, bytes) });
            }
            let Some(stored) = compress(&plain, None) else { continue };
            compressed += 1;
            assert!(stored.len() * 8 <= plain.len() * 7 + 7, "seed={seed}");
            assert_eq!(plain_len(&stored), plain.len(), "seed={seed}");
            assert_eq!(plain_record(&stored).as_deref(), Some(&plain[..]), "seed={seed}");
            assert_eq!(open_chunk(&stored, &name(&plain)).as_deref(), Some(&plain[..]), "seed={seed}");
        }
        assert!(compressed > 50, "compressed={compressed}");
    }

    #[test]
    fn random_values_between_ordinary_keys_never_reach_the_compressor() {
        for (seed, value_bytes) in (0..200).zip([128, 1000, 4096, 16 << 10].into_iter().cycle()) {
            let mut rng = StdRng::seed_from_u64(seed);
            let row = |key| [format!("data/{key:08}").into_bytes(), noise(&mut rng, value_bytes)].concat();
            assert!(looks_random(&(0..16).flat_map(row).collect::<Vec<_>>()), "seed={seed}");
        }
        assert!(!looks_random(&text(PLAIN_BYTES_MIN)));
    }

    #[test]
    fn only_data_within_the_bounds_is_compressed() {
        let sizes = [0, PLAIN_BYTES_MIN - 1, PLAIN_BYTES_MIN, PLAIN_BYTES_MAX, PLAIN_BYTES_MAX + 1];
        assert_eq!(sizes.map(|bytes| compress(&text(bytes), None).is_some()), [false, false, true, true, false]);
    }

    #[test]
    fn a_corrupt_chunk_is_refused_or_yields_the_right_bytes() {
        let plain = text(4096);
        let stored = compress(&plain, None).expect("text compresses");
        let name = name(&plain);
        for bit in 0..stored.len() * 8 {
            let mut corrupt = stored.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(open_chunk(&corrupt.into(), &name).is_none_or(|found| found == plain), "bit={bit}");
        }
        for length in 0..stored.len() {
            assert_eq!(open_chunk(&stored.slice(..length), &name), None, "length={length}");
        }
    }

    #[test]
    fn a_frame_expands_neither_beyond_its_header_nor_beyond_the_limit() {
        let frame = |bytes| zstd::bulk::compress(&vec![0; bytes], LEVEL).expect("zeros compress");
        let stored = |announced: usize, bytes| [&MAGIC[..], &(announced as u32).to_le_bytes(), &frame(bytes)].concat();
        let max = PLAIN_BYTES_MAX;
        let large = 64 << 20;
        assert_eq!(plain_record(&stored(max, max).into()).map(|plain| plain.len()), Some(max));
        for (announced, bytes) in [(max + 1, max + 1), (large, large), (max, large), (2048, 2047), (2048, 2049)] {
            assert_eq!(plain_record(&stored(announced, bytes).into()), None, "announced={announced} bytes={bytes}");
        }
    }

    #[test]
    fn a_plain_chunk_that_looks_compressed_is_returned_as_it_is() {
        let nested = compress(&text(4096), None).expect("text compresses");
        let own_length = Bytes::from([&MAGIC[..], &12u32.to_le_bytes(), b"rest"].concat());
        for chunk in [nested, own_length] {
            assert_eq!(open_chunk(&chunk, &name(&chunk)), Some(chunk));
        }
    }
}
