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

use crate::machine::Member;
use sqlrep_core::{ClusterId, ReadBound, ReadLevel};
use sqlrep_env::{Actor, Executor};
use sqlrep_mirror::{Mirror, MirrorError, Source, SourceError};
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
pub(crate) struct MirrorStatus {
    index: AtomicU64,
    fails: AtomicBool,
}

impl MirrorStatus {
    /// Returns the metric values by name.
    pub(crate) fn metrics(&self) -> [(&'static str, u64); 2] {
        [
            ("mirror_applied_index", self.index.load(Ordering::Relaxed)),
            (
                "mirror_failing",
                u64::from(self.fails.load(Ordering::Relaxed)),
            ),
        ]
    }
}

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
    store: Arc<Store>,
    status: Arc<MirrorStatus>,
    /// The open mirror, and a pin on the state that it contains.
    mirror: Option<(Mirror, Option<Pin>)>,
    /// The last failure that was logged.
    failed: Option<String>,
}

impl MirrorWorker {
    /// Updates the mirror to the applied state. Returns whether that succeeded.
    fn catch_up(&mut self, cluster: ClusterId) -> bool {
        let updated = self.update(cluster);
        self.status.fails.store(updated.is_err(), Ordering::Relaxed);
        let path = self.path.display();
        let Err(error) = updated else {
            if self.failed.take().is_some() {
                tracing::warn!(%path, "the mirror is up to date again");
            }
            return true;
        };
        // Close the mirror, so that the next update reopens it and compares all of its pages.
        self.mirror = None;
        let why = error.to_string();
        if self.failed.as_ref() != Some(&why) {
            tracing::warn!(
                %path,
                error = %why,
                "failed to update the mirror; retrying every second"
            );
            self.failed = Some(why);
        }
        false
    }

    fn update(&mut self, cluster: ClusterId) -> Result<(), MirrorError> {
        let page_bytes = self.store.page_size().bytes();
        let (mut mirror, previous) = match self.mirror.take() {
            Some(open) => open,
            None => (
                Mirror::open(&self.path, &cluster.to_string(), page_bytes)?,
                None,
            ),
        };
        let newest = self.store.pin(PinKind::Sql);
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
        let index = newest.end().position.map_or(0, |position| position.index);
        self.status.index.store(index, Ordering::Relaxed);
        self.mirror = Some((mirror, Some(newest)));
        Ok(())
    }
}

/// Keeps the mirror at `path` up to date until the node stops.
pub(crate) async fn follow(
    member: Member,
    store: Arc<Store>,
    path: PathBuf,
    status: Arc<MirrorStatus>,
    executor: Arc<dyn Executor>,
) {
    let mut may_be_ahead = path.metadata().is_ok_and(|file| file.len() > 0);
    let worker = MirrorWorker {
        path,
        store,
        status,
        mirror: None,
        failed: None,
    };
    let worker = Actor::start(&*executor, "mirror", 1, worker);
    let mut applied = member.applied();
    loop {
        applied.borrow_and_update();
        let cluster = member.cluster();
        if cluster != ClusterId(0) {
            let is_trusted = member.status().out_of_service.is_none();
            may_be_ahead = !is_trusted || may_be_ahead && !has_caught_up(&member).await;
            if may_be_ahead {
                tokio::time::sleep(CATCH_UP_RETRY).await;
                continue;
            }
            if !run_update(&worker, cluster).await {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until this node has applied every entry that was committed before the call. Returns false
/// if that can't be confirmed in time, for example because there is no leader.
async fn has_caught_up(member: &Member) -> bool {
    let permit = member.permit(ReadLevel::Linearizable, ReadBound::default());
    Box::pin(permit).await.is_ok()
}

async fn run_update(worker: &Actor<MirrorWorker>, cluster: ClusterId) -> bool {
    let (sender, receiver) = oneshot::channel();
    let queued = worker.send(move |worker| {
        // The send fails only if the node is stopping.
        sender.send(worker.catch_up(cluster)).ok();
    });
    queued.is_ok() && receiver.await.unwrap_or(false)
}
