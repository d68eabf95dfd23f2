//! The memory of a process over a long load, and whether it stays flat.

use serde::Serialize;

/// What still counts as flat. A queue that grows evenly from nothing comes to 2.
pub(crate) const GROWTH_MAX: f64 = 1.15;

/// Resident MiB, second by second; at least one figure.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Memory(pub(crate) Vec<u64>);

impl Memory {
    /// The most of the first half, in which caches fill, and of the second. Single figures would tell where in the round of snapshots and
    /// flushes they were taken.
    fn peaks(&self) -> [u64; 2] {
        let (first, second) = self.0.split_at(self.0.len() / 2);
        [first, second].map(|half| half.iter().copied().max().unwrap_or(0))
    }

    /// The second of these by the first.
    pub(crate) fn growth(&self) -> f64 {
        let [first, second] = self.peaks();
        second as f64 / first as f64
    }

    /// At the start, and the most of each half.
    pub(crate) fn told(&self) -> String {
        let [first, second] = self.peaks();
        format!("{} {first} {second}", self.0[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_that_comes_and_goes_is_flat_and_a_leak_is_not() {
        let saw = |second: u64| 200 + second % 7 * 30;
        assert_eq!(Memory((0..600).map(saw).collect()).growth(), 1.0);
        let leak = Memory((0..600).map(|second| saw(second) + second / 3).collect());
        assert!(leak.growth() > GROWTH_MAX, "{}", leak.told());
    }
}
