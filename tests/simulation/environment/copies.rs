//! Makes the copies of a state slow, as if the state were large: snapshots, uploads, downloads and installations.

use bequest_recovery::pack::Pack;
use bequest_recovery::store::Request;
use rand::RngExt;

use crate::environment::apply_thread::{ApplyThread, Job};
use crate::environment::rng::SimRng;
use crate::environment::store::is_probe;
use crate::environment::world::World;
use crate::faults::mix::{Micros, Mix};

/// A snapshot gets this many more chunks, each of which takes one step of a copy.
const BALLAST_CHUNKS: usize = 40;
const BALLAST_BYTES: usize = 60;
/// An installation takes this many steps, and shows no progress.
const INSTALL_STEPS: u64 = 8;
/// So many steps pass in the transfer of a pack, of which several are in flight.
const PACK_STEPS: u64 = 6;

impl ApplyThread {
    /// Gives the state the size and the kind of copies that the mix needs.
    pub fn sized_for(mut self, mix: &Mix) -> Self {
        if mix.copy_step.is_some() {
            self.ballast = vec![BALLAST_BYTES; BALLAST_CHUNKS];
        }
        if mix.is_engine {
            self.copy_late();
        }
        self
    }
}

impl World {
    /// The duration of one step of a copy. It draws nothing if copies are fast.
    pub fn copy_step(&self, rng: &mut SimRng) -> Micros {
        match self.mix.copy_step {
            Some(step) if !self.copies.are_fast => rng.random_range(step.min..=step.max),
            _ => 0,
        }
    }

    /// How much longer than an ordinary one a state machine's job takes.
    pub fn copy_time_of_job(&self, rng: &mut SimRng, job: Option<&Job>) -> Micros {
        match job {
            Some(Job::Chunk(..)) => self.copy_step(rng),
            Some(Job::Finish { .. }) => INSTALL_STEPS * self.copy_step(rng),
            _ => 0,
        }
    }

    /// The same for a request to the store. The log is still uploaded promptly, since its size is not the state's.
    pub fn copy_time_of_request(&self, rng: &mut SimRng, request: &Request) -> Micros {
        match request {
            Request::Get(_) | Request::Put(_, Pack::Chunks(_)) if !is_probe(request) => {
                PACK_STEPS * self.copy_step(rng)
            }
            _ => 0,
        }
    }
}
