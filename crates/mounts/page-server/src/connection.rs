//! One connection of `libsqlrep`: handles its requests in order, and owns its pin, its claim on the
//! writer and its written pages.

mod writing;

use super::boards::BoardId;
use super::chain::Outcome;
use super::claim::{Claim, Client};
use super::commit::Written;
use super::frames::Frames;
use super::reading::{Newest, snapshot_lost};
use super::socket::Mount;
use super::state::Mounts;
use super::{GRACE, stopped};
use sqlrep_core::{ClusterId, LogIndex};
use sqlrep_disk::SharedFile;
use sqlrep_host::duties::Lineage;
use sqlrep_pages_wire::chain::{self, AnyRequest, AnyResponse, is_undecided};
use sqlrep_pages_wire::hashes::{self, HashRequest};
use sqlrep_pages_wire::opening::{OPENED, Opening};
use sqlrep_pages_wire::work::{STATUS_LINE, Work};
use sqlrep_pages_wire::{
    CommitKey, Failure, FailureKind, Hello, Level, Message, Request, Response, State, Welcome,
    WireError, exclusive,
};
use sqlrep_store::{PageNumber, Pin};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Maximum time until a new connection sends its first request.
const HELLO_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) struct Connection {
    mount: Arc<Mount>,
    mounts: Arc<Mounts>,
    client: Arc<Client>,
    /// The cluster that the client expects, until this node knows its own cluster.
    expected_cluster: Option<String>,
    pin: PinOwner,
    claim: Claim,
    written: Written,
    /// The last undecided commit that the open transaction has seen.
    predecessor: Option<(CommitKey, Outcome)>,
    /// Whether the client has settled a commit, which it may send again.
    may_resend: bool,
}

enum PinOwner {
    Connection(Option<Arc<Pin>>),
    /// The board drops the pin when it is outdated and the connection is idle.
    Slot(BoardId, u32),
}

/// The reason why a request doesn't get its regular response.
enum Halt {
    Failed(Failure),
    /// The client is gone, or the node is stopping.
    Closed,
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<WireError> for Halt {
    fn from(error: WireError) -> Self {
        incompatible(error.to_string())
    }
}

fn incompatible(message: impl Into<String>) -> Halt {
    Halt::Failed(Failure::new(FailureKind::Incompatible, message))
}

/// Runs `work`. If the node is stopping, `work` is cancelled, after [`GRACE`] if a transaction
/// `is_open` at that time.
async fn unless_stopped<T>(
    stopping: &mut watch::Receiver<bool>,
    is_open: impl Future<Output = bool>,
    work: impl Future<Output = Result<T, Halt>>,
) -> Result<T, Halt> {
    let is_over = async {
        stopped(stopping).await;
        if is_open.await {
            sleep(GRACE).await;
        }
    };
    tokio::select! {
        biased;
        () = is_over => Err(Halt::Closed),
        result = work => result,
    }
}

async fn receive<M: Message>(frames: &mut Frames) -> Result<M, Halt> {
    frames.receive().await?.ok_or(Halt::Closed)
}

/// Sends the response to a request. Returns whether the connection stays open.
async fn respond(frames: &mut Frames, result: Result<Option<AnyResponse>, Halt>) -> bool {
    match result {
        Ok(None) => true,
        Ok(Some(response)) => frames.send(&response).await.is_ok(),
        Err(Halt::Failed(failure)) => {
            let is_final = failure.kind == FailureKind::Incompatible;
            frames.send(&Response::Failed(failure)).await.is_ok() && !is_final
        }
        Err(Halt::Closed) => false,
    }
}

/// Serves a connection that consists of one request.
async fn serve_once(
    mount: &Mount,
    frames: &mut Frames,
    opening: Opening,
) -> Result<Option<AnyResponse>, Halt> {
    let node = &mount.mounts.node;
    match opening {
        Opening::Supervise(_) if mount.options.read_only => {
            let message = "a singleton needs a writable mount";
            return Err(Failure::new(FailureKind::ReadOnly, message).into());
        }
        Opening::Supervise(request) => {
            let sent = frames.send(&node.supervisors.serve(request).await).await;
            return sent.map(|()| None).map_err(|_| Halt::Closed);
        }
        Opening::Unreplicated { directory, problem } => {
            node.unreplicated.report(directory, problem)
        }
        Opening::Application(report) => {
            let record = mount.options.record.as_ref();
            if record.is_some_and(|record| record.report(report)) {
                return Ok(Some(Response::Status(OPENED.to_owned()).into()));
            }
        }
        Opening::Troubles(troubles) => {
            if let Some(record) = &mount.options.record {
                record.report_troubles(troubles);
                return Ok(Some(Response::Status(record.take_written()).into()));
            }
        }
        Opening::Written(path) => {
            if let Some(record) = &mount.options.record {
                record.note_written(path);
            }
        }
        // A database that is being served exists.
        Opening::Create => {}
        // The commits of such a library carry no generation, and would bypass a singleton's fence.
        Opening::Earlier(hello) => {
            return Err(incompatible(format!(
                "process {} has a libsqlrep from before release 0.1.5, which this node doesn't \
                 serve; write the current library with `sqlrep library`, and restart the program",
                hello.process
            )));
        }
        Opening::Hello(..) => unreachable!("a greeting opens a connection"),
    }
    Ok(Some(Response::Status(String::new()).into()))
}

impl Connection {
    pub(super) async fn run(
        mount: Arc<Mount>,
        mut frames: Frames,
        mut stopping: watch::Receiver<bool>,
    ) {
        let permit = mount.connections.try_acquire();
        let first = unless_stopped(&mut stopping, ready(false), receive(&mut frames));
        let first = timeout(HELLO_WAIT_MAX, first)
            .await
            .unwrap_or(Err(Halt::Closed));
        let (hello, generation) = match first {
            // A program that fills the socket must not lose its lease.
            Ok(Opening::Hello(..)) if permit.is_err() => {
                let max = mount.options.connections_max;
                let message = format!("the node already has {max} connections on this socket");
                let failure = Failure::new(FailureKind::Unavailable, message);
                respond(&mut frames, Err(failure.into())).await;
                return;
            }
            Ok(Opening::Hello(hello, generation)) => (hello, generation),
            other => {
                let served = async { serve_once(&mount, &mut frames, other?).await };
                let result = unless_stopped(&mut stopping, ready(false), served).await;
                respond(&mut frames, result).await;
                return;
            }
        };
        let mut connection = Self::open(mount.clone(), hello, generation).await;
        let mut result = connection.welcome().map(|it| Some(it.into()));
        while respond(&mut frames, result).await {
            result = connection.handle_next(&mut frames, &mut stopping).await;
        }
        connection.claim.release().await;
    }

    async fn open(mount: Arc<Mount>, hello: Hello, generation: Option<u64>) -> Self {
        let mounts = mount.mounts.clone();
        mounts.node.connections.fetch_add(1, Ordering::Relaxed);
        if let Some(record) = &mount.options.record {
            record.add_connection();
        }
        let client = Arc::new(Client::new(&hello, generation, mounts.peers.node));
        let board = mount.board.filter(|_| hello.wants_slot);
        let mut connection = Self {
            claim: Claim::new(mounts.clone(), client.clone()),
            mount,
            mounts,
            client,
            expected_cluster: Some(hello.cluster).filter(|cluster| !cluster.is_empty()),
            pin: PinOwner::Connection(None),
            written: Written::default(),
            predecessor: None,
            may_resend: false,
        };
        if let Some(board) = board
            && let Some(slot) = connection.mounts.reader.boards.take_slot(board).await
        {
            connection.pin = PinOwner::Slot(board, slot);
        }
        connection
    }

    fn welcome(&mut self) -> Result<Response, Halt> {
        if self.mounts.peers.member.cluster() != ClusterId(0) {
            self.check_cluster()?;
        }
        let settings = self.mounts.storage.settings.get();
        Ok(Response::Welcome(Welcome {
            read_only: self.mount.options.read_only,
            page_size: self.mounts.storage.store().page_size().bytes(),
            transaction_pages_max: settings.sql.transaction_pages_max,
            board_id: self.mount.board.unwrap_or(0),
            slot: match self.pin {
                PinOwner::Slot(_, slot) => Some(slot),
                PinOwner::Connection(_) => None,
            },
        }))
    }

    fn check_cluster(&mut self) -> Result<(), Halt> {
        let Some(expected) = &self.expected_cluster else {
            return Ok(());
        };
        let ours = self.mounts.peers.member.cluster();
        let is_former = Lineage(self.mounts.peers.stored_cluster).is_survivor_of(ours);
        if ours == ClusterId(0) || is_former {
            return Err(super::unavailable("the node hasn't joined its cluster yet").into());
        }
        if ours.to_string() != *expected {
            // A node that joins a recovered cluster passes through the former ID in its log.
            if !self.mounts.peers.is_caught_up() {
                return Err(super::unavailable("the node hasn't caught up yet").into());
            }
            return Err(incompatible(format!(
                "the database was opened in cluster {expected}, but the node now belongs to \
                 cluster {ours}; reopen the database"
            )));
        }
        self.expected_cluster = None;
        Ok(())
    }

    async fn handle_next(
        &mut self,
        frames: &mut Frames,
        stopping: &mut watch::Receiver<bool>,
    ) -> Result<Option<AnyResponse>, Halt> {
        let request = unless_stopped(stopping, self.transaction_test(), receive(frames)).await?;
        let is_open = self.transaction_test();
        match request {
            AnyRequest::Common(request) => {
                let response = self.handle(request, frames, stopping, is_open).await?;
                Ok(response.map(AnyResponse::Common))
            }
            AnyRequest::BeginWriting { level, since } => {
                if !self.claim.accept_offer(&self.mount.options) {
                    return Ok(Some(Response::Outdated.into()));
                }
                let begin = Box::pin(self.begin(level, since));
                Ok(Some(unless_stopped(stopping, is_open, begin).await?.into()))
            }
            AnyRequest::Acquire(request) => {
                // The client's slot is active, but its transaction begins only with the writer.
                let is_open = ready(self.claim.has_writer());
                let acquire = Box::pin(self.acquire(frames, request));
                unless_stopped(stopping, is_open, acquire).await.map(Some)
            }
            AnyRequest::Work(work) => {
                match work {
                    Work::Continues(base) => self.continue_work(base)?,
                    Work::Uploads(bytes) => Box::pin(self.mounts.check_space(bytes)).await?,
                }
                Ok(Some(Response::Granted.into()))
            }
            AnyRequest::Exclude(base) => {
                // The client repeats this request, which must not delay a shutdown.
                let exclude = Box::pin(self.exclude(frames, base));
                let response = unless_stopped(stopping, ready(false), exclude).await?;
                Ok(Some(response.into()))
            }
            AnyRequest::Hashes(request) => {
                let share = Box::pin(self.share(request, frames.files.as_ref()));
                unless_stopped(stopping, is_open, share).await.map(Some)
            }
        }
    }

    /// Gives a working transaction more time, or fails if another write has outdated its base.
    fn continue_work(&self, base: State) -> Result<(), Failure> {
        let newest = self.mounts.reader.newest_state();
        // This node may have applied only some of the commits that an undecided base includes.
        let may_lag =
            newest.index <= base.index || (is_undecided(&base) && self.claim.has_writer());
        if !may_lag && !base.has_same_pages(&newest) {
            return Err(Failure::new(
                FailureKind::Conflict,
                "another transaction has committed while this one didn't have the write lock, for \
                 example after --mount-writer-timeout; nothing was written",
            ));
        }
        self.claim.extend();
        Ok(())
    }

    async fn handle(
        &mut self,
        request: Request,
        frames: &mut Frames,
        stopping: &mut watch::Receiver<bool>,
        is_open: impl Future<Output = bool>,
    ) -> Result<Option<Response>, Halt> {
        let has_writer = self.claim.has_writer();
        match request {
            Request::Hello(_) => return Err(incompatible("the connection is already open")),
            Request::End => self.set_pin(None),
            Request::Write(_) if self.mount.options.read_only => {}
            Request::Write(pages) => self.written.add(&self.mounts.node.workers, pages).await,
            Request::Release => return Ok(Some(self.release().await)),
            Request::Status => return Ok(Some(self.status(frames.files.is_some()))),
            Request::Begin { level, since } => {
                let begin = self.begin(level, since);
                return unless_stopped(stopping, ready(has_writer), begin)
                    .await
                    .map(Some);
            }
            Request::Read {
                state,
                first,
                count,
            } => {
                let read = self.read(state, first, count);
                return unless_stopped(stopping, is_open, read).await.map(Some);
            }
            Request::Reserve { base, offer } => {
                let reserve = Box::pin(self.reserve(frames, base, offer));
                return unless_stopped(stopping, is_open, reserve).await.map(Some);
            }
            // A stopping node completes a commit, so that the client learns the outcome.
            Request::Commit(commit) => return Box::pin(self.commit(commit)).await.map(Some),
            Request::Settle { key, base } => {
                return Box::pin(self.settle(key, base)).await.map(Some);
            }
        }
        Ok(None)
    }

    /// Returns a test of whether a transaction is open, for a node that has begun to stop. A client
    /// with a slot begins and ends transactions without a request.
    fn transaction_test(&self) -> impl Future<Output = bool> + use<> {
        let is_known = self.claim.has_writer() || matches!(self.pin, PinOwner::Connection(Some(_)));
        let slot = match self.pin {
            PinOwner::Slot(board, slot) => Some((self.mounts.reader.boards.clone(), board, slot)),
            PinOwner::Connection(_) => None,
        };
        async move {
            let Some((boards, board, slot)) = slot.filter(|_| !is_known) else {
                return is_known;
            };
            boards.retire(board).await;
            boards.is_active(board, slot).await
        }
    }

    fn check_writable(&mut self) -> Result<(), Halt> {
        if self.mount.options.read_only {
            let message = "the database is mounted read-only";
            return Err(Failure::new(FailureKind::ReadOnly, message).into());
        }
        self.check_cluster()
    }

    fn pin(&self) -> Option<Arc<Pin>> {
        match self.pin {
            PinOwner::Connection(ref pin) => pin.clone(),
            PinOwner::Slot(board, slot) => self.mounts.reader.boards.slot_pin(board, slot),
        }
    }

    fn set_pin(&mut self, pin: Option<Arc<Pin>>) {
        match self.pin {
            PinOwner::Connection(ref mut kept) => *kept = pin,
            PinOwner::Slot(board, slot) => self.mounts.reader.boards.set_slot_pin(board, slot, pin),
        }
    }

    async fn pin_newest(&mut self, level: Level) -> Result<Newest, Halt> {
        self.set_pin(None);
        self.check_cluster()?;
        let (leases, wait_max) = (self.mount.options.leases, self.client.wait_max);
        let newest = self
            .mounts
            .reader
            .pin_newest(level, leases, wait_max)
            .await?;
        self.set_pin(Some(newest.pin.clone()));
        Ok(newest)
    }

    async fn begin(&mut self, level: Level, since: Option<State>) -> Result<Response, Halt> {
        // A writer that can't use undecided pages has to wait until they are durable.
        self.claim.finish_chain().await;
        let newest = self.pin_newest(level).await?;
        let pinned = self.mounts.reader.describe_pin(newest, since).await;
        Ok(Response::Pinned(
            pinned.inspect_err(|_| self.set_pin(None))?,
        ))
    }

    async fn read(&mut self, state: State, first: u32, count: u32) -> Result<Response, Halt> {
        self.check_cluster()?;
        let (mounts, wait_max) = (self.mounts.clone(), self.client.wait_max);
        let fits = |pin: &Arc<Pin>| mounts.reader.has_pages_of(pin, &state);
        let pin = match self.pin().filter(fits) {
            Some(pin) => pin,
            None => {
                mounts
                    .reader
                    .wait_for_index(LogIndex(state.index), wait_max)
                    .await?;
                let (newest, _) = mounts.reader.boards.pin_newest().await;
                let pin = Some(newest).filter(fits).ok_or_else(snapshot_lost)?;
                self.set_pin(Some(pin.clone()));
                pin
            }
        };
        let pages = mounts.reader.read_range(&pin, first, count).await?;
        mounts.reader.check_in_service(wait_max).await?;
        Ok(Response::Pages(pages))
    }

    async fn share(
        &mut self,
        request: HashRequest,
        files: Option<&SyncSender<SharedFile>>,
    ) -> Result<AnyResponse, Halt> {
        self.check_cluster()?;
        let reader = &self.mounts.reader;
        let pin = self
            .pin()
            .filter(|pin| reader.has_pages_of(pin, &request.state));
        let first = request.first_page().and_then(PageNumber::new);
        let (pin, first) = pin.zip(first).ok_or_else(snapshot_lost)?;
        let (hashes, file) = reader.share_block(pin, first).await?;
        if let Some((files, file)) = files.zip(file) {
            files.try_send(file).map_err(super::unavailable)?;
        }
        Ok(AnyResponse::Hashes(hashes))
    }

    fn status(&self, has_direct_reads: bool) -> Response {
        let status = self.mounts.peers.member.status();
        let leader = status.leader.map(|leader| leader.name().to_string());
        let writer = self.mounts.peers.member.writer_holder();
        let lines = [
            ("node", Some(status.node.name().to_string())),
            (
                "cluster",
                Some(self.mounts.peers.member.cluster().to_string()),
            ),
            ("leader", leader.or_else(|| Some("none".to_owned()))),
            (
                "applied_index",
                Some(self.mounts.reader.newest_state().index.to_string()),
            ),
            ("writer", writer.map(|writer| writer.client)),
            ("out_of_service", status.out_of_service),
        ];
        let line = |(name, value): (&str, Option<String>)| Some(format!("{name}: {}\n", value?));
        let mut lines = String::from_iter(lines.into_iter().filter_map(line));
        if has_direct_reads {
            lines.extend([hashes::STATUS_LINE, "\n"]);
        }
        lines.extend([exclusive::STATUS_LINE, "\n", chain::STATUS_LINE, "\n"]);
        Response::Status(format!("{lines}{STATUS_LINE}\n"))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.mounts.node.connections.fetch_sub(1, Ordering::Relaxed);
        if let Some(record) = &self.mount.options.record {
            record.remove_connection();
        }
        if let PinOwner::Slot(board, slot) = self.pin {
            self.mounts.reader.boards.free_slot(board, slot);
        }
    }
}
