//! A typed state machine with optional faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bequest::TypedStateMachine;
use serde::{Deserialize, Serialize};

/// A volatile sum. Its node adds `error` to every command, and panics on them while `fails` is set.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Sum {
    sum: u64,
    #[serde(skip)]
    pub(crate) error: Arc<AtomicU64>,
    #[serde(skip)]
    pub(crate) fails: Arc<AtomicBool>,
}

impl TypedStateMachine for Sum {
    type Command = u64;
    type Answer = u64;
    type Query = ();
    type QueryAnswer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        assert!(!self.fails.load(Ordering::Relaxed), "a local fault");
        self.sum += amount + self.error.load(Ordering::Relaxed);
        self.sum
    }

    fn query(&self, (): ()) -> u64 {
        self.sum
    }
}
