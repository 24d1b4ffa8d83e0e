//! `--backup`: the cluster keeps a copy of itself outside of it, from which any minute comes back.
//!
//! ```text
//!   every node:  an entry is applied ─► Tracker: which pages changed behind which index
//!   the leader:  Copy: pages changed behind the last stored index ─► a file      beside it, one at a time: merging, snapshots, Prover
//!   the others:  ask the leader how far it is
//! ```
//!
//! Invariant 1: nothing in the cluster waits for the place, and an outage takes no disk: once it is back, what has changed meanwhile is
//! stored in one file.
//! Invariant 2: from when a node doesn't trust its state, it stores nothing of it.
//! Invariant 3: changes are appended only to a state that this cluster had, as proven by its checksum.
//! Otherwise a snapshot starts a new chain, and only a leader that a majority has confirmed stores it.
//! Invariant 4: nothing is written to or deleted from another owner's destination without permission.
//! Invariant 5: while the chain is known to be broken, no log entry is reported as backed up.
//!
//! All of it runs on a thread of its own.

mod ask;
mod authority;
mod changes;
mod copy;
mod lineage;
mod proof;
mod scheduled;
mod shared;
mod tracker;
mod upload;

pub use lineage::Lineage;
pub(crate) use shared::Shared;
pub(crate) use tracker::Tracker;

use crate::machine::Member;
use crate::peer::{self, Answer, Ask};
use sqlrep_backup::{Levels, Owner, Store};
use sqlrep_core::LogIndex;
use sqlrep_env::{Actor, Clock, Env};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// Entries that are applied within this time are looked at together.
const GATHER: Duration = Duration::from_millis(50);

/// Between two attempts at a place that fails.
const AGAIN_MIN: Duration = Duration::from_millis(100);
const AGAIN_MAX: Duration = Duration::from_secs(10);

/// How long a follower's question waits for news.
const LISTEN: Duration = Duration::from_secs(30);

/// How long an answer may take beyond that.
const GRACE: Duration = Duration::from_secs(1);

/// Where a cluster's copy is, and how it is kept. The same on all nodes.
#[derive(Clone, Debug)]
pub struct ContinuousBackup {
    /// The place, in Litestream's layout.
    pub store: Arc<dyn Store>,
    /// The shortest time between two uploads; the first one after a quiet time doesn't wait.
    pub interval: Duration,
    /// When files are merged and removed, and how often the whole database is stored.
    pub levels: Levels,
    /// How often the newest state is read back and compared. None: never.
    pub prove: Option<Duration>,
}

/// Follows the cluster, and uploads while this node leads.
pub(crate) struct Keeper {
    pub(crate) member: Member,
    pub(crate) backup: ContinuousBackup,
    /// Owners whose backup the operator allows this cluster to replace.
    pub(crate) takeover: Vec<Owner>,
    pub(crate) tracker: Arc<Tracker>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) env: Env,
}

/// The thread of a keeper. Dropping it ends that soon.
pub(crate) struct Running {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Running {
    /// Starts the thread.
    pub(crate) fn start(keeper: Keeper) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        if keeper.backup.store.is_inline() {
            tokio::spawn(async move {
                tokio::select! {
                    _ = stopped => {}
                    _ = keeper.run() => {}
                }
                // The receiver is gone if the node was dropped.
                end.send(()).ok();
            });
            return Self { stop, ended };
        }
        let worker = Actor::start(&*keeper.env.executor.clone(), "backup", 1, ());
        let queued = worker.send(move |()| {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(async {
                    tokio::select! {
                        _ = stopped => {}
                        _ = keeper.run() => {}
                    }
                }),
                Err(error) => tracing::error!(%error, "there is no backup: no thread can be had"),
            }
            // Nobody waits for it if the node was dropped.
            end.send(()).ok();
        });
        assert_eq!(queued, Ok(()), "the worker was just started");
        Self { stop, ended }
    }

    /// Ends it, and waits until nothing of the node is read any more.
    pub(crate) async fn end(self) {
        drop(self.stop);
        self.ended.await.ok();
    }
}

impl Keeper {
    async fn run(self) -> Infallible {
        let follow = follow(
            self.member.clone(),
            self.tracker.clone(),
            self.shared.clone(),
            self.env.clock.clone(),
        );
        tokio::spawn(follow);
        if !self.takeover.is_empty() {
            tokio::spawn(authority::publish_takeover(
                self.member.clone(),
                self.backup.store.clone(),
                self.takeover.clone(),
            ));
        }
        loop {
            match self.member.leadership() {
                Ok(leadership) => tokio::select! {
                    biased;
                    () = leadership.lost() => {}
                    never = self.lead() => match never {},
                },
                Err(_) => tokio::select! {
                    () = self.listen() => {}
                    () = self.elected() => {}
                },
            }
        }
    }

    /// Returns once this node leads: its first entry is applied then.
    async fn elected(&self) {
        let mut applied = self.member.applied();
        while self.member.leadership().is_err() {
            if let Ok(Err(_)) = timeout(AGAIN_MAX, applied.changed()).await {
                std::future::pending().await
            }
        }
    }

    /// Learns from the leader how far the backup is.
    async fn listen(&self) {
        let Ok(leader) = self.member.leader(LISTEN).await else {
            return;
        };
        if leader == self.member.status().node {
            // It has just been elected.
            return sleep(GATHER).await;
        }
        let next = self.shared.index().map_or(1, |index| index.0 + 1);
        let ask = Ask::BackedUp {
            // What failed may be well by now.
            index: LogIndex(if self.shared.is_failing() { 0 } else { next }),
            in_a_hurry: false,
            wait_max: LISTEN,
        };
        let failing = match peer::ask(&self.member, leader, &ask, LISTEN + GRACE).await {
            Ok(Answer::BackedUp(status)) => {
                let is_news = status.index >= Some(LogIndex(next));
                if let Some(index) = status.index {
                    self.tracker.remember_index(index.0);
                }
                self.shared.change(|own| *own = status);
                return sleep(if is_news { GATHER } else { GRACE }).await;
            }
            Ok(_) => format!("the leader, node {}, has no --backup", leader.name()),
            Err(error) => error.to_string(),
        };
        self.shared.change(|status| status.failing = Some(failing));
        sleep(AGAIN_MAX).await;
    }
}

/// Has the tracker look whenever something was applied, so that it never holds an old state for long.
async fn follow(member: Member, tracker: Arc<Tracker>, shared: Arc<Shared>, clock: Arc<dyn Clock>) {
    let mut applied = member.applied();
    while applied.changed().await.is_ok() {
        let last = applied.borrow_and_update().map(|last| last.index);
        shared.follows(last, clock.wall().0);
        tracker.since(None);
        sleep(GATHER).await;
    }
}
