//! Reads the log for the [lookahead](super::lookahead), and executes entries early.

use crate::state::in_flight::CommandOutcome;
use crate::state::keys::Forecast;
use crate::state::lookahead::{Early, Failure, Job, THREADS};
use crate::state::named::end_at;
use crate::state::{Done, LocalState, Trust};
use crate::worker::await_callback;
use crate::{
    Applied, AppliedState, Committed, DatabaseId, LogIndex, MachineError, Retry, StateMachine,
    codec,
};
use sqlrep_env::Pool;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Time for which an entry may delay other databases. Shorter entries are cheaper to apply on one
/// thread, and never keep a checkpoint from finding an anchor.
const DELAY_MAX: Duration = Duration::from_millis(20);

/// Maximum number of bytes in one read of the log.
const READ_BYTES_MAX: usize = 256 << 10;

impl<M: StateMachine> LocalState<M> {
    /// Awaits `applying`, and looks ahead whenever the applied position stands still meanwhile.
    pub(crate) async fn with_lookahead<T>(
        self: &Arc<Self>,
        applying: impl Future<Output = T>,
    ) -> T {
        // Copying pages is quick, and a crash in a replay must be blamed on one entry.
        let is_replaying = self.stored_at_start >= Some(LogIndex(self.next_index()));
        if self.machine.executes_ahead() || self.catalog.borrow().is_empty() || is_replaying {
            return applying.await;
        }
        tokio::select! {
            biased;
            applied = applying => applied,
            never = Box::pin(self.look_ahead()) => match never {},
        }
    }

    async fn look_ahead(self: &Arc<Self>) -> Infallible {
        loop {
            let next = self.next_index();
            sleep(DELAY_MAX).await;
            let mut committed = self.lookahead.committed.subscribe();
            let mut progress = self.lookahead.progress.subscribe();
            while self.next_index() == next {
                committed.mark_unchanged();
                progress.mark_unchanged();
                self.extend_window().await;
                self.start_early();
                tokio::select! {
                    biased;
                    _ = committed.changed() => {}
                    _ = progress.changed() => {}
                    () = sleep(DELAY_MAX) => {}
                }
            }
        }
    }

    async fn extend_window(&self) {
        let keys = || Forecast::after(self.keys.borrow().clone(), self.key_limits);
        let Some(range) = self.lookahead.wanted(|| *self.applied.borrow(), keys) else {
            return;
        };
        if self.log.state().last.map(|id| id.index.next()) < Some(range.end) {
            return;
        }
        match await_callback(|done| self.log.read(range, READ_BYTES_MAX, done)).await {
            Ok(Ok(entries)) if !entries.is_empty() => self.lookahead.add(&entries),
            // Raft reads the same entries later, and reports a lasting failure.
            Ok(Err(error)) => tracing::debug!(%error, "failed to read ahead in the log"),
            Ok(Ok(_)) | Err(_) => {}
        }
    }

    fn start_early(self: &Arc<Self>) {
        let has_room = self
            .machine
            .databases()
            .is_some_and(|it| it.has_room_ahead());
        let next = || (LogIndex(self.next_index()), self.catalog.borrow().clone());
        let is_trusted = *self.trust.borrow() == Trust::Trusted;
        while has_room
            && is_trusted
            && let Some(job) = self.lookahead.start(next)
        {
            let start = || Pool::start(&*self.env.executor, "lookahead", THREADS, THREADS);
            let state = self.clone();
            let sent = (self.early_workers.get_or_init(start)).send(move || state.run_early(&job));
            assert_eq!(sent, Ok(()), "no more entries run than there are workers");
        }
    }

    fn run_early(&self, job: &Job) {
        let failure = |error, machine| Failure { error, machine };
        let result = match self.machine_of(job.database) {
            Ok(machine) => self
                .execute_early(&machine, job)
                .map_err(|error| failure(error, Some(machine))),
            Err(error) => Err(failure(error, None)),
        };
        let (early, outcome) = match result {
            Ok(executed) => executed,
            Err(failure) => return self.lookahead.end(job, Err(failure)),
        };
        // The database's next entry must not be answered before this one.
        if let Some(writing) = self.writing.get(job.database) {
            (writing.in_flight).settle(job.origin, job.sequence, job.id, outcome);
        }
        self.lookahead.end(job, Ok(early));
    }

    fn execute_early(
        &self,
        machine: &Arc<M>,
        job: &Job,
    ) -> Result<(Early<M>, CommandOutcome<M::Reply>), MachineError> {
        let (id, body) = (job.id, &job.body);
        if !self.may_execute(machine, body) {
            let what = std::io::Error::other("an earlier engine's command can't run early");
            return Err(MachineError::new(what, Retry::Safe));
        }
        if job.follows_cut {
            machine.cut();
        }
        let skip = &[];
        let applied = machine.prepare(Committed { id, body, skip })?;
        if let Some(what) = machine.unforeseen() {
            self.withhold(id, &what);
        }
        if job.database == DatabaseId::DEFAULT {
            let side = codec::encode(&**self.metadata.borrow());
            self.databases()?
                .finish_early(AppliedState { side, ..end_at(id) })?;
        } else {
            machine.finish(end_at(id))?;
        }
        self.check_mismatch(machine);
        let (key_replies, outcome) = match applied {
            Applied::Replies(replies) => {
                let keyed = job.items.iter().zip(&replies);
                let kept = keyed.map(|(item, reply)| {
                    item.key.as_ref()?;
                    machine.key_reply(reply)
                });
                let kept = Some(kept.collect());
                let done = replies.into_iter().map(|reply| Ok(Done::now(reply, id)));
                (kept, CommandOutcome::Replies(done.collect()))
            }
            Applied::Refused => (None, CommandOutcome::Rejected),
            Applied::Part => (None, CommandOutcome::Part),
            Applied::Accepted => unreachable!("the leader of this mode executes nothing"),
        };
        let unsettled = (!machine.is_settled()).then(|| machine.clone());
        let early = Early {
            key_replies,
            unsettled,
        };
        Ok((early, outcome))
    }
}
