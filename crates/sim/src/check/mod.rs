//! What has to be true at the end, whatever happened before.
//!
//! Registers are checked for linearizability ([`registers`]), ids, the bank and the counter for what was lost or invented, and
//! the files that the nodes left by opening them ([`files`]).
//! [`journal`] checks queued writes, loads and durable writes, and [`restores`] checks the backup.

mod bank;
mod counter;
mod files;
mod ids;
pub(crate) mod journal;
mod registers;
pub(crate) mod restores;

use crate::history::{Ask, Call, JournalOp};
use crate::machine::Machine;
use crate::world::World;

/// Fewer acknowledged calls tell nothing.
const ACKNOWLEDGED_MIN: usize = 20;

/// Checks the history and the disks.
pub(crate) fn all(world: &World, machines: &[Machine]) {
    let mut calls = world.history.read();
    calls.retain(|call| call.done() && call.ask != Ask::Journal(JournalOp::Restore));
    let is_journal = |call: &&Call| matches!(call.ask, Ask::Journal(_));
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
    files::check(world, machines);
}
