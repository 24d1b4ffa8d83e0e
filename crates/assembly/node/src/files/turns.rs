//! Makes loads take turns on the leader. The log has one load at a time, and a new one replaces it,
//! so two loads that start over would otherwise never end. Only the default database's loads still
//! interrupt each other, as they do in earlier releases.

use sqlrep_core::{DatabaseId, WriteError};
use sqlrep_env::Lock;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// Time after its last step at which a load counts as abandoned.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Maximum number of files that a node receives or compacts at once. Each has a thread and buffers.
const UPLOADS_MAX: usize = 8;

struct Turn {
    /// The database, and the load unless it is one of the default database.
    owner: (DatabaseId, Option<u64>),
    /// Number of steps in progress.
    steps: u32,
    last: Instant,
}

/// The queues in which the loads of all databases wait.
pub(crate) struct LoadTurns {
    /// A database has one upload at a time, so it can't fill these.
    uploads: Semaphore,
    /// Held by the load that this node sends. A waiting one has neither a thread nor a buffer.
    pub(super) sending: Mutex<()>,
    /// The pages of that load, and how many of them have been replicated.
    pub(super) progress: Lock<(u32, u32)>,
    /// Held on the leader by the load that gets the next turn.
    next: Mutex<()>,
    current: Lock<Option<Turn>>,
    ended: Notify,
}

impl Default for LoadTurns {
    fn default() -> Self {
        Self {
            uploads: Semaphore::new(UPLOADS_MAX),
            sending: Mutex::default(),
            progress: Lock::default(),
            next: Mutex::default(),
            current: Lock::default(),
            ended: Notify::new(),
        }
    }
}

/// A step in progress.
pub(super) struct Step<'a> {
    turns: &'a LoadTurns,
    is_last: bool,
}

impl LoadTurns {
    pub(super) async fn admit_upload(&self) -> SemaphorePermit<'_> {
        self.uploads
            .acquire()
            .await
            .expect("the semaphore is never closed")
    }

    /// Begins the first step of a load, after the loads that have arrived earlier.
    pub(super) async fn first_step(&self, database: DatabaseId, load: u64) -> Step<'_> {
        let is_own =
            (self.current.lock().as_ref()).is_some_and(|it| it.owner == owner(database, load));
        let _next = match is_own {
            true => None,
            false => Some(self.next.lock().await),
        };
        loop {
            let ended = self.ended.notified();
            if let Ok(step) = self.step(database, load, false) {
                return step;
            }
            // An abandoned load doesn't announce its end.
            let _is_late = timeout(PAUSE_MAX, ended).await;
        }
    }

    /// Begins a step, unless it is another load's turn.
    pub(super) fn step(
        &self,
        database: DatabaseId,
        load: u64,
        is_last: bool,
    ) -> Result<Step<'_>, WriteError> {
        let owner = owner(database, load);
        let mut current = self.current.lock();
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

fn owner(database: DatabaseId, load: u64) -> (DatabaseId, Option<u64>) {
    (database, (database != DatabaseId::DEFAULT).then_some(load))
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
        self.turns.current.lock().take_if(|turn| {
            (turn.steps, turn.last) = (turn.steps - 1, Instant::now());
            self.is_last && turn.steps == 0
        });
        self.turns.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_loads_begin_in_the_order_of_their_arrival() {
        let (turns, order) = (LoadTurns::default(), Lock::new(Vec::new()));
        let twice = async |id| {
            for load in 0..2 {
                drop(turns.first_step(DatabaseId(id), load).await);
                order.lock().push(id);
                tokio::time::sleep(Duration::from_secs(1)).await;
                turns.step(DatabaseId(id), load, true).unwrap();
            }
        };
        tokio::join!(twice(1), twice(2), twice(3));
        assert_eq!(*order.lock(), [1, 2, 3, 1, 2, 3]);
    }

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
