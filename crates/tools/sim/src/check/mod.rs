//! The checks that must pass at the end of every simulation, whatever faults occurred.
//!
//! [`registers`] checks linearizability. [`ids`], [`bank`] and [`counter`] check for lost and
//! spurious writes. [`files`] checks the integrity of the nodes' files. [`journal`] checks queued
//! writes, loads and durable writes, [`restores`] checks the backup, and [`feed`] checks the change
//! feed.

mod bank;
mod counter;
pub(crate) mod feed;
pub(crate) mod files;
mod ids;
pub(crate) mod journal;
mod registers;
pub(crate) mod restores;

use crate::history::{Call, JournalOp, Operation};
use crate::machine::Machine;
use crate::world::World;

/// Minimum number of acknowledged calls. With fewer, the checks would pass trivially.
const ACKNOWLEDGED_MIN: usize = 20;

/// Checks the history and the disks.
pub(crate) fn all(world: &World, machines: &[Machine]) {
    files::check(world, machines);
    for world in world.databases(machines[0].shape.databases) {
        check_history(&world, machines);
    }
}

fn check_history(world: &World, machines: &[Machine]) {
    let mut calls = world.history.read();
    calls.retain(|call| call.done() && call.operation != Operation::Journal(JournalOp::Restore));
    let is_journal = |call: &&Call| matches!(call.operation, Operation::Journal(_));
    let of_journal = calls.iter().filter(is_journal).count();
    if of_journal < ACKNOWLEDGED_MIN {
        world.problem(format_args!(
            "only {of_journal} journal calls were acknowledged"
        ));
    }
    let acknowledged = calls.len() - of_journal;
    if acknowledged < ACKNOWLEDGED_MIN && machines.iter().any(|one| !one.shape.file_loads) {
        world.problem(format_args!("only {acknowledged} calls were acknowledged"));
    }
    for calls in world.history.timelines() {
        registers::check(world, &calls);
        ids::check(world, &calls);
        bank::check(world, &calls);
        counter::check(world, &calls);
        journal::check(world, &calls);
    }
    if let Some(config) = machines[0].shape.feed {
        feed::check(world, config);
    }
}
