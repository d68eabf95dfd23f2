//! Medians, percentiles and latency histograms, defined once for all tools.

use serde::Serialize;

/// The median and range of a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Spread {
    /// The middle value, or the mean of the two middle values.
    pub median: f64,
    /// The smallest value.
    pub min: f64,
    /// The largest value.
    pub max: f64,
}

impl Spread {
    /// Summarizes the finite values of `sample`; `None` if there are none.
    pub fn of(sample: impl IntoIterator<Item = f64>) -> Option<Self> {
        let sorted = sorted(sample);
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        let below = sorted[(sorted.len() - 1) / 2];
        let above = sorted[sorted.len() / 2];
        Some(Self { median: f64::midpoint(below, above), min, max })
    }

    /// The spread of a single value.
    pub fn single(value: f64) -> Self {
        Self { median: value, min: value, max: value }
    }

    /// Multiplies every value by a positive `factor`.
    #[must_use]
    pub fn scaled(self, factor: f64) -> Self {
        Self { median: self.median * factor, min: self.min * factor, max: self.max * factor }
    }
}

/// The exact nearest-rank `quantile` (0 to 1) of the finite values of a small sample; `None` if there are none.
pub fn percentile(sample: impl IntoIterator<Item = f64>, quantile: f64) -> Option<f64> {
    let sorted = sorted(sample);
    let rank = (quantile * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.clamp(1, sorted.len().max(1)) - 1).copied()
}

fn sorted(sample: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut sorted: Vec<f64> = sample.into_iter().filter(|value| value.is_finite()).collect();
    sorted.sort_by(f64::total_cmp);
    sorted
}

/// A fixed-size histogram of latencies in microseconds, accurate to 0.1%.
#[cfg(feature = "histogram")]
#[derive(Clone, Debug)]
pub struct Latencies(hdrhistogram::Histogram<u64>);

#[cfg(feature = "histogram")]
impl Latencies {
    /// Records one latency.
    pub fn record(&mut self, micros: u32) {
        self.0.saturating_record(micros.into());
    }

    /// The number of recorded latencies.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency at `quantile` (0 to 1); `None` if nothing was recorded.
    pub fn micros(&self, quantile: f64) -> Option<u32> {
        (!self.0.is_empty()).then(|| u32::try_from(self.0.value_at_quantile(quantile)).unwrap_or(u32::MAX))
    }
}

#[cfg(feature = "histogram")]
impl Default for Latencies {
    fn default() -> Self {
        Self(hdrhistogram::Histogram::new_with_max(u32::MAX.into(), 3).expect("the bounds are valid"))
    }
}

#[cfg(feature = "histogram")]
impl FromIterator<u32> for Latencies {
    fn from_iter<I: IntoIterator<Item = u32>>(sample: I) -> Self {
        let mut latencies = Self::default();
        sample.into_iter().for_each(|micros| latencies.record(micros));
        latencies
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_an_even_sample_is_the_mean_of_the_middle_pair() {
        assert_eq!(Spread::of([4.0, 1.0, 3.0, 2.0]), Some(Spread { median: 2.5, min: 1.0, max: 4.0 }));
        assert_eq!(Spread::of([9.0, 1.0, 5.0]), Some(Spread { median: 5.0, min: 1.0, max: 9.0 }));
        assert_eq!(Spread::of([]), None);
    }

    #[test]
    fn non_finite_values_are_ignored() {
        assert_eq!(Spread::of([f64::NAN, 2.0, f64::INFINITY]), Some(Spread::single(2.0)));
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let at = |quantile| percentile((1..=100).rev().map(f64::from), quantile);
        assert_eq!([0.0, 0.5, 0.99, 0.991, 1.0].map(at), [1.0, 50.0, 99.0, 100.0, 100.0].map(Some));
        assert_eq!(percentile([], 0.5), None);
    }

    #[cfg(feature = "histogram")]
    #[test]
    fn histogram_is_accurate_to_a_thousandth() {
        let latencies: Latencies = (1..=1_000_000).collect();
        for quantile in [0.01, 0.5, 0.99, 1.0] {
            let found = latencies.micros(quantile).map_or(0.0, f64::from);
            let exact = quantile * 1e6;
            assert!((exact..=exact * 1.001).contains(&found), "{quantile}: {found}");
        }
        assert_eq!(Latencies::from_iter([u32::MAX]).micros(1.0), Some(u32::MAX));
        assert_eq!(Latencies::default().micros(0.5), None);
    }
}
