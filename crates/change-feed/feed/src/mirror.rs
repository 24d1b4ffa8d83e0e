//! Implements `--mirror`: an ordinary SQLite file that follows this node's applied state, for
//! applications that read it directly.
//!
//! ```text
//!   entry applied ─► follow ─► MirrorWorker (diffs two pins on its own thread) ─► Mirror::update
//! ```
//!
//! # Invariants
//!
//! 1. Nothing waits for the mirror. Its pin is revoked like any reader's when memory runs out, and
//!    the next update then compares the whole file.
//! 2. While this node is quarantined, the mirror is not updated.
//! 3. The mirror never returns to an earlier state. After a start or a repair, the file may be
//!    ahead of this node, so it is not updated until the node has applied every committed entry.

use sqlrep_core::{ClusterId, ReadBound, ReadLevel, Retry};
use sqlrep_engine::machine::Member;
use sqlrep_env::{Actor, Executor};
use sqlrep_mirror::{Mirror, MirrorError, Source, SourceError};
use sqlrep_service::catalog::DatabaseError;
use sqlrep_store::{PageNumber, Pin, PinKind, Store, page_hash};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;

/// Minimum interval between updates. Entries applied within it are batched into one update.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Interval between attempts to update a failing mirror.
const RETRY: Duration = Duration::from_secs(1);

/// Interval between attempts to confirm that this node has caught up.
const CATCH_UP_RETRY: Duration = Duration::from_millis(100);

/// The status of the mirror, for metrics.
#[derive(Default)]
pub struct MirrorStatus {
    index: AtomicU64,
    fails: AtomicBool,
}

impl MirrorStatus {
    /// Returns the metric values by name, for the mirror that is in the worst state.
    pub fn metrics(all: &[Arc<Self>]) -> Option<[(&'static str, u64); 2]> {
        let index = all
            .iter()
            .map(|it| it.index.load(Ordering::Relaxed))
            .min()?;
        let fails = all.iter().any(|it| it.fails.load(Ordering::Relaxed));
        Some([
            ("mirror_applied_index", index),
            ("mirror_failing", fails.into()),
        ])
    }
}

/// The database of a mirror. A further one is found again when its member is no longer bound.
pub type Mirrored = (Member, Arc<Store>);

/// Exposes a pinned applied state as the source of a mirror.
struct Pinned<'a>(&'a Pin);

fn number(page: u32) -> Result<PageNumber, SourceError> {
    PageNumber::new(page).ok_or_else(|| "page numbers start at 1".into())
}

impl Source for Pinned<'_> {
    fn pages(&self) -> u32 {
        self.0.end().pages.0
    }

    fn read(&self, page: u32, into: &mut [u8]) -> Result<(), SourceError> {
        Ok(self.0.read(number(page)?, 0, into)?)
    }

    fn equals(&self, page: u32, image: &[u8]) -> Result<bool, SourceError> {
        let page = number(page)?;
        Ok(self.0.hash(page)? == page_hash(page, image))
    }
}

/// The worker that owns the mirror file.
struct MirrorWorker {
    path: PathBuf,
    status: Arc<MirrorStatus>,
    /// The open mirror, and a pin on the state that it contains.
    mirror: Option<(Mirror, Option<Pin>)>,
    /// The last failure that was logged.
    failed: Option<String>,
}

impl MirrorWorker {
    /// Updates the mirror to `newest`, which includes the entry `index`. Returns whether that
    /// succeeded.
    fn catch_up(&mut self, cluster: ClusterId, newest: Pin, index: u64) -> bool {
        let index = newest
            .end()
            .position
            .map_or(index, |own| own.index.max(index));
        if let Err(error) = self.update(cluster, newest) {
            self.fail(error.to_string());
            return false;
        }
        self.status.index.store(index, Ordering::Relaxed);
        self.status.fails.store(false, Ordering::Relaxed);
        if self.failed.take().is_some() {
            tracing::info!(path = %self.path.display(), "the mirror is up to date again");
        }
        true
    }

    fn fail(&mut self, why: String) {
        self.status.fails.store(true, Ordering::Relaxed);
        let path = self.path.display();
        // Close the mirror, so that the next update reopens it and compares all of its pages.
        self.mirror = None;
        if self.failed.as_ref() != Some(&why) {
            tracing::warn!(
                %path,
                error = %why,
                "failed to update the mirror; retrying every second"
            );
            self.failed = Some(why);
        }
    }

    fn update(&mut self, cluster: ClusterId, newest: Pin) -> Result<(), MirrorError> {
        let page_bytes = newest.page_size().bytes();
        let (mut mirror, previous) = match self.mirror.take() {
            Some(open) => open,
            None => (
                Mirror::open(&self.path, &cluster.to_string(), page_bytes)?,
                None,
            ),
        };
        let changed = previous.and_then(|previous| newest.changed_since(&previous));
        if changed.as_ref().is_none_or(|changed| !changed.is_empty()) {
            let changed: Option<Vec<u32>> =
                changed.map(|pages| pages.into_iter().map(PageNumber::get).collect());
            if mirror.update(&Pinned(&newest), changed.as_deref())? {
                let path = self.path.display();
                tracing::warn!(
                    %path,
                    "another process wrote to the mirror; its changes were overwritten"
                );
            }
        }
        self.mirror = Some((mirror, Some(newest)));
        Ok(())
    }
}

/// Keeps the mirror at `path` up to date with the database that `find` returns, until the node
/// stops.
pub async fn follow<F: Future<Output = Result<Mirrored, DatabaseError>>>(
    find: impl Fn() -> F,
    path: PathBuf,
    status: Arc<MirrorStatus>,
    executor: Arc<dyn Executor>,
) {
    let mut may_be_ahead = path.metadata().is_ok_and(|file| file.len() > 0);
    let worker = MirrorWorker {
        path,
        status,
        mirror: None,
        failed: None,
    };
    let worker = Actor::start(&*executor, "mirror", 1, worker);
    loop {
        match find().await {
            Ok(database) => follow_database(&worker, database, may_be_ahead).await,
            Err(error) if error.retry() == Retry::Useless => {
                call(&worker, move |worker| worker.fail(error.to_string())).await;
                tokio::time::sleep(RETRY).await;
            }
            Err(_) => tokio::time::sleep(CATCH_UP_RETRY).await,
        }
        may_be_ahead = true;
        // Another database can have the same schema cookie, so readers must be told anew.
        call(&worker, |worker| worker.mirror = None).await;
    }
}

/// Updates the mirror until the database loses its name or a snapshot replaces its store.
async fn follow_database(
    worker: &Actor<MirrorWorker>,
    (member, store): Mirrored,
    mut may_be_ahead: bool,
) {
    let mut applied = member.applied();
    loop {
        let index = applied.borrow_and_update().map_or(0, |entry| entry.index.0);
        if !member.is_bound() {
            return;
        }
        let cluster = member.cluster();
        if cluster != ClusterId(0) {
            let is_trusted = member.status().out_of_service.is_none();
            may_be_ahead = !is_trusted || may_be_ahead && !has_caught_up(&member).await;
            if may_be_ahead {
                tokio::time::sleep(CATCH_UP_RETRY).await;
                continue;
            }
            let (member, store) = (member.clone(), store.clone());
            let update = move |worker: &mut MirrorWorker| {
                let newest = store.pin(PinKind::Sql);
                // The store of a purged or replaced database may no longer have its contents.
                !member.is_bound() || worker.catch_up(cluster, newest, index)
            };
            if call(worker, update).await != Some(true) {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
        if applied.changed().await.is_err() {
            // The node is stopping.
            return std::future::pending().await;
        }
    }
}

/// Waits until this node has applied every entry that was committed before the call. Returns false
/// if that can't be confirmed in time, for example because there is no leader.
async fn has_caught_up(member: &Member) -> bool {
    let permit = member.permit(ReadLevel::Linearizable, ReadBound::default());
    Box::pin(permit).await.is_ok()
}

/// Runs `work` on the worker. Returns `None` if the node is stopping.
async fn call<T: Send + 'static>(
    worker: &Actor<MirrorWorker>,
    work: impl FnOnce(&mut MirrorWorker) -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    let queued = worker.send(move |worker| {
        // The send fails only if the node is stopping.
        sender.send(work(worker)).ok();
    });
    queued.ok()?;
    receiver.await.ok()
}
