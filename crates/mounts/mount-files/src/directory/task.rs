//! The one task that owns the names of a mounted directory. Everything else sends it steps.

use super::failures::rejected;
use super::imports::remove_draft;
use super::names::{Job, Names};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, StreamExt};
use sqlrep_core::Catalog as Rows;
use sqlrep_pages_wire::Failure;
use sqlrep_service::Admin;
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

/// Interval between two looks at the files that have changed, and between attempts.
const TURN: Duration = Duration::from_millis(200);

/// Minimum interval between two comparisons of the directory with the whole catalog.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time by which a placeholder's modification time precedes the database's last change.
const TOUCH_INTERVAL: Duration = Duration::from_secs(2);

const STEPS_MAX: usize = 64;

/// Runs with a catalog that is at least as new as that of every earlier step, and may block.
type Step = Box<dyn FnOnce(&mut Names, &Rows) -> Vec<Job> + Send>;

fn step(change: impl FnOnce(&mut Names, &Rows) + Send + 'static) -> Step {
    Box::new(|names, rows| {
        change(names, rows);
        Vec::new()
    })
}

/// The handle of the task.
#[derive(Clone)]
pub(super) struct Keeper {
    admin: Arc<dyn Admin>,
    steps: mpsc::Sender<Step>,
}

impl Keeper {
    /// Returns the handle and the task, which publishes what is wrong as `problem`.
    pub(super) fn start(
        admin: Arc<dyn Admin>,
        names: Names,
        problem: watch::Sender<Option<String>>,
    ) -> (Self, BoxFuture<'static, ()>) {
        let (steps, received) = mpsc::channel(STEPS_MAX);
        let keeper = Self { admin, steps };
        (keeper.clone(), keeper.run(names, received, problem).boxed())
    }

    pub(super) fn catalog(&self) -> &dyn Catalog {
        self.admin.catalog().expect("every node has a catalog")
    }

    /// Runs `job` as a step.
    pub(super) async fn with_names<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Names, &Rows) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (reply, result) = oneshot::channel();
        // The reply fails only if the caller has stopped waiting.
        let sent = self
            .steps
            .send(step(|names, rows| drop(reply.send(job(names, rows)))));
        let stopped = || io::Error::other("the mounted directory is no longer served");
        sent.await.map_err(|_| stopped())?;
        result.await.map_err(|_| stopped())?
    }

    /// Like [`with_names`](Self::with_names), for a request that concerns one name.
    pub(super) async fn with_name<T: Send + 'static>(
        &self,
        name: &str,
        job: impl FnOnce(&mut Names, &Rows, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let name = name.to_owned();
        let done = self.with_names(move |names, rows| job(names, rows, &name));
        done.await.map_err(rejected)
    }

    async fn run(
        self,
        mut names: Names,
        mut steps: mpsc::Receiver<Step>,
        problem: watch::Sender<Option<String>>,
    ) {
        let (mut jobs, mut turns) = (JoinSet::new(), interval(TURN));
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut catalog, mut follow_at) = (self.catalog().watch(), Instant::now());
        let mut start = Box::pin(self.wait_for_catalog().fuse());
        let mut touches = self.touches();
        let (mut is_current, mut next) = (false, step(clean_up));
        loop {
            let rows = catalog.borrow().clone();
            let ran = spawn_blocking(move || {
                let mut new = next(&mut names, &rows);
                new.extend(names.next_import(&rows));
                (names, new)
            });
            let Ok((returned, new)) = ran.await else {
                problem.send_replace(Some(
                    "an internal error has stopped the directory".to_owned(),
                ));
                return;
            };
            names = returned;
            problem.send_replace(names.problem());
            for job in new {
                jobs.spawn(self.clone().perform(job));
            }
            let changed = async {
                sleep_until(follow_at).await;
                catalog.changed().await
            };
            next = tokio::select! {
                Some(step) = steps.recv() => step,
                Some(done) = jobs.join_next() => done.expect("a job doesn't panic"),
                Some(touch) = touches.next() => touch,
                () = &mut start => {
                    is_current = true;
                    step(follow)
                }
                Ok(()) = changed, if is_current => {
                    follow_at = Instant::now() + FOLLOW_INTERVAL;
                    step(follow)
                }
                _ = turns.tick(), if is_current => Box::new(take_turn),
            };
        }
    }

    /// Waits for a current catalog. An outdated one would remove the placeholders of databases.
    async fn wait_for_catalog(&self) {
        loop {
            match self.catalog().describe(DEFAULT_DATABASE).await {
                Ok(_) if self.catalog().is_enabled_here() => return,
                Ok(_) => {
                    let why = DatabaseError::Disabled.to_string();
                    // If the queue is full, the next attempt reports it.
                    drop(
                        self.steps
                            .try_send(step(|names, _| names.report("", Some(why)))),
                    );
                }
                Err(error) => tracing::debug!(%error, "the mounted directory waits for a leader"),
            }
            sleep(TURN).await;
        }
    }

    /// Returns steps that touch the placeholder of each database that changes, because a cleanup by
    /// age would otherwise delete one that is in use. Any may have changed before the start.
    fn touches(&self) -> stream::BoxStream<'_, Step> {
        let next = move |(seen, earlier): (Option<_>, BTreeMap<_, _>)| async move {
            loop {
                sleep(seen.map_or(TURN, |_| TOUCH_INTERVAL)).await;
                let applied = self.admin.applied_index();
                // Without a leader, nothing changes, and the next turn tries again.
                if applied != seen
                    && let Ok(mut rows) = self.catalog().list().await
                {
                    rows.retain(|row| row.deleted_ms.is_none());
                    let now = rows.iter().map(|row| (row.id, row.clone())).collect();
                    rows.retain(|row| earlier.get(&row.id) != Some(row));
                    let changed = Vec::from_iter(rows.into_iter().map(|row| row.name));
                    return Some((step(move |names, _| touch(names, &changed)), (applied, now)));
                }
            }
        };
        stream::unfold((None, BTreeMap::new()), next).boxed()
    }

    /// Runs a job, and returns the step that takes in its result.
    async fn perform(self, job: Job) -> Step {
        let catalog = self.catalog();
        let (result, name) = match job {
            Job::Reserve(name) => (catalog.reserve(&name).await, name),
            Job::Release(name, id) => (catalog.delete_if(&name, id).await.map(|()| None), name),
            Job::Import(mut import) => {
                let outcome = import.run(catalog).await;
                return step(|names, rows| names.finish_import(rows, *import, outcome));
            }
        };
        Box::new(|names, rows| names.finish_reserving(rows, name, result))
    }
}

fn clean_up(names: &mut Names, _: &Rows) {
    if let Err(error) = remove_draft(&names.placeholders.path("")) {
        tracing::warn!(%error, "failed to delete the copy of an interrupted import");
    }
}

fn follow(names: &mut Names, rows: &Rows) {
    let error = names.follow(rows).err();
    names.report("", error.map(|error| error.to_string()));
}

fn touch(names: &mut Names, changed: &[String]) {
    let results = changed.iter().map(|name| names.touch(name));
    if let Err(error) = results.fold(Ok(()), Result::and) {
        tracing::warn!(%error, "failed to set the modification time of a placeholder");
    }
    names.has_touched = true;
}

fn take_turn(names: &mut Names, rows: &Rows) -> Vec<Job> {
    if names.has_problem("") {
        follow(names, rows);
    }
    if !names.has_scanned() {
        return Vec::new();
    }
    if let Err(error) = names.examine_settled(rows) {
        tracing::warn!(%error, "failed to follow the files of a mounted directory");
    }
    names.examine_changed(rows)
}
