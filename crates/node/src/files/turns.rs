//! Makes the loads of different databases take turns on the leader. The log has one load at a time,
//! and a new one replaces it, so two loads that start over would otherwise never end.

use sqlrep_core::{DatabaseId, WriteError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Time after its last step at which a load counts as abandoned.
const PAUSE_MAX: Duration = Duration::from_secs(5);

struct Turn {
    database: DatabaseId,
    /// Number of steps in progress.
    steps: u32,
    last: Instant,
}

#[derive(Default)]
pub(crate) struct LoadTurns(Mutex<Option<Turn>>);

/// A step in progress.
pub(super) struct Step<'a> {
    turns: &'a LoadTurns,
    is_last: bool,
}

impl LoadTurns {
    fn lock(&self) -> MutexGuard<'_, Option<Turn>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a step, unless it is another database's turn.
    pub(super) fn step(&self, database: DatabaseId, is_last: bool) -> Result<Step<'_>, WriteError> {
        let mut current = self.lock();
        current.take_if(|turn| turn.steps == 0 && turn.last.elapsed() >= PAUSE_MAX);
        let (steps, last) = (0, Instant::now());
        let turn = current.get_or_insert(Turn {
            database,
            steps,
            last,
        });
        if turn.database != database {
            return Err(WriteError::Overloaded);
        }
        turn.steps += 1;
        Ok(Step {
            turns: self,
            is_last,
        })
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        self.turns.lock().take_if(|turn| {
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
        let slow = turns.step(one, false).unwrap();
        tokio::time::sleep(PAUSE_MAX * 2).await;
        assert!(turns.step(two, false).is_err());
        drop(slow);
        assert!(turns.step(two, false).is_err());
        drop(turns.step(one, true).unwrap());
        drop(turns.step(two, false).unwrap());
        assert!(turns.step(one, false).is_err());
        tokio::time::sleep(PAUSE_MAX).await;
        assert!(turns.step(one, false).is_ok());
    }
}
