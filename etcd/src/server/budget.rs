//! A shared limit on memory or on a number of things, which refuses instead of queueing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub(super) struct Budget {
    used: AtomicUsize,
    max: usize,
}

/// A part of a budget, returned on drop.
pub(super) struct Charge {
    budget: Arc<Budget>,
    amount: usize,
}

impl Budget {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), max })
    }

    /// Takes `amount` if it fits.
    pub(super) fn charge(self: &Arc<Self>, amount: usize) -> Option<Charge> {
        let fits = |used: usize| used.checked_add(amount).filter(|sum| *sum <= self.max);
        self.used.try_update(Relaxed, Relaxed, fits).ok()?;
        Some(Charge { budget: self.clone(), amount })
    }

    /// Takes `amount` even beyond the limit, for memory that is already allocated.
    pub(super) fn overdraw(self: &Arc<Self>, amount: usize) -> Charge {
        self.used.fetch_add(amount, Relaxed);
        Charge { budget: self.clone(), amount }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.used.load(Relaxed) >= self.max
    }
}

impl Charge {
    /// Raises the charge to `amount`, and returns whether that fits.
    pub(super) fn raise_to(&mut self, amount: usize) -> bool {
        let Some(mut more) = self.budget.charge(amount.saturating_sub(self.amount)) else { return false };
        self.amount += std::mem::take(&mut more.amount);
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Relaxed);
    }
}
