//! A connection's requests for the writer, its commits and their settlements.

use super::{Connection, Halt, incompatible, receive};
use crate::chain::Decision;
use crate::commit::{Written, write_failure};
use crate::frames::Frames;
use crate::hold_client::Wait;
use sqlrep_pages_wire::chain::{Acquire, AnyResponse, is_undecided};
use sqlrep_pages_wire::{Commit, CommitKey, FailureKind, Level, Request, Response, State};
use tokio::time::Instant;

/// Waits until a client gives up its request for the writer. This function is cancel safe.
async fn wait_for_release(frames: &mut Frames) -> Result<(), Halt> {
    match receive(frames).await? {
        Request::Release => Ok(()),
        _ => Err(incompatible("only Release may follow a pending Reserve")),
    }
}

impl Connection {
    pub(super) async fn acquire(
        &mut self,
        frames: &mut Frames,
        request: Acquire,
    ) -> Result<AnyResponse, Halt> {
        self.check_writable()?;
        let response = self.acquire_and_pin(frames, request).await;
        if response.is_err() {
            self.release().await;
        }
        response
    }

    async fn acquire_and_pin(
        &mut self,
        frames: &mut Frames,
        request: Acquire,
    ) -> Result<AnyResponse, Halt> {
        (self.predecessor, self.may_resend) = (None, false);
        let has_writer = self.claim.accept_offer(&self.mount.options);
        // Every later state satisfies the level too, so no other writer has to wait for this.
        if request.level != Level::Local {
            self.pin_newest(request.level).await?;
        }
        self.set_pin(None);
        if !has_writer {
            if self.mount.line.is_some() {
                self.mounts.resends.wait(|| false).await;
            }
            let shared = self.mount.line.as_ref().filter(|_| request.may_chain);
            self.claim.choose_line(shared);
            if !self.queue(frames).await? {
                return Ok(Response::Released.into());
            }
            self.claim.grant(&self.mount.options);
        }
        if let Some(chain) = self.claim.chain().filter(|_| request.may_chain) {
            if !has_writer && !request.is_prompt {
                return Ok(Response::Granted.into());
            }
            let newest = self.pin_newest(Level::Local).await?;
            if let Some((undecided, outcome)) = chain.show(&newest.state) {
                self.predecessor = Some((undecided.predecessor, outcome));
                let pinned = self.mounts.reader.name_pin(&newest, request.since)?;
                return Ok(AnyResponse::Undecided(pinned, undecided));
            }
        }
        Ok(self.begin(Level::Local, request.since).await?.into())
    }

    /// Waits for the writer. Returns `false`, or fails, only after leaving the queue.
    async fn queue(&mut self, frames: &mut Frames) -> Result<bool, Halt> {
        let began = Instant::now();
        let granted = self.wait_for_writer(frames).await;
        self.mounts.node.lock_waits.observe(began.elapsed());
        if !matches!(granted, Ok(true)) {
            self.release().await;
        }
        granted
    }

    /// Waits for an undecided base that this connection hasn't shown, because its commits may be
    /// sent again. Returns whether `base` is one.
    async fn wait_for_resent(&self, base: State) -> bool {
        let is_resent = is_undecided(&base) && self.predecessor.is_none();
        if is_resent {
            let exists = || base.has_same_pages(&self.mounts.reader.newest_state());
            self.mounts.resends.wait(exists).await;
        }
        is_resent
    }

    pub(super) async fn commit(&mut self, commit: Commit) -> Result<Response, Halt> {
        let written = std::mem::take(&mut self.written);
        self.check_writable()?;
        let began = Instant::now();
        let mounts = self.mounts.clone();
        let is_resend = self.wait_for_resent(commit.base).await | self.may_resend;
        let _resend = is_resend.then(|| mounts.resends.begin());
        self.may_resend = false;
        let (claim, wait_max) = (&mut self.claim, self.client.wait_max);
        let committed = mounts.commit_pages(claim, (commit, written), wait_max);
        let committed = committed.await;
        if !self.claim.is_exclusive() {
            self.release().await;
        }
        let response = committed?;
        mounts.node.commit_times.observe(began.elapsed());
        Ok(response)
    }

    pub(super) async fn settle(&mut self, key: CommitKey, base: State) -> Result<Response, Halt> {
        self.check_writable()?;
        // Settling may need the writer.
        match self.end_transaction().await.filter(|(it, _)| *it == key) {
            Some((_, Ok(_))) => return Ok(Response::Committed(None)),
            Some((_, Err(failure))) if failure.kind != FailureKind::Unknown => {
                return Ok(Response::NotCommitted);
            }
            _ => {}
        }
        let _resend = self.mounts.resends.begin();
        let settled = self.mounts.settle_commit((key, base), self.client.wait_max);
        let response = settled.await?;
        self.may_resend = response == Response::NotCommitted;
        Ok(response)
    }

    pub(super) async fn reserve(
        &mut self,
        frames: &mut Frames,
        base: Option<State>,
        offer: bool,
    ) -> Result<Response, Halt> {
        self.check_writable()?;
        if let Some(base) = base {
            self.claim.finish_chain().await;
            self.wait_for_resent(base).await;
        }
        let mounts = self.mounts.clone();
        let is_outdated = |newest: State| base.is_some_and(|base| !base.has_same_pages(&newest));
        let newest = mounts.reader.newest_state();
        let is_hopeless =
            !offer && is_outdated(newest) && base.is_some_and(|base| base.index < newest.index);
        if !is_hopeless && !self.claim.cancel_limit() {
            self.claim.choose_line(None);
            if !self.queue(frames).await? {
                return Ok(Response::Released);
            }
        }
        if !is_outdated(mounts.reader.newest_state()) {
            self.claim.grant(&self.mount.options);
            return Ok(Response::Granted);
        }
        match offer {
            true => self.claim.offer(),
            false => self.claim.release().await,
        }
        Ok(Response::Outdated)
    }

    pub(super) async fn exclude(
        &mut self,
        frames: &mut Frames,
        base: State,
    ) -> Result<Response, Halt> {
        self.check_writable()?;
        self.written = Written::default();
        self.claim.make_exclusive()?;
        let granted = self.wait_for_writer(frames).await;
        if !matches!(granted, Ok(true)) {
            let released = self.release().await;
            return granted.map(|_| released);
        }
        if !base.has_same_pages(&self.mounts.reader.newest_state()) {
            self.claim.release().await;
            return Ok(Response::Outdated);
        }
        self.claim.keep_exclusively();
        Ok(Response::Granted)
    }

    /// Waits until the connection has the writer, and this node has the writer's base. Returns
    /// `false` if the client gives up first.
    async fn wait_for_writer(&mut self, frames: &mut Frames) -> Result<bool, Halt> {
        let (wait_max, mut is_queued) = (self.client.wait_max, false);
        let (index, checksum) = loop {
            let turn = tokio::select! {
                biased;
                turn = self.claim.wait(Instant::now() + wait_max) => turn,
                released = wait_for_release(frames) => return released.map(|()| false),
            };
            match turn.map_err(|error| write_failure(&error))? {
                Wait::Granted { index, checksum } => break (index, checksum),
                Wait::Passed => return Ok(true),
                Wait::Queued if is_queued => {}
                Wait::Queued => {
                    is_queued = true;
                    let sent = frames.send(&Response::Queued).await;
                    sent.map_err(|_| Halt::Closed)?;
                }
            }
        };
        // The hold isn't renewed in the meantime, so a node that lags far behind loses the writer.
        if self.mounts.reader.newest_state().checksum != checksum {
            tokio::select! {
                biased;
                applied = self.mounts.reader.wait_for_index(index, wait_max) => applied?,
                released = wait_for_release(frames) => return released.map(|()| false),
            }
        }
        Ok(true)
    }

    pub(super) async fn release(&mut self) -> Response {
        self.end_transaction().await;
        Response::Released
    }

    /// Releases the writer, and waits for the commits that the transaction has seen. Returns the
    /// key of the last one, and what became of it.
    async fn end_transaction(&mut self) -> Option<(CommitKey, Decision)> {
        self.written = Written::default();
        self.claim.release().await;
        let (key, outcome) = self.predecessor.take()?;
        Some((key, outcome.decision().await))
    }
}
