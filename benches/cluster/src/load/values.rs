//! Keys, and values that are random or come from a file.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use rand::{Rng, SeedableRng, rngs::StdRng};

/// The size of values that are read, and of those whose size does not matter.
pub(crate) const SMALL_BYTES: usize = 100;
/// Values are slices of a random pool, which is longer than any compressor's window.
const POOL_BYTES: usize = 16 << 20;
/// A smaller corpus would repeat within one chunk or segment, and compress better than real data.
const CORPUS_BYTES_MIN: usize = 4 << 20;
const CORPUS_BYTES_MAX: u64 = 256 << 20;
/// Keys are overwritten, so that the state stays near this size.
const STATE_BYTES: usize = 32 << 20;
const KEYS_MIN: u64 = 512;
const KEYS_MAX: u64 = 4096;

#[derive(Clone, Debug, Args)]
pub(crate) struct Corpus {
    /// Takes the values from this file of at least 4MiB, instead of random bytes, which do not compress.
    #[arg(long, value_name = "FILE")]
    corpus: Option<PathBuf>,
}

impl Corpus {
    pub(crate) fn values(&self, seed: u64) -> Result<Values> {
        let Some(path) = &self.corpus else { return Ok(Values::new(seed)) };
        let mut pool = Vec::new();
        let read = File::open(path).and_then(|file| file.take(CORPUS_BYTES_MAX).read_to_end(&mut pool));
        let bytes = read.with_context(|| format!("cannot read the --corpus {}", path.display()))?;
        ensure!(
            bytes >= CORPUS_BYTES_MIN,
            "the --corpus is too small: bytes={bytes} min={CORPUS_BYTES_MIN}; use a larger file"
        );
        Ok(Values { pool: pool.into() })
    }

    pub(crate) fn describe(&self) -> String {
        let name = self.corpus.as_ref().and_then(|path| path.file_name());
        name.map_or("values: random bytes".to_owned(), |name| format!("values: slices of the file {}", name.display()))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Values {
    pool: Bytes,
}

impl Values {
    pub(crate) fn new(seed: u64) -> Self {
        let mut pool = vec![0; POOL_BYTES];
        StdRng::seed_from_u64(seed).fill_bytes(&mut pool);
        Self { pool: pool.into() }
    }

    /// Values of characters that never need escaping, with six random bits in each.
    pub(crate) fn printable(seed: u64) -> Self {
        const LETTERS: &[u8; 64] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";
        let pool: Vec<u8> = Self::new(seed).pool.iter().map(|byte| LETTERS[usize::from(byte % 64)]).collect();
        Self { pool: pool.into() }
    }

    /// The value of request `number`, from a printable pool.
    pub(crate) fn text(&self, number: u64, bytes: usize) -> String {
        String::from_utf8_lossy(&self.value(number, bytes)).into_owned()
    }

    /// The value of request `number`. Consecutive values are adjacent, so they are cached like a value just computed.
    pub(crate) fn value(&self, number: u64, bytes: usize) -> Bytes {
        let from = (number.wrapping_mul(bytes as u64 | 1) % (self.pool.len() - bytes) as u64) as usize;
        self.pool.slice(from..from + bytes)
    }

    /// The key of request `number`. Each size of value has its own keys.
    pub(crate) fn key(number: u64, bytes: usize) -> Bytes {
        let mut key = *b"000000-000000000";
        put_digits(&mut key[..6], bytes as u64);
        put_digits(&mut key[7..], number % keys(bytes));
        Bytes::copy_from_slice(&key)
    }
}

/// Writes a number with leading zeros. `format!` would take a tenth of a load's time.
fn put_digits(places: &mut [u8], mut number: u64) {
    for place in places.iter_mut().rev() {
        *place = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// The number of keys with values of this size.
pub(crate) fn keys(bytes: usize) -> u64 {
    ((STATE_BYTES / bytes.max(1)) as u64).clamp(KEYS_MIN, KEYS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn values_and_keys_that_follow_each_other_differ() {
        let values = Values::new(1);
        for bytes in [100, 1024, 65536] {
            let several: BTreeSet<Bytes> = (0..500).map(|number| values.value(number, bytes)).collect();
            assert_eq!(several.len(), 500);
            assert!(several.iter().all(|value| value.len() == bytes));
            let several: BTreeSet<Bytes> = (0..500).map(|number| Values::key(number, bytes)).collect();
            assert_eq!(several.len(), 500);
        }
    }

    #[test]
    fn a_corpus_supplies_the_values_unless_it_is_too_small() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let corpus = Corpus { corpus: Some(file.path().to_owned()) };
        assert!(corpus.values(1).is_err_and(|error| error.to_string().contains("bytes=0 min=4194304")));
        std::fs::write(file.path(), vec![b'x'; CORPUS_BYTES_MIN]).expect("written");
        assert_eq!(corpus.values(1).expect("large enough").value(u64::MAX, 3), "xxx");
    }

    #[test]
    fn printable_values_are_text_of_the_length_asked_for() {
        let text = Values::printable(3).text(17, 100);
        assert!(text.len() == 100 && text.bytes().all(|byte| byte.is_ascii_graphic()), "{text}");
    }

    #[test]
    fn a_value_has_nothing_a_compressor_could_use() {
        // All values of a byte about equally often: within five deviations of what chance makes of 65,536 of them.
        let mut counts = [0_i64; 256];
        Values::new(2).value(3, 65536).iter().for_each(|byte| counts[usize::from(*byte)] += 1);
        assert!(counts.iter().all(|count| (count - 256).abs() < 80), "{counts:?}");
    }
}
