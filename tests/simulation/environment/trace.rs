//! The trace of a run: a hash that distinguishes runs, and optionally readable text.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use crate::faults::mix::Micros;

// Only this many of the latest lines are kept.
const LINES: usize = 2_000;

/// The trace of one run.
#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    lines: VecDeque<String>,
    keep: bool,
}

/// FNV-1a, whose results depend on neither the host nor the version of Rust.
struct Fnv(u64);

impl Hasher for Fnv {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}

impl Trace {
    /// Creates a trace. Without `keep`, it has only the hash.
    pub fn new(keep: bool) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, lines: VecDeque::new(), keep }
    }

    /// Adds `key` to the hash, and a line to the text. `text` is called only if lines are kept.
    pub fn note(&mut self, now: Micros, key: impl Hash, text: impl FnOnce() -> String) {
        let mut hasher = Fnv(self.hash);
        now.hash(&mut hasher);
        key.hash(&mut hasher);
        self.hash = hasher.finish();
        self.add_line(now, text);
    }

    /// Adds a line if lines are kept. This does not change the hash.
    pub fn add_line(&mut self, now: Micros, text: impl FnOnce() -> String) {
        if self.keep {
            if self.lines.len() == LINES {
                self.lines.pop_front();
            }
            self.lines.push_back(format!("{:>11.3} ms  {}", now as f64 / 1_000.0, text()));
        }
    }

    /// Whether lines are kept.
    pub fn keeps(&self) -> bool {
        self.keep
    }

    /// The hash, which is equal for equal runs.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The last lines.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(String::as_str)
    }
}
