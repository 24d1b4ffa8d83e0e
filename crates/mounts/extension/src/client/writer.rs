//! The requests for the cluster's writer.

use std::time::Instant;

use sqlrep_pages_wire::chain::{self, Acquire, AnyRequest, AnyResponse};
use sqlrep_pages_wire::{Level, Request, Response, State};

use super::{Begun, Client, soon};
use crate::error::{Error, Result};
use crate::sleep;

/// What a process has learned from waiting for a database's writer. Many applications open a
/// connection for each request, so no connection could learn it by itself.
#[derive(Clone, Copy, Default)]
pub(crate) struct Contention {
    /// Whether a transaction has had to wait. Until then, chains would only add work.
    pub has_queued: bool,
    /// Whether the last busy handler slept through SQLite, and so woke up at the node's response.
    pub is_prompt: bool,
    /// Whether such a transaction has begun with a write, which needs the gate in advance.
    pub begins_with_writes: bool,
}

impl Client {
    pub(crate) fn contention(&self) -> Contention {
        self.database.with(|database| database.contention)
    }

    /// Waits for the writer like [`reserve`](Self::reserve), and begins a transaction at `level`,
    /// or else at the mount's. After an error, the caller must release the writer.
    pub(crate) fn acquire(
        &mut self,
        level: Option<Level>,
        may_chain: bool,
        busy_handler: &dyn Fn() -> bool,
    ) -> Result<Begun> {
        self.activate();
        // Every later state of the node satisfies the level of a valid lease too.
        let mut level = self.leased_state(level).map(|_| Level::Local).or(level);
        self.end_lease();
        loop {
            let (since, is_prompt) =
                (self.database).with(|it| (it.cache.state(), it.contention.is_prompt));
            let mut is_known = false;
            let request = |client: &mut Self, limit| {
                client.connect(limit)?;
                is_known = client.with_link(|it| it.is_announced(chain::STATUS_LINE, limit))?;
                if !is_known {
                    let (base, offer) = (None, true);
                    return client.send(&Request::Reserve { base, offer });
                }
                client.send_other(&AnyRequest::Acquire(Acquire {
                    level: level.unwrap_or(client.marker.level),
                    since,
                    may_chain,
                    is_prompt,
                }))
            };
            let response = self.wait_for_writer(request, Some(busy_handler));
            // The caller's release leaves the queue.
            self.is_queued = false;
            match response? {
                AnyResponse::Undecided(pinned, undecided) if may_chain => {
                    return self.accept_pin(pinned, Some(undecided), since);
                }
                AnyResponse::Common(Response::Pinned(pinned)) => {
                    return self.accept_pin(pinned, None, since);
                }
                AnyResponse::Common(Response::Granted) if is_known => level = Some(Level::Local),
                AnyResponse::Common(Response::Granted) => return self.pin(level),
                _ => return Err(self.disconnect(&std::io::ErrorKind::InvalidData.into())),
            }
        }
    }

    /// Acquires the writer for a transaction that has read `base`.
    ///
    /// While others are ahead, `busy_handler` decides how long to wait. The extension never waits
    /// for them by itself, because the handler may have to release an interpreter's global lock.
    /// Without a handler, the transaction can neither wait nor begin again.
    pub(crate) fn reserve(
        &mut self,
        base: Option<State>,
        busy_handler: Option<&dyn Fn() -> bool>,
    ) -> Result<()> {
        let reserved = self.reserve_or_stay(base, busy_handler);
        if std::mem::take(&mut self.is_queued) {
            self.release();
        }
        reserved
    }

    /// Like [`reserve`](Self::reserve), but stays in the queue after [`Error::Busy`]. The next call
    /// continues to wait.
    pub(crate) fn reserve_or_stay(
        &mut self,
        base: Option<State>,
        busy_handler: Option<&dyn Fn() -> bool>,
    ) -> Result<()> {
        let offer = busy_handler.is_some();
        let request = Request::Reserve { base, offer };
        let send = |client: &mut Self, limit| {
            client.connect(limit)?;
            client.send(&request)
        };
        let reserved = self.wait_for_grant(send, busy_handler);
        if offer && matches!(reserved, Err(Error::Outdated)) {
            sleep::skip_next();
        }
        reserved
    }

    /// Acquires or confirms the writer for exclusive locking mode. Returns whether the node keeps
    /// it across commits, which an earlier release doesn't.
    #[cfg(not(shared_library))]
    pub(crate) fn exclude(&mut self, base: State, busy_handler: &dyn Fn() -> bool) -> Result<bool> {
        use sqlrep_pages_wire::exclusive;

        let mut is_lasting = false;
        let request = |client: &mut Self, limit| {
            client.connect(limit)?;
            is_lasting = client.with_link(|it| it.is_announced(exclusive::STATUS_LINE, limit))?;
            let (request, offer) = (AnyRequest::Exclude(base), false);
            let base = Some(base);
            match is_lasting {
                true => client.send_other(&request),
                false => client.send(&Request::Reserve { base, offer }),
            }
        };
        let reserved = self.wait_for_grant(request, Some(busy_handler));
        if std::mem::take(&mut self.is_queued) {
            self.release();
        }
        reserved.map(|()| is_lasting)
    }

    fn wait_for_grant(
        &mut self,
        send: impl FnMut(&mut Self, Instant) -> Result<()>,
        busy_handler: Option<&dyn Fn() -> bool>,
    ) -> Result<()> {
        match self.wait_for_writer(send, busy_handler)? {
            AnyResponse::Common(Response::Granted) => Ok(()),
            AnyResponse::Common(Response::Outdated) => {
                self.end_lease();
                Err(Error::Outdated)
            }
            _ => Err(self.disconnect(&std::io::ErrorKind::InvalidData.into())),
        }
    }

    /// Makes attempts with the request that `send` sends, and returns its final response.
    fn wait_for_writer(
        &mut self,
        mut send: impl FnMut(&mut Self, Instant) -> Result<()>,
        busy_handler: Option<&dyn Fn() -> bool>,
    ) -> Result<AnyResponse> {
        let mut backoff = self.backoff();
        loop {
            let mut response = match std::mem::take(&mut self.is_queued) {
                true => Ok(Response::Queued.into()),
                false => send(self, backoff.limit())
                    .and_then(|()| self.with_link(|link| link.receive(backoff.limit()))),
            };
            while matches!(response, Ok(AnyResponse::Common(Response::Queued))) {
                self.wait_in_queue(busy_handler)?;
                // Time in the queue doesn't count as time without a node.
                backoff = self.backoff();
                response = self.with_link(|link| link.receive(backoff.limit()));
            }
            let error = match response {
                Ok(AnyResponse::Common(failed @ Response::Failed(_))) => self.failure(Ok(failed)),
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            backoff.pause_after(error)?;
        }
    }

    /// Calls the busy handler until the node responds.
    fn wait_in_queue(&mut self, busy_handler: Option<&dyn Fn() -> bool>) -> Result<()> {
        self.database.with(|it| it.contention.has_queued = true);
        while let Some(link) = self.link().filter(|link| !link.is_readable()) {
            let socket = link.descriptor();
            let Some(is_prompt) = busy_handler.and_then(|it| sleep::waking_on(socket, it)) else {
                self.is_queued = true;
                return Err(Error::Busy);
            };
            self.database.with(|it| it.contention.is_prompt = is_prompt);
        }
        Ok(())
    }

    /// Leaves the queue or releases the writer. If the node doesn't confirm it, closing the link
    /// has the same effect.
    pub(crate) fn release(&mut self) {
        let sent = self.send(&Request::Release).is_ok();
        // `Queued` and the final response to a pending request may come first.
        let mut responses = (0..3).map(|_| self.with_link(|link| link.receive(soon())));
        let is_last = |it| matches!(it, Ok(AnyResponse::Common(Response::Released)));
        let is_released = sent && responses.any(is_last);
        if !is_released {
            self.link = None;
        }
    }
}
