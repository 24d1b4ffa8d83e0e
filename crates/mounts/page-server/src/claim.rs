//! A connection's claim on the cluster's writer, which ends when the client's time is up.
//!
//! A client that is suspended in the queue still gets its turn, and keeps the writer like an idle
//! one. A client whose time is up learns that from its next report of work. If anything else has
//! been written by then, its transaction fails when SQLite next writes a page.

use super::chain::Chain;
use super::hold_client::{HoldClient, Wait};
use super::keeper::Keeper;
use super::line::{Line, Turn};
use super::socket::PageServiceOptions;
use super::state::Mounts;
use sqlrep_core::{NodeId, PLACE_KEPT, WriteError};
use sqlrep_env::Lock;
use sqlrep_pages_wire::{Failure, FailureKind, Hello, OFFER_TIME};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Maximum number of characters of a program's name in the status and the log.
const PROGRAM_CHARS_MAX: usize = 64;

/// The process at the other end of a connection.
pub(super) struct Client {
    process: u32,
    generation: Option<u64>,
    pub(super) description: String,
    /// Maximum time for which a request waits for a leader.
    pub(super) wait_max: Duration,
}

impl Client {
    pub(super) fn new(hello: &Hello, generation: Option<u64>, node: NodeId) -> Self {
        let printable = hello.program.chars().filter(|it| !it.is_control());
        let program: String = printable.take(PROGRAM_CHARS_MAX).collect();
        let (process, node) = (hello.process, node.name());
        Self {
            process,
            generation,
            description: format!("process {process} ({program}) on node {node}"),
            // Even a healthy cluster needs some time to respond.
            wait_max: Duration::from_millis(hello.wait_ms.max(1000).into()),
        }
    }
}

pub(super) struct Claim {
    mounts: Arc<Mounts>,
    client: Arc<Client>,
    line: Arc<Line>,
    /// Present while the claim waits in its line.
    coming_turn: Option<oneshot::Receiver<Turn>>,
    /// The task that enforces the time limit can take the turn away.
    turn: Arc<Lock<Option<Turn>>>,
    kept: Option<Kept>,
    /// Whether the claim outlasts its commits.
    is_exclusive: bool,
    /// Present from the first attempt until the claim has the writer.
    attempts: Option<Attempts>,
}

/// A series of attempts to obtain the writer, which keep their place in the line.
#[derive(Clone, Copy)]
struct Attempts {
    began: Instant,
    /// When the last attempt left the line.
    left: Instant,
}

/// The time until which the client may keep the writer, and the task that enforces it.
struct Kept {
    until: Arc<Lock<Instant>>,
    /// The time that a report of work gives the client, and the latest time that it can reach.
    extension: (Duration, Instant),
    /// Whether the client has been told that it has the writer.
    is_in_use: bool,
    keeper: Keeper,
}

/// Returns the end of a time limit that begins now. The options can have any value.
fn after(limit: Duration) -> Instant {
    Instant::now() + limit.min(Duration::from_secs(u32::MAX.into()))
}

/// Waits for a time that may be postponed meanwhile.
async fn reach(time: &Lock<Instant>) {
    let pending = || Some(*time.lock()).filter(|time| Instant::now() < *time);
    while let Some(time) = pending() {
        sleep_until(time).await;
    }
}

impl Claim {
    pub(super) fn new(mounts: Arc<Mounts>, client: Arc<Client>) -> Self {
        Self {
            line: Arc::default(),
            coming_turn: None,
            turn: Arc::default(),
            mounts,
            client,
            kept: None,
            is_exclusive: false,
            attempts: None,
        }
    }

    /// Chooses the line that the claim joins next. Without a `shared` one, it has its own.
    pub(super) fn choose_line(&mut self, shared: Option<&Arc<Line>>) {
        self.line = shared.cloned().unwrap_or_default();
    }

    /// Returns the generation of the singleton that the client belongs to.
    pub(super) fn generation(&self) -> Option<u64> {
        self.client.generation
    }

    /// Returns whether the claim has the writer, as far as this node knows.
    pub(super) fn has_writer(&self) -> bool {
        let until = self.kept.as_ref().map(|kept| *kept.until.lock());
        until.is_some_and(|until| Instant::now() < until)
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Makes the claim outlast its commits, until it is released. The caller must wait next.
    pub(super) fn make_exclusive(&mut self) -> Result<(), Failure> {
        let settings = self.mounts.storage.settings.get();
        // It would block the active instance for good.
        if (self.generation()).is_some_and(|generation| !settings.has_generation(generation)) {
            let message = "the lock was rejected: the program isn't the active instance of its \
                           singleton";
            return Err(Failure::new(FailureKind::Rejected, message));
        }
        self.is_exclusive = true;
        Ok(())
    }

    /// Postpones the time limit of a client that is working, unless it has been reached.
    pub(super) fn extend(&self) {
        if let Some(kept) = &self.kept {
            let (mut until, (limit, latest)) = (kept.until.lock(), kept.extension);
            if Instant::now() < *until {
                *until = after(limit).min(latest);
            }
        }
    }

    /// Prevents the hold from reaching its time limit. Returns false if the claim doesn't have the
    /// writer. Otherwise the caller must keep or release the writer next.
    pub(super) fn cancel_limit(&mut self) -> bool {
        // The keeper runs on another thread, so the time alone doesn't show whether it has ended.
        self.has_writer() && self.kept.as_ref().is_some_and(|kept| kept.keeper.cancel())
    }

    /// Turns an offer of the writer into its use. Returns false if the claim has neither.
    pub(super) fn accept_offer(&mut self, options: &PageServiceOptions) -> bool {
        if self.kept.as_ref().is_some_and(|kept| kept.is_in_use) {
            return self.has_writer() && self.turn.lock().is_some();
        }
        let has_offer = self.cancel_limit();
        if has_offer {
            self.grant(options);
        }
        has_offer
    }

    /// Returns the commits that the client's turn follows.
    pub(super) fn chain(&self) -> Option<Arc<Chain>> {
        self.turn.lock().as_ref()?.chain.clone()
    }

    /// Waits until the commits that the client's turn follows are decided.
    pub(super) async fn finish_chain(&self) {
        if let Some(chain) = self.chain() {
            chain.finish().await;
        }
    }

    fn hold(&self) -> Option<Arc<HoldClient>> {
        Some(self.turn.lock().as_ref()?.hold.clone())
    }

    /// Joins the queue if necessary, and waits for the writer. While another transaction is ahead,
    /// a call may return early, and the next call must follow promptly.
    ///
    /// This method is cancel safe. After an error, the caller must release the claim.
    pub(super) async fn wait(&mut self, deadline: Instant) -> Result<Wait, WriteError> {
        if self.is_exclusive {
            self.stop_keeping();
        } else if self.kept.is_some() {
            self.leave();
        }
        if self.join_line() {
            return Ok(Wait::Queued);
        }
        self.wait_for_turn().await;
        if self.is_exclusive {
            self.finish_chain().await;
            if let Some(turn) = self.turn.lock().as_mut() {
                turn.chain = None;
            }
        }
        match self.chain() {
            Some(_) => Ok(Wait::Passed),
            None => self.hold().ok_or(WriteError::NotDone)?.wait(deadline).await,
        }
    }

    /// Joins the line, unless the claim is in it. Returns whether it has joined after others.
    fn join_line(&mut self) -> bool {
        if self.coming_turn.is_some() || self.turn.lock().is_some() {
            return false;
        }
        let now = Instant::now();
        let retried = self.attempts.filter(|it| now - it.left <= PLACE_KEPT);
        let began = retried.map_or(now, |it| it.began);
        self.attempts = Some(Attempts { began, left: now });
        match self.line.join(&self.mounts, began) {
            Ok(turn) => self.begin_turn(turn),
            Err(coming) => self.coming_turn = Some(coming),
        }
        self.coming_turn.is_some()
    }

    async fn wait_for_turn(&mut self) {
        if let Some(coming) = &mut self.coming_turn {
            let turn = coming
                .await
                .expect("a line drops only the entries that are closed");
            self.coming_turn = None;
            self.begin_turn(turn);
        }
    }

    fn begin_turn(&self, turn: Turn) {
        turn.hold.client.lock().clone_from(&self.client.description);
        *self.turn.lock() = Some(turn);
    }

    /// Keeps the writer for a client that is told that it has it.
    pub(super) fn grant(&mut self, options: &PageServiceOptions) {
        self.keep(options.writer_timeout, options.working_timeout, true);
    }

    /// Keeps the writer without a time limit.
    pub(super) fn keep_exclusively(&mut self) {
        self.keep(Duration::MAX, Duration::MAX, true);
    }

    /// Gives an exclusive claim its turn back after a commit.
    pub(super) fn resume(&mut self, turn: Turn) {
        self.begin_turn(turn);
        self.keep_exclusively();
    }

    /// Keeps the writer briefly, for a client that may begin again.
    pub(super) fn offer(&mut self) {
        self.keep(OFFER_TIME, Duration::ZERO, false);
    }

    /// Keeps the writer for `limit` from now on, which work can extend up to `total`. If
    /// `is_in_use`, reaching the limit is reported.
    fn keep(&mut self, limit: Duration, total: Duration, is_in_use: bool) {
        (self.kept, self.attempts) = (None, None);
        let (hold, chain, turn) = (self.hold(), self.chain(), self.turn.clone());
        let (since, until) = (Instant::now(), Arc::new(Lock::new(after(limit))));
        let (end, latest) = (until.clone(), after(limit.max(total)));
        let (mounts, client) = (self.mounts.clone(), self.client.clone());
        let process = client.process.into();
        mounts.node.writer_process.store(process, Ordering::Relaxed);
        let generation =
            (client.generation).filter(|it| mounts.storage.settings.get().has_generation(*it));
        let is_exclusive = self.is_exclusive;
        let keeper = Keeper::spawn(Box::pin(async move {
            let keep = async {
                if let Some(chain) = chain {
                    chain.decided().await;
                }
                if let Some(hold) = hold {
                    hold.keep(latest).await;
                }
            };
            // If the hold ends early, the commit obtains the writer again.
            let has_ended = tokio::select! {
                biased;
                () = keep => true,
                () = reach(&end) => false,
                // A frozen instance of a singleton must not block its successor.
                () = mounts.wait_for_end_of(generation) => true,
                // Nor may a hung disk block the other nodes. An exclusive client needs no board to
                // continue, and its cache depends on the hold.
                () = mounts.reader.boards.wait_until_hung(), if !is_exclusive => true,
            };
            if is_in_use && !has_ended {
                mounts.node.writer_timeouts.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(
                    client = %client.description,
                    ?limit,
                    held = ?since.elapsed(),
                    "took the writer from a transaction that was idle or open for too long; \
                     --mount-writer-timeout sets another limit"
                );
            }
            mounts.forget_writer_process(&client);
            let turn = turn.lock().take();
            drop(turn);
        }));
        self.kept = Some(Kept {
            until,
            extension: (limit, latest),
            is_in_use,
            keeper,
        });
    }

    /// Takes the turn, whose hold is no longer renewed. Waits for it if the client has lost it.
    pub(super) async fn take_for_commit(&mut self, deadline: Instant) -> Result<Turn, WriteError> {
        if self.kept.is_some() && !self.cancel_limit() {
            self.leave();
        }
        self.stop_keeping();
        self.join_line();
        let since = Instant::now();
        let waited = timeout_at(deadline, self.wait_for_turn()).await;
        let turn = waited.ok().and_then(|()| self.turn.lock().take());
        let waited = since.elapsed();
        self.attempts = None;
        turn.ok_or(WriteError::Expired { waited })
    }

    fn stop_keeping(&mut self) {
        if self.has_writer() {
            self.mounts.forget_writer_process(&self.client);
        }
        self.kept = None;
    }

    /// Leaves the line, and returns the turn if it had come.
    fn leave(&mut self) -> Option<Turn> {
        self.stop_keeping();
        if let Some(attempts) = &mut self.attempts {
            attempts.left = Instant::now();
        }
        self.coming_turn = None;
        self.turn.lock().take()
    }

    /// Leaves the queue or releases the writer, and waits until the leader has done so.
    pub(super) async fn release(&mut self) {
        self.is_exclusive = false;
        if let Some(turn) = self.leave() {
            turn.end().await;
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.stop_keeping();
    }
}

impl Mounts {
    async fn wait_for_end_of(&self, generation: Option<u64>) {
        let Some(generation) = generation else {
            return std::future::pending().await;
        };
        let settings = &self.storage.settings;
        settings
            .wait_until(|it| !it.has_generation(generation))
            .await;
    }

    fn forget_writer_process(&self, client: &Client) {
        let (process, order) = (&self.node.writer_process, Ordering::Relaxed);
        // The exchange fails if another client has obtained the writer in the meantime.
        process
            .compare_exchange(client.process.into(), 0, order, order)
            .ok();
    }
}
