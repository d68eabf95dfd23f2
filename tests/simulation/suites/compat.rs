//! Drives a core through the calls that its options and its output have superseded.

use bequest::unstable::replica::event::{Config, Now};
use bequest::unstable::replica::input::Input;
use bequest::unstable::replica::output::{GroupDetails, Output};
use bequest::unstable::replica::{Core, Options};

use crate::environment::process::number;
use crate::environment::world::World;
use crate::faults::mix::{self, Micros, Mix, MILLI};

pub fn create(config: Config, options: &Options) -> Core {
    let mut core = Core::new(config);
    core.set_fast_timeout(options.fast_timeout);
    core.enable_early_snapshots(options.early_snapshot_floor_bytes, options.early_snapshot_interval.expect("set"));
    core.set_log_memory(options.log_memory.expect("set"));
    core.set_entry_bytes_max(options.entry_bytes_max.expect("set"));
    core.enable_store();
    core.set_pack_bytes(options.pack_bytes.expect("set"));
    core
}

pub fn handle(core: &mut Core, now: Now, inputs: Vec<Input>, groups: usize) -> Output {
    let event = |input: &Input| if let Input::Event(event) = input { Some(event.clone()) } else { None };
    let effects = match inputs.iter().map(event).collect::<Option<Vec<_>>>() {
        Some(events) => core.step(now, events),
        None => core.step_inputs(now, inputs),
    };
    let mut output = Output::default();
    (output.effects, output.wake_at) = (effects.list, effects.wake_at);
    (output.store_calls, output.log_memory_used) = (core.take_store_calls(), core.log_memory_used());
    for group in (0..groups).map(number).filter(|group| core.reason_code(*group).is_some()) {
        let mut details = GroupDetails::default();
        (details.reason_code, details.failover_cause) = (core.reason_code(group), core.failover_cause(group));
        details.level_and_limits = core.level(group).zip(core.limits(group));
        (details.store, details.members) = (core.store_status(group), Some(core.members(group)));
        // The released calls know no other version.
        (details.version, details.version_min) = (1, 1);
        output.groups.insert(group, details);
    }
    output
}

#[test]
fn the_released_calls_give_the_same_run() {
    let base = Mix { is_legacy: true, ..*mix::named("store-budgets").expect("the mix exists") };
    let run = |seed, uses_released_calls| {
        let mix = Mix { uses_released_calls, fast_timeout: Some(30 * MILLI), entry_bytes_max: Some(160), ..base };
        let mut world = World::new(seed, Box::leak(Box::new(mix)), false);
        world.run(3_000, Micros::MAX, |_| false);
        let replicas = world.processes.values().flat_map(|process| &process.replicas);
        let mut details: Vec<_> = replicas.map(|replica| replica.details.clone()).collect();
        // No released call has these counts.
        details.iter_mut().for_each(|details| details.recovered = Default::default());
        (world.trace.hash(), details)
    };
    for seed in 0..3 {
        assert_eq!(run(seed, true), run(seed, false), "seed {seed}");
    }
}
