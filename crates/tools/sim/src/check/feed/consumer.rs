//! A consumer that keeps a copy of the database up to date from the change feed.

use super::COMPARED;
use crate::world::World;
use sqlrep_changes::{Cursor, Event, Position, Record};
use sqlrep_row_diff::replay::Model;

/// The cluster's tables as of one log index.
#[derive(Clone)]
pub(crate) struct DatabaseCopy {
    pub(crate) index: u64,
    pub(crate) tables: Model,
    /// Whether the copy was requested after the final reads had begun.
    pub(crate) is_final: bool,
}

/// The state of a consumer. It outlives the processes, and every node can advance it.
#[derive(Clone, Default)]
pub(crate) struct Consumer {
    /// The position that `tables` have reached, or `None` if the consumer needs a starting point.
    pub(crate) cursor: Option<Cursor>,
    tables: Model,
    /// A copy that `tables` must equal when the consumer reaches its index.
    expected: Option<DatabaseCopy>,
    /// Whether the consumer has ever had a starting point.
    pub(crate) has_started: bool,
    /// Whether the consumer has reproduced the final state.
    pub(crate) is_finished: bool,
}

impl Consumer {
    /// Starts with an empty database at `cursor`, unless the consumer has started before.
    pub(crate) fn start_empty(&mut self, cursor: Cursor) {
        if !std::mem::replace(&mut self.has_started, true) {
            self.cursor = Some(cursor);
        }
    }

    pub(crate) const fn expects_copy(&self) -> bool {
        self.expected.is_some()
    }

    /// Uses `copy` as the starting point if the consumer needs one, and otherwise for a comparison.
    pub(crate) fn offer(&mut self, copy: DatabaseCopy) {
        let position = Position::end_of(copy.index);
        match self.cursor {
            None => {
                let cluster = None;
                self.cursor = Some(Cursor { position, cluster });
                (self.tables, self.has_started) = (copy.tables, true);
            }
            Some(cursor) if cursor.position <= position && self.expected.is_none() => {
                self.expected = Some(copy);
            }
            Some(_) => {}
        }
    }

    /// Applies `records` and moves to `next`. After a gap, a load or a violation, the consumer
    /// needs a new starting point.
    pub(crate) fn advance(&mut self, world: &World, records: &[Record], next: Cursor) {
        let advanced = self.apply(world, records, next.position);
        self.cursor = (advanced == Ok(true)).then_some(next);
        if self.cursor.is_none() {
            self.expected = None;
        }
        if let Err(what) = advanced {
            self.is_finished = true;
            world.problem(format_args!("change feed: {what}"));
        }
    }

    /// Returns whether the consumer has reached `next` without an interruption.
    fn apply(&mut self, world: &World, records: &[Record], next: Position) -> Result<bool, String> {
        for record in records {
            let Event::Transaction(transaction) = &record.event else {
                return Ok(false);
            };
            let position = record.position;
            self.compare(world, position)?;
            let applied = self.tables.apply(transaction);
            applied
                .map_err(|error| format!("failed to apply the event at {position:?}: {error}"))?;
        }
        self.compare(world, next).map(|()| true)
    }

    /// Compares the tables with the expected copy if no event of that copy follows `position`.
    fn compare(&mut self, world: &World, position: Position) -> Result<(), String> {
        let is_due = |copy: &mut DatabaseCopy| Position::end_of(copy.index) <= position;
        let Some(copy) = self.expected.take_if(is_due) else {
            return Ok(());
        };
        if let Some(difference) = self.tables.difference(&copy.tables) {
            let index = copy.index;
            return Err(format!(
                "the consumer's tables differ at index {index}: {difference}"
            ));
        }
        world.count(COMPARED);
        self.is_finished |= copy.is_final;
        Ok(())
    }
}
