//! The leader's side of a claim on the writer, which is called a hold.
//!
//! ```text
//!   Reserve ─► write queue ─► earlier writes are applied ─► granted ─► Stage… ─► Commit
//!      └─────────── Release, or no call for the duration of the lease ─► the queue continues
//! ```
//!
//! The client's node keeps renewing the lease, so a node that has died blocks writes only briefly.
//!
//! Each call has its own task, so a Release can overtake the call that starts its hold. The leader
//! remembers such a Release, and that hold never starts.
//!
//! A hold is a locking transaction that runs no SQL. Its changes stay in the client until COMMIT,
//! so a node whose hold has ended obtains a new one and still tries to commit.

use super::GRACE;
use super::fence::Fence;
use super::placement::Tally;
use super::workers::PageWorkers;
use futures_util::FutureExt;
use sqlrep_core::{EntryId, LogIndex, ReserveOptions, Reserved, Step, WriteError};
use sqlrep_engine::WRITE_WAIT_MAX;
use sqlrep_engine::machine::{Machine, Member, ModeEpoch};
use sqlrep_engine::peer::{
    Chunk, CommitHeader, CommitTerms, HoldId, Progress, WriterCall, WriterResult, commit_key,
};
use sqlrep_engine::settings::SharedSettings;
use sqlrep_env::Lock;
use sqlrep_pages_wire::commit_time;
use sqlrep_sql::Reply;
use sqlrep_state_machine::messages::kept_reply;
use sqlrep_store::{Checksum, PageCount, Store};
use sqlrep_wal_sm::{PageChunk, PageCommit, StagedPages};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

/// Time after the last call at which a hold ends.
pub(super) const LEASE: Duration = Duration::from_secs(3);

/// Maximum time for which one call waits for the writer.
const POLL_MAX: Duration = Duration::from_millis(500);

/// Number of releases of unknown holds that are remembered.
const EARLY_RELEASES_MAX: usize = 1024;

const NOT_ACTIVE: &str =
    "the transaction was rejected: the program isn't the active instance of its singleton";

/// A commit whose pages are complete.
#[derive(Clone)]
pub(super) struct PendingCommit {
    pub(super) terms: CommitTerms,
    pub(super) pages: Arc<StagedPages>,
}

impl PendingCommit {
    /// Adds the pages to the epoch's next entry. The [`Fence`] keeps its generation from ending.
    fn run(&self, epoch: &mut ModeEpoch, settings: &SharedSettings, is_last: bool) -> Step<Reply> {
        let rejected = |what: &str| {
            let what = what.to_owned();
            Step::Refused(WriteError::Unsupported { what })
        };
        let ModeEpoch::Page(epoch) = epoch else {
            return rejected("pages can't be committed in statement mode");
        };
        if !self.terms.is_admitted(&settings.get()) {
            return rejected(NOT_ACTIVE);
        }
        let header = self.terms.header;
        // A chained commit's base may have no log entry yet, so only its checksum is compared.
        let base_index = if self.terms.is_chained {
            None
        } else {
            Some(header.base_index)
        };
        let commit = PageCommit {
            base_index,
            base_checksum: Checksum(header.base_checksum),
            count: PageCount(header.size),
        };
        match epoch.commit_pages(&commit, &self.pages) {
            // The stored reply tells a later settlement that the entry has further changes.
            Step::Executed { reply, .. } if !is_last => Step::Executed {
                key_reply: kept_reply(&reply),
                reply,
            },
            step => step,
        }
    }
}

/// Returns `wait`, plus the time that the size of `commits` may take.
pub(super) fn time_for(commits: &[PendingCommit], wait: Duration) -> Duration {
    commit_time(wait, commits.iter().map(|it| it.pages.bytes()).sum())
}

#[derive(Default)]
struct Holds(Lock<BTreeMap<HoldId, Hold>>);

/// The description of a client, and the name of its database unless that is the default one.
type Holder = (String, Option<String>);

/// Dropping a hold releases the writer and aborts its task.
struct Hold {
    holder: Holder,
    since: Instant,
    progress: watch::Receiver<WriterResult>,
    writer: Option<Reserved<Machine>>,
    staged: Option<StagedPages>,
    expires: Instant,
    task: JoinSet<()>,
}

impl Holds {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<HoldId, Hold>> {
        self.0.lock()
    }

    /// Extends the lease of a hold, and calls `access` with the hold.
    fn renew<T>(&self, id: HoldId, access: impl FnOnce(&mut Hold) -> T) -> Result<T, WriteError> {
        let mut holds = self.lock();
        let hold = holds.get_mut(&id).ok_or(WriteError::NotDone)?;
        hold.expires = Instant::now() + LEASE;
        Ok(access(hold))
    }

    fn remove(&self, id: HoldId) -> Option<Hold> {
        self.lock().remove(&id)
    }
}

/// The task of a hold, which waits for the writer and enforces the lease.
struct HoldTask {
    id: HoldId,
    client: String,
    reclaims: bool,
    holds: Weak<Holds>,
    member: Member,
    store: Arc<Store>,
    progress: watch::Sender<WriterResult>,
}

impl HoldTask {
    async fn run(self) {
        let reserve = async {
            let granted = Box::pin(self.reserve()).await;
            self.progress.send_modify(|progress| *progress = granted);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = self.wait_until_expired() => {}
            () = reserve => {}
        }
        let expired = self.holds.upgrade().and_then(|holds| holds.remove(self.id));
        if expired.is_some_and(|hold| hold.writer.is_some()) {
            let client = &self.client;
            tracing::warn!(%client, "released the writer, because its client's node is silent");
        }
    }

    async fn reserve(&self) -> WriterResult {
        // The lease limits the wait.
        let mut options = ReserveOptions::new(Duration::MAX);
        options.interactive = false;
        // The client's reads have their own permits, and its commit confirms the leadership.
        options.trusts_lease = true;
        options.grace = GRACE;
        options.reclaims = self.reclaims;
        options.client.clone_from(&self.client);
        let on_busy = || self.progress.send_modify(|now| *now = Ok(Progress::Queued));
        let mut writer = self.member.reserve_notifying(options, on_busy).await?;
        writer.wait_for_base().await?;
        let newest = self.store.committed();
        let holds = self.holds.upgrade().ok_or(WriteError::Stopped)?;
        let mut holds = holds.lock();
        holds.get_mut(&self.id).ok_or(WriteError::NotDone)?.writer = Some(writer);
        Ok(Progress::Granted {
            index: LogIndex(newest.position.map_or(0, |position| position.index)),
            checksum: newest.checksum.0,
        })
    }

    async fn wait_until_expired(&self) {
        let expires = || Some(self.holds.upgrade()?.lock().get(&self.id)?.expires);
        while let Some(expires) = expires().filter(|expires| *expires > Instant::now()) {
            sleep_until(expires).await;
        }
    }
}

/// Serves the claims on the writers of all databases while this node is the leader.
pub struct HoldService {
    workers: Arc<PageWorkers>,
    holds: Arc<Holds>,
    /// Accessed only while `holds` is locked.
    early_releases: Lock<VecDeque<HoldId>>,
    settings: SharedSettings,
    fence: Arc<Fence>,
    pub(super) tally: Tally,
}

impl HoldService {
    pub(super) fn new(
        workers: Arc<PageWorkers>,
        settings: SharedSettings,
        fence: Arc<Fence>,
    ) -> Self {
        Self {
            fence,
            settings,
            workers,
            holds: Arc::default(),
            early_releases: Lock::default(),
            tally: Tally::default(),
        }
    }

    /// Serves a call as the leader. A new hold is for the database of `member` and `store`.
    pub async fn serve(
        &self,
        member: &Member,
        store: &Arc<Store>,
        call: WriterCall,
    ) -> WriterResult {
        let reclaims = matches!(call, WriterCall::Reclaim { .. });
        match call {
            WriterCall::Reserve { hold, client } | WriterCall::Reclaim { hold, client } => {
                self.start_hold((member, store), hold, client, reclaims);
                self.wait_for_hold(hold, |now| now != Progress::Waiting)
                    .await
            }
            WriterCall::Renew { hold } => {
                self.check_reservation(hold)?;
                let is_granted = |now| matches!(now, Progress::Granted { .. });
                self.wait_for_hold(hold, is_granted).await
            }
            WriterCall::Release { hold } => {
                if let Some(mut hold) = self.release(hold) {
                    // The task owns the position in the queue.
                    hold.task.shutdown().await;
                }
                Ok(Progress::Released)
            }
            WriterCall::Stage { hold, chunks } => {
                let staged = self.stage_chunks(hold, chunks).await?;
                self.holds.renew(hold, |hold| {
                    hold.staged = Some(staged);
                    hold.progress.borrow().clone()
                })?
            }
            WriterCall::Commit {
                hold,
                chunks,
                commit,
            } => {
                self.commit_one((member, store), hold, chunks, (commit, None))
                    .await
            }
            WriterCall::FencedCommit {
                hold,
                chunks,
                commit,
                generation,
            } => {
                self.commit_one((member, store), hold, chunks, (commit, Some(generation)))
                    .await
            }
            WriterCall::CommitChain {
                hold,
                commits,
                next,
            } => {
                let chain = self.stage_commits(hold, commits).await?;
                let (at, count) = self.commit_hold((member, store), hold, chain, next).await?;
                Ok(Progress::CommittedChain(at, count))
            }
        }
    }

    async fn commit_one(
        &self,
        database: (&Member, &Arc<Store>),
        id: HoldId,
        chunks: Vec<Chunk>,
        (header, generation): (CommitHeader, Option<u64>),
    ) -> WriterResult {
        let terms = CommitTerms {
            header,
            generation,
            is_chained: false,
        };
        let chain = self.stage_commits(id, vec![(terms, chunks)]).await?;
        let (at, _) = self.commit_hold(database, id, chain, None).await?;
        Ok(Progress::Committed(at))
    }

    /// Returns the ID, the client and the age of each hold, and whether it has the writer.
    pub fn list(&self) -> Vec<(HoldId, Holder, Duration, bool)> {
        let describe = |(id, hold): (&HoldId, &Hold)| {
            let has_writer = hold.writer.is_some();
            (*id, hold.holder.clone(), hold.since.elapsed(), has_writer)
        };
        self.holds.lock().iter().map(describe).collect()
    }

    /// Ends a hold, as if its lease had expired. Returns false if it has ended already.
    pub fn revoke(&self, id: HoldId) -> bool {
        self.holds.remove(id).is_some()
    }

    /// Fails if a hold has lost the writer, as to a load or a change of the settings. The hold
    /// stays, so that its node doesn't give up before it can reclaim the writer from a new leader.
    fn check_reservation(&self, id: HoldId) -> Result<(), WriteError> {
        let lost = |hold: &mut Hold| hold.writer.as_mut()?.lost().now_or_never();
        self.holds.renew(id, lost)?.map_or(Ok(()), Err)
    }

    /// Removes a hold, or keeps it from starting.
    fn release(&self, id: HoldId) -> Option<Hold> {
        let mut holds = self.holds.lock();
        let hold = holds.remove(&id);
        if hold.is_none() {
            let mut early = self.early_releases.lock();
            early.truncate(EARLY_RELEASES_MAX - 1);
            early.push_front(id);
        }
        hold
    }

    fn start_hold(
        &self,
        (member, store): (&Member, &Arc<Store>),
        id: HoldId,
        client: String,
        reclaims: bool,
    ) {
        let (sender, progress) = watch::channel(Ok(Progress::Waiting));
        let task = HoldTask {
            id,
            client: client.clone(),
            reclaims,
            holds: Arc::downgrade(&self.holds),
            member: member.clone(),
            store: store.clone(),
            progress: sender,
        };
        let mut hold = Hold {
            holder: (client, sqlrep_engine::machine::database_name(member)),
            since: Instant::now(),
            progress,
            writer: None,
            staged: None,
            expires: Instant::now() + LEASE,
            task: JoinSet::new(),
        };
        // The lock keeps the task from looking for the hold before it has been inserted.
        let mut holds = self.holds.lock();
        if !self.early_releases.lock().contains(&id) {
            hold.task.spawn(task.run());
            holds.insert(id, hold);
        }
    }

    async fn wait_for_hold(&self, id: HoldId, is_due: fn(Progress) -> bool) -> WriterResult {
        let mut progress = self.holds.renew(id, |hold| hold.progress.clone())?;
        let due = progress.wait_for(|now| now.as_ref().map_or(true, |now| is_due(*now)));
        if let Ok(Err(_)) = timeout(POLL_MAX, due).await {
            return Err(WriteError::NotDone);
        }
        let progress = progress.borrow().clone();
        progress.inspect_err(|_| drop(self.holds.remove(id)))
    }

    /// Takes the pages that a hold has received, and adds `chunks` to them. If this call fails or
    /// is cancelled, the hold lacks page 1 and can't commit.
    async fn stage_chunks(
        &self,
        id: HoldId,
        chunks: Vec<Chunk>,
    ) -> Result<StagedPages, WriteError> {
        let mut staged = self.holds.renew(id, |hold| hold.staged.take())?;
        for (numbers, images) in chunks {
            let chunk = PageChunk { numbers, images };
            staged = Some(self.workers.stage_pages(staged, chunk).await?);
        }
        staged.ok_or(WriteError::NotDone)
    }

    async fn stage_commits(
        &self,
        id: HoldId,
        commits: Vec<(CommitTerms, Vec<Chunk>)>,
    ) -> Result<Vec<PendingCommit>, WriteError> {
        let mut chain = Vec::new();
        for (terms, chunks) in commits {
            let pages = Arc::new(self.stage_chunks(id, chunks).await?);
            chain.push(PendingCommit { terms, pages });
        }
        Ok(chain)
    }

    /// See [`WriterCall::CommitChain`]. Returns the entry, and the number of commits that it has.
    pub(super) async fn commit_hold(
        &self,
        database: (&Member, &Arc<Store>),
        id: HoldId,
        chain: Vec<PendingCommit>,
        next: Option<(HoldId, String)>,
    ) -> Result<(EntryId, usize), WriteError> {
        // The claim's keeper has just been aborted. Aborting this task in the same step would make
        // tokio wake another thread for it.
        let (writer, _task) = (self.holds.remove(id).map(|hold| (hold.writer, hold.task)))
            .ok_or(WriteError::NotDone)?;
        let mut writer = writer.ok_or(WriteError::NotDone)?;
        if let Some((next, client)) = next {
            self.start_hold(database, next, client, true);
            tokio::select! {
                biased;
                error = writer.lost() => return Err(error),
                // If the queue is full, the successor's node asks again.
                _ = self.wait_for_hold(next, |now| now != Progress::Waiting) => {}
            }
        }
        (self.tally).add(chain.iter().filter_map(|it| it.terms.generation));
        let generations = chain.iter().filter_map(|it| it.terms.generation).collect();
        let guards = tokio::select! {
            biased;
            guards = self.fence.enter(generations) => guards,
            error = writer.lost() => return Err(error),
        };
        let (count, wait_max) = (chain.len(), time_for(&chain, WRITE_WAIT_MAX));
        let jobs = Vec::from_iter((1..).zip(chain).map(|(number, commit)| {
            let (settings, header) = (self.settings.clone(), commit.terms.header);
            let job = move |epoch: &mut ModeEpoch| commit.run(epoch, &settings, number == count);
            (job, commit_key(header.key, header.base_index))
        }));
        Box::pin(writer.commit_chain(jobs, guards, wait_max)).await
    }
}
