//! The sending and receiving halves of a link, and their shared state.
//!
//! Invariant 1: a failure in one direction ends the link in both. Frames that have already arrived
//! can still be received, because the peer may have sent the reason for closing.
//!
//! Invariant 2: a link counts toward the limit until both of its halves are dropped.

use crate::frames::{FrameError, FrameReader, FrameWriter};
use crate::options::{Counters, count};
use crate::sockets::{Halves, ReadHalf, WriteHalf};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{FrameReceiver, FrameSender, Lane, Link, TransportError};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, watch};

/// The status of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// Sending or receiving has failed.
    Broken,
    Closed,
}

/// The state that the two halves of a link share.
pub(crate) struct LinkState {
    state: watch::Sender<State>,
    /// The peer's address, for error messages.
    address: String,
    lane: Lane,
    counters: Arc<Counters>,
    _permit: OwnedSemaphorePermit,
}

impl LinkState {
    pub(crate) fn new(
        address: String,
        lane: Lane,
        counters: Arc<Counters>,
        permit: OwnedSemaphorePermit,
    ) -> Arc<Self> {
        counters.links.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self {
            state: watch::channel(State::Open).0,
            address,
            lane,
            counters,
            _permit: permit,
        })
    }

    /// Ends the link because its transport is closed.
    pub(crate) fn close(&self) {
        self.state.send_replace(State::Closed);
    }

    fn broken(&self, source: io::Error) -> TransportError {
        self.state.send_if_modified(|state| {
            let was_open = *state == State::Open;
            if was_open {
                *state = State::Broken;
            }
            was_open
        });
        TransportError::Unreachable {
            address: self.address.clone(),
            source,
        }
    }

    fn malformed(&self, address: &str, what: String) -> TransportError {
        self.broken(io::ErrorKind::InvalidData.into());
        TransportError::Malformed {
            address: address.to_owned(),
            what,
        }
    }

    /// Builds a link from the halves of a socket. `own` is this node's address.
    pub(crate) fn link(
        self: Arc<Self>,
        (reading, writing): Halves,
        own: String,
        stall_max: Duration,
    ) -> Link {
        let sender = Sender {
            frames: FrameWriter::new(writing, stall_max),
            state: self.state.subscribe(),
            link_state: self.clone(),
            own,
        };
        let receiver = Receiver {
            frames: FrameReader::new(reading, self.lane.frame_bytes_max()),
            state: self.state.subscribe(),
            link_state: self,
        };
        Link {
            sender: Box::new(sender),
            receiver: Box::new(receiver),
        }
    }
}

impl Drop for LinkState {
    fn drop(&mut self) {
        self.counters.links.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until the link fails or is closed, and returns the reason.
async fn wait_for_end(
    state: &mut watch::Receiver<State>,
    link_state: &LinkState,
) -> TransportError {
    let state = state.wait_for(|state| *state != State::Open).await;
    match state.map(|state| *state) {
        Ok(State::Closed) => TransportError::Closed,
        _ => link_state.broken(io::ErrorKind::ConnectionAborted.into()),
    }
}

struct Sender {
    frames: FrameWriter<WriteHalf>,
    state: watch::Receiver<State>,
    link_state: Arc<LinkState>,
    own: String,
}

#[async_trait]
impl FrameSender for Sender {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        let (bytes, limit) = (frame.len(), self.link_state.lane.frame_bytes_max());
        if bytes > limit {
            let error = FrameError::TooLarge { bytes, limit };
            return Err(self.link_state.malformed(&self.own, error.to_string()));
        }
        tokio::select! {
            biased;
            error = wait_for_end(&mut self.state, &self.link_state) => return Err(error),
            written = self.frames.write(frame) => {
                written.map_err(|error| self.link_state.broken(error))?;
            }
        }
        count(&self.link_state.counters.bytes_out, bytes);
        Ok(())
    }
}

struct Receiver {
    frames: FrameReader<ReadHalf>,
    state: watch::Receiver<State>,
    link_state: Arc<LinkState>,
}

#[async_trait]
impl FrameReceiver for Receiver {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        if *self.state.borrow() == State::Closed {
            return Err(TransportError::Closed);
        }
        let next = tokio::select! {
            biased;
            next = self.frames.next() => next,
            error = wait_for_end(&mut self.state, &self.link_state) => return Err(error),
        };
        match next {
            Ok(frame) => {
                if let Some(frame) = &frame {
                    count(&self.link_state.counters.bytes_in, frame.len());
                }
                Ok(frame)
            }
            Err(FrameError::Io(error)) => Err(self.link_state.broken(error)),
            Err(error) => Err(self
                .link_state
                .malformed(&self.link_state.address, error.to_string())),
        }
    }
}
