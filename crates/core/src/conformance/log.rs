//! The suite for a [`LogStore`].

use super::position_only::PositionOnly;
use crate::Settings;
use crate::raft::LogAdapter;
use crate::raft::TypeConfig;
use crate::state::Syncs;
use crate::{Done, Entry, EntryId, LogIndex, LogState, LogStore, Vote};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use std::ops::Range;
use std::sync::Arc;

/// Runs openraft's storage test suite. `make` must open a new, empty log for each test case.
///
/// The suite runs on its own thread and runtime, so call this function from synchronous code. Each
/// purge raises the floor first (contract item 6 of [`LogStore`]), and the first entry appended to
/// an empty log may have any index.
///
/// # Panics
///
/// Panics if a test case fails. The message identifies the case.
pub fn log_store(make: impl Fn() -> Arc<dyn LogStore> + Send + Sync + 'static) {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .expect("failed to build the test runtime");
        let suite = Suite::test_all(LogBuilder(make));
        runtime.block_on(crate::raft::scoped(1, suite))
    };
    #[allow(
        clippy::disallowed_methods,
        reason = "the suite runs in the caller's tests, not in a node"
    )]
    let thread = std::thread::spawn(run);
    match thread.join() {
        Ok(done) => done.expect("the log failed openraft's storage test suite"),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

struct LogBuilder<F>(F);

impl<F> StoreBuilder<TypeConfig, LogAdapter, PositionOnly> for LogBuilder<F>
where
    F: Fn() -> Arc<dyn LogStore> + Send + Sync,
{
    async fn build(&self) -> Result<((), LogAdapter, PositionOnly), StorageError<TypeConfig>> {
        let log = Arc::new(FloorRaisingLog((self.0)()));
        Ok((
            (),
            LogAdapter::new(
                log,
                4 << 20,
                Arc::default(),
                Arc::new(Syncs::new(&Settings::default())),
                None,
            ),
            PositionOnly::default(),
        ))
    }
}

/// A log wrapper that raises the floor before each purge.
struct FloorRaisingLog(Arc<dyn LogStore>);

impl LogStore for FloorRaisingLog {
    fn state(&self) -> LogState {
        self.0.state()
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize, done: Done<Vec<Entry>>) {
        self.0.read(range, bytes_max, done);
    }

    fn append(&self, entries: Vec<Entry>, done: Done<()>) {
        self.0.append(entries, done);
    }

    fn save_vote(&self, vote: Vote, done: Done<()>) {
        self.0.save_vote(vote, done);
    }

    fn truncate_after(&self, last: Option<EntryId>, done: Done<()>) {
        self.0.truncate_after(last, done);
    }

    fn purge(&self, upto: EntryId, done: Done<()>) {
        self.0.set_floor(Some(upto.index));
        self.0.purge(upto, done);
    }

    fn save_committed(&self, committed: Option<EntryId>) {
        self.0.save_committed(committed);
    }

    fn set_floor(&self, floor: Option<LogIndex>) {
        self.0.set_floor(floor);
    }

    fn durable(&self) -> Option<EntryId> {
        self.0.durable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryLog;

    #[test]
    fn memory_log_passes_the_suite() {
        log_store(|| Arc::new(MemoryLog::default()));
    }

    /// A log that forgets votes.
    struct Forgetful(MemoryLog);

    impl LogStore for Forgetful {
        fn state(&self) -> LogState {
            self.0.state()
        }
        fn read(&self, range: Range<LogIndex>, bytes_max: usize, done: Done<Vec<Entry>>) {
            self.0.read(range, bytes_max, done);
        }
        fn append(&self, entries: Vec<Entry>, done: Done<()>) {
            self.0.append(entries, done);
        }
        fn save_vote(&self, _vote: Vote, done: Done<()>) {
            done(Ok(()));
        }
        fn truncate_after(&self, last: Option<EntryId>, done: Done<()>) {
            self.0.truncate_after(last, done);
        }
        fn purge(&self, upto: EntryId, done: Done<()>) {
            self.0.purge(upto, done);
        }
        fn save_committed(&self, committed: Option<EntryId>) {
            self.0.save_committed(committed);
        }
        fn set_floor(&self, floor: Option<LogIndex>) {
            self.0.set_floor(floor);
        }
        fn durable(&self) -> Option<EntryId> {
            self.0.durable()
        }
    }

    #[test]
    #[should_panic(expected = "hard state")]
    fn log_that_forgets_votes_fails_the_suite() {
        log_store(|| Arc::new(Forgetful(MemoryLog::default())));
    }
}
