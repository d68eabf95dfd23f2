//! Systematic fault injection. One fixed scenario runs with every fault at every effect, and with pairs of such faults.
//!
//! The second fault hits an effect of the run that already has the first, so it may hit the recovery from it. The pairs
//! are therefore found by running each single fault, and listing the effects that follow it.
//!
//! `BEQUEST_STRIKES="17:late 93:crash-before"` with the test `one_pair` replays a run, and `BEQUEST_TRACE=1` traces it.

mod enumerate;
mod scenario;
