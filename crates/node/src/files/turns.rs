//! Makes loads take turns on the leader. The log has one load at a time, and a new one replaces it,
//! so two loads that start over would otherwise never end. Only the default database's loads still
//! interrupt each other, as they do in earlier releases.

use sqlrep_core::{DatabaseId, WriteError};
use sqlrep_env::Lock;
use std::time::Duration;
use tokio::time::Instant;

/// Time after its last step at which a load counts as abandoned.
const PAUSE_MAX: Duration = Duration::from_secs(5);

struct Turn {
    /// The database, and the load unless it is one of the default database.
    owner: (DatabaseId, Option<u64>),
    /// Number of steps in progress.
    steps: u32,
    last: Instant,
}

#[derive(Default)]
pub(crate) struct LoadTurns(Lock<Option<Turn>>);

/// A step in progress.
pub(super) struct Step<'a> {
    turns: &'a LoadTurns,
    is_last: bool,
}

impl LoadTurns {
    /// Begins a step, unless it is another load's turn.
    pub(super) fn step(
        &self,
        database: DatabaseId,
        load: u64,
        is_last: bool,
    ) -> Result<Step<'_>, WriteError> {
        let owner = (database, (database != DatabaseId::DEFAULT).then_some(load));
        let mut current = self.0.lock();
        current.take_if(|turn| turn.steps == 0 && turn.last.elapsed() >= PAUSE_MAX);
        let (steps, last) = (0, Instant::now());
        let turn = current.get_or_insert(Turn { owner, steps, last });
        if turn.owner != owner {
            return Err(WriteError::Overloaded);
        }
        turn.steps += 1;
        Ok(Step {
            turns: self,
            is_last,
        })
    }
}

impl Step<'_> {
    /// Ends the step, and also the turn if its load can't continue after `error`.
    pub(super) fn fail(mut self, error: &WriteError) {
        self.is_last |= matches!(
            error,
            WriteError::Conflict | WriteError::Unbound | WriteError::Failed { .. }
        );
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        self.turns.0.lock().take_if(|turn| {
            (turn.steps, turn.last) = (turn.steps - 1, Instant::now());
            self.is_last && turn.steps == 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_database_waits_until_a_load_has_ended_or_was_abandoned() {
        let (turns, [one, two]) = (LoadTurns::default(), [1, 2].map(DatabaseId));
        let slow = turns.step(one, 0, false).unwrap();
        tokio::time::sleep(PAUSE_MAX * 2).await;
        assert!(turns.step(two, 0, false).is_err());
        drop(slow);
        assert!(turns.step(two, 0, false).is_err());
        drop(turns.step(one, 0, true).unwrap());
        drop(turns.step(two, 0, false).unwrap());
        assert!(turns.step(one, 0, false).is_err());
        tokio::time::sleep(PAUSE_MAX).await;
        assert!(turns.step(one, 0, false).is_ok());
    }

    #[test]
    fn a_load_keeps_its_turn_from_others_of_its_database_until_it_fails() {
        let (turns, one) = (LoadTurns::default(), DatabaseId(1));
        turns
            .step(one, 1, false)
            .unwrap()
            .fail(&WriteError::NotDone);
        assert!(turns.step(one, 2, false).is_err());
        turns
            .step(one, 1, false)
            .unwrap()
            .fail(&WriteError::Conflict);
        assert!(turns.step(one, 2, false).is_ok());
    }
}
