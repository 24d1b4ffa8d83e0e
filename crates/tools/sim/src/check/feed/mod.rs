//! Checks the change feed.
//!
//! The [`Ledger`] records every batch that any node returns. Each event must be the same on all
//! nodes, no batch may omit an event that another batch contains, and every gap needs a cause. Its
//! [consumers](Consumer) apply the events to copies of the database, and compare those copies with
//! checkpoints of the nodes.

mod consumer;
#[cfg(test)]
mod tests;

pub(crate) use consumer::{Consumer, DatabaseCopy};

use super::files::FROM_SNAPSHOT;
use crate::history::{Call, Operation};
use crate::random::Random;
use crate::world::World;
use sqlrep_changes::{ChangeLog, Event, GapReason, Position, Record, Transaction, Value};
use sqlrep_node::NodeOptions;
use sqlrep_service::ChangeBatch;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::time::Duration;

pub(crate) const SAVEPOINTS: &str = "transactions that rolled back to a savepoint";
pub(crate) const DAMAGED_LOG: &str = "bit rot in a change log";
const EVENTS: &str = "transactions in the feed";
const SCHEMA_EVENTS: &str = "schema changes in the feed";
const SHARED_ENTRIES: &str = "entries with several events";
const COMPARED: &str = "copies that the feed reproduced";
const EXPIRED: &str = "gaps after an overflow";
const DISABLED: &str = "gaps after the feed was off";
const LOST: &str = "gaps after a disk fault";
const REPLACED: &str = "loads in the feed";
const AFTER_SNAPSHOT: &str = "complete feeds across a snapshot install";
const AFTER_FAILOVER: &str = "complete feeds across a failover";

/// Names of the counters that a run of many seeds must increment. The others are too rare.
pub(crate) const COUNTERS: [&str; 10] = [
    SAVEPOINTS,
    EVENTS,
    SCHEMA_EVENTS,
    SHARED_ENTRIES,
    COMPARED,
    EXPIRED,
    DISABLED,
    REPLACED,
    AFTER_SNAPSHOT,
    AFTER_FAILOVER,
];

/// The faults that can destroy the only copy of an event.
const DISK_FAULTS: [&str; 5] = [
    "lost disk",
    "failing disk",
    "full disk",
    "bit rot",
    DAMAGED_LOG,
];

pub(crate) const CONSUMERS: usize = 3;

/// The way in which a simulation uses the change feed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FeedConfig {
    /// Whether the backlog has the smallest possible size.
    is_tiny: bool,
    /// Whether the feed is off at first, and clients turn it on and off.
    pub(crate) is_switched: bool,
    /// Whether the Raft log is short and a leader is isolated until it needs a snapshot.
    pub(crate) strands_leader: bool,
    has_file_loads: bool,
}

impl FeedConfig {
    pub(crate) fn generate(seed: u64, has_file_loads: bool) -> Self {
        let random = Random::new(seed, "feed");
        Self {
            is_tiny: random.chance(30),
            is_switched: random.chance(20),
            strands_leader: random.chance(60),
            has_file_loads,
        }
    }

    /// Returns whether only the loss of every copy of an event may interrupt the feed.
    pub(crate) const fn is_complete(self) -> bool {
        !(self.is_tiny || self.is_switched || self.has_file_loads)
    }

    pub(crate) fn configure(self, options: &mut NodeOptions) {
        let settings = &mut options.cluster_settings;
        settings.insert("foreign_keys".to_owned(), "true".to_owned());
        if !self.is_switched {
            settings.insert("change_feed".to_owned(), "true".to_owned());
        }
        if self.strands_leader {
            options.checkpoint.entries_max = options.checkpoint.entries_max.min(50);
            options.log_retention_entries = options.log_retention_entries.min(20);
        }
        if self.is_tiny {
            options.change_feed_bytes_max = ChangeLog::BYTES_MIN;
        }
    }
}

/// A range of positions that a node returned without a gap.
#[derive(Clone)]
struct Stretch {
    node: u64,
    after: Position,
    through: Position,
    events: usize,
}

/// Everything that has been read from the feed.
#[derive(Clone, Default)]
pub(crate) struct Ledger {
    pub(crate) consumers: [Consumer; CONSUMERS],
    /// The events other than gaps, and the node that first returned each of them.
    events: BTreeMap<Position, (u64, Record)>,
    stretches: Vec<Stretch>,
    /// The ranges that were reported as lost although the backlog is large.
    lost: Vec<(Position, Position)>,
    /// The time at which the final reads began.
    audit_began: Option<Duration>,
    /// The nodes that have returned their whole backlog since then.
    audited: BTreeSet<u64>,
}

impl Ledger {
    /// Records and checks the batch that `node` returned for a read after `after`.
    pub(crate) fn record(
        &mut self,
        world: &World,
        config: FeedConfig,
        node: u64,
        after: Position,
        batch: &ChangeBatch,
    ) {
        let through = batch.next.position;
        let mut stretch = Stretch {
            node,
            after,
            through,
            events: 0,
        };
        let mut previous = after;
        for record in &batch.records {
            let position = record.position;
            let checked = match &record.event {
                _ if position <= previous || position > through => {
                    Err("is out of order".to_owned())
                }
                Event::Gap(reason) => {
                    self.stretches.push(Stretch {
                        through: previous,
                        ..stretch
                    });
                    (stretch.after, stretch.events) = (position, 0);
                    self.check_gap(world, config, *reason, (previous, position))
                }
                Event::Replaced if config.is_complete() => Err("is a load".to_owned()),
                Event::Replaced | Event::Transaction(_) => {
                    stretch.events += 1;
                    self.check_event(node, record)
                }
            };
            if let Err(what) = checked {
                world.problem(format_args!(
                    "the event at {position:?} that node {node} returned after {previous:?} {what}"
                ));
            }
            previous = position;
        }
        self.stretches.push(stretch);
    }

    fn check_event(&mut self, node: u64, record: &Record) -> Result<(), String> {
        let position = record.position;
        let is_lost = |(after, through): &(_, _)| *after < position && position <= *through;
        if self.lost.iter().any(is_lost) {
            return Err("was reported as lost".to_owned());
        }
        let known = self.events.entry(position);
        match known.or_insert_with(|| (node, record.clone())) {
            (_, known) if known == record => Ok(()),
            (other, known) => Err(format!("is {record:?}, but {known:?} on node {other}")),
        }
    }

    fn check_gap(
        &mut self,
        world: &World,
        config: FeedConfig,
        reason: GapReason,
        range: (Position, Position),
    ) -> Result<(), String> {
        let counts = world.counts();
        let has_disk_fault = DISK_FAULTS.iter().any(|kind| counts.contains_key(kind));
        world.count(match reason {
            GapReason::Disabled if config.is_switched => DISABLED,
            // A node can't always determine whether the events that it lacks have expired.
            GapReason::Expired | GapReason::Lost if config.is_tiny => EXPIRED,
            GapReason::Lost if has_disk_fault => {
                self.lost.push(range);
                LOST
            }
            _ => return Err(format!("is a gap without a cause: {reason:?}")),
        });
        Ok(())
    }

    /// Starts the final reads.
    pub(crate) fn begin_audit(&mut self, now: Duration) {
        self.audit_began = Some(now);
    }

    pub(crate) const fn is_auditing(&self) -> bool {
        self.audit_began.is_some()
    }

    pub(crate) fn needs_audit(&self, node: u64) -> bool {
        self.is_auditing() && !self.audited.contains(&node)
    }

    pub(crate) fn set_audited(&mut self, node: u64) {
        self.audited.insert(node);
    }

    /// Returns the nodes and consumers that haven't completed their final reads.
    pub(crate) fn unfinished(&self, nodes: u64) -> Vec<String> {
        let nodes = (1..=nodes).filter(|node| !self.audited.contains(node));
        let consumers = (0..CONSUMERS).filter(|number| !self.consumers[*number].is_finished);
        let consumers = consumers.map(|number| format!("consumer {number}"));
        nodes.map(crate::machine::name).chain(consumers).collect()
    }

    /// Checks that no node has skipped an event that another read returned.
    fn check_stretches(&self) -> Result<(), String> {
        for stretch in &self.stretches {
            let (node, after, through) = (stretch.node, stretch.after, stretch.through);
            if through < after {
                return Err(format!(
                    "node {node} went back from {after:?} to {through:?}"
                ));
            }
            let known = self.events.range((Excluded(after), Included(through)));
            let (found, expected) = (stretch.events, known.count());
            if found != expected {
                return Err(format!(
                    "node {node} returned {found} of the {expected} events after {after:?} and up \
                     to {through:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that each write has an event of its own if it was acknowledged, and none if it was
    /// rejected. `is_complete` states whether the ledger has every event.
    fn check_calls(&self, calls: &[Call], is_complete: bool) -> Result<(), String> {
        let mut events: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (_, record) in self.events.values() {
            if let Event::Transaction(transaction) = &record.event {
                let ids = inserted_ids(transaction);
                if let Some(id) = ids.iter().find(|id| events.contains_key(id)) {
                    return Err(format!("id {id} is inserted by two events"));
                }
                events.extend(ids.iter().map(|id| (*id, ids.clone())));
            }
        }
        for call in calls {
            let ids = match &call.operation {
                Operation::Insert { ids } | Operation::FailingInsert { ids } => &ids[..],
                Operation::Transfer { number, .. } => std::slice::from_ref(number),
                _ => continue,
            };
            let ended = call.ended.as_ref().map(|(ended, _)| *ended);
            let is_due = is_complete && call.done() && ended < self.audit_began;
            let what = match ids.iter().find_map(|id| events.get(id)) {
                Some(_) if call.rejected() => "a rejected write has an event",
                Some(found) if found != ids => "a write has no event of its own",
                None if is_due => "an acknowledged write has no event",
                _ => continue,
            };
            return Err(format!("{what}: {call:?}"));
        }
        Ok(())
    }
}

/// Returns the unique IDs and transfer numbers that a transaction inserted.
fn inserted_ids(transaction: &Transaction) -> Vec<u64> {
    let tables = transaction.tables.iter();
    let tables = tables.filter(|changes| ["ids", "transfers"].contains(&&*changes.table.name));
    let rows = tables.flat_map(|changes| &changes.rows);
    let ids = rows.filter_map(|row| match row.after.as_deref()? {
        [Value::Integer(id), ..] => Some(id.cast_unsigned()),
        _ => None,
    });
    ids.collect()
}

/// Runs the checks that need the whole history. The files must have been checked before.
pub(crate) fn check(world: &World, config: FeedConfig) {
    let ledger = world.feed();
    let is_complete = config.is_complete() && ledger.lost.is_empty();
    // A rewind also rewinds the ledger, so only the last timeline applies.
    let calls = world.history.timelines().pop().unwrap_or_default();
    let checked = ledger.check_stretches();
    if let Err(what) = checked.and_then(|()| ledger.check_calls(&calls, is_complete)) {
        world.problem(format_args!("change feed: {what}"));
    }
    for (position, (_, record)) in &ledger.events {
        let Event::Transaction(transaction) = &record.event else {
            world.count(REPLACED);
            continue;
        };
        world.count(EVENTS);
        if !transaction.schema.is_empty() {
            world.count(SCHEMA_EVENTS);
        }
        if position.sequence == 1 {
            world.count(SHARED_ENTRIES);
        }
    }
    if is_complete && world.counts().contains_key(FROM_SNAPSHOT) {
        world.count(AFTER_SNAPSHOT);
    }
    if is_complete && world.has_failed_over() {
        world.count(AFTER_FAILOVER);
    }
}
