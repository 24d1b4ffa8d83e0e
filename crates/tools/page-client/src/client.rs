//! The messages of a connection, one step at a time.

use crate::{Change, Image};
use sqlrep_pages_wire::chain::{Acquire, AnyRequest, AnyResponse};
use sqlrep_pages_wire::hashes::HashRequest;
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::singleton::{self, Reply};
use sqlrep_pages_wire::work::Work;
use sqlrep_pages_wire::{
    Commit, CommitKey, Failure, HEADER_BYTES, Hello, IMAGE_BYTES_MAX, Level, Message, Pages,
    Pinned, Request, Response, State, Welcome, WireError, body_length,
};
use std::collections::BTreeSet;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The reason why a step failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection is closed, so the outcome of a commit is unknown.
    #[error("the connection is closed: {0}")]
    Closed(#[from] std::io::Error),
    /// The node reported a failure, whose kind says whether a retry is safe.
    #[error("{:?}: {}", .0.kind, .0.message)]
    Failed(Failure),
    /// The node violated the protocol.
    #[error("protocol violation: {0}")]
    Violation(String),
}

impl From<WireError> for ClientError {
    fn from(error: WireError) -> Self {
        Self::Violation(error.to_string())
    }
}

fn unexpected(response: &impl std::fmt::Debug) -> ClientError {
    ClientError::Violation(format!("unexpected response {response:?}"))
}

/// Returns the first message of a client with the given process ID.
#[must_use]
pub fn hello(process: u32) -> Hello {
    Hello {
        cluster: String::new(),
        process,
        program: "test".to_owned(),
        sqlite_version: rusqlite::version_number().unsigned_abs(),
        wait_ms: 15_000,
        wants_slot: false,
    }
}

/// A connection to a node. All of its methods can fail with any [`ClientError`].
pub struct Client<S> {
    stream: S,
    /// The node's response to the first message.
    pub welcome: Welcome,
    /// The state of `image`, which the last successful [`begin`](Self::begin) pinned.
    pub state: State,
    /// The client's copy of the database.
    pub image: Image,
    /// What the node has said about the header of the last undecided state.
    pub has_same_header: bool,
}

async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    request: &impl Message,
) -> std::io::Result<()> {
    let mut frame = Vec::new();
    request.encode(&mut frame);
    stream.write_all(&frame).await
}

async fn read<M: Message>(stream: &mut (impl AsyncRead + Unpin)) -> Result<M, ClientError> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let mut body = vec![0; body_length(header)?];
    stream.read_exact(&mut body).await?;
    Ok(M::decode(&body)?)
}

/// Sends the request of a singleton's supervisor on a new connection.
///
/// # Errors
///
/// Can fail with any [`ClientError`].
pub async fn supervise(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: singleton::Request,
) -> Result<Reply, ClientError> {
    send(&mut stream, &Opening::Supervise(request)).await?;
    match read(&mut stream).await? {
        Reply::Failed(failure) => Err(ClientError::Failed(failure)),
        reply => Ok(reply),
    }
}

async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> Result<Response, ClientError> {
    match read(stream).await? {
        Response::Failed(failure) => Err(ClientError::Failed(failure)),
        response => Ok(response),
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Opens a connection.
    pub async fn connect(stream: S, hello: Hello) -> Result<Self, ClientError> {
        Self::open(stream, &Opening::Hello(hello, None)).await
    }

    /// Opens a connection with any greeting.
    pub async fn open(mut stream: S, greeting: &Opening) -> Result<Self, ClientError> {
        // A node that rejects the connection may close it first. Its response gives the reason.
        send(&mut stream, greeting).await.ok();
        match receive(&mut stream).await? {
            Response::Welcome(welcome) => Ok(Self {
                stream,
                state: State::default(),
                has_same_header: true,
                image: Image {
                    page_bytes: welcome.page_size as usize,
                    bytes: Vec::new(),
                },
                welcome,
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a request without waiting for a response.
    pub async fn send(&mut self, request: &Request) -> Result<(), ClientError> {
        Ok(send(&mut self.stream, request).await?)
    }

    /// Waits for the next response.
    pub async fn receive(&mut self) -> Result<Response, ClientError> {
        receive(&mut self.stream).await
    }

    /// Sends a request and waits for its first response.
    pub async fn call(&mut self, request: &Request) -> Result<Response, ClientError> {
        self.send(request).await?;
        self.receive().await
    }

    /// Reports the work of the open transaction.
    pub async fn report(&mut self, work: Work) -> Result<(), ClientError> {
        send(&mut self.stream, &AnyRequest::Work(work)).await?;
        match self.receive().await? {
            Response::Granted => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Requests the hashes of the first block of pages.
    pub async fn hashes(&mut self, state: State) -> Result<Vec<u64>, ClientError> {
        let request = AnyRequest::Hashes(HashRequest { state, block: 0 });
        send(&mut self.stream, &request).await?;
        match read(&mut self.stream).await? {
            AnyResponse::Hashes(hashes) => Ok(hashes),
            AnyResponse::Common(Response::Failed(failure)) => Err(ClientError::Failed(failure)),
            other => Err(unexpected(&other)),
        }
    }

    /// Pins a state and updates the copy, by reading only the pages that the node reports as
    /// changed. The copy must then have the state's checksum.
    pub async fn begin(&mut self, level: Level) -> Result<Pinned, ClientError> {
        let since = self.since();
        match self.call(&Request::Begin { level, since }).await? {
            Response::Pinned(pinned) => self.update(pinned).await,
            other => Err(unexpected(&other)),
        }
    }

    fn since(&self) -> Option<State> {
        Some(self.state).filter(|state| *state != State::default())
    }

    async fn update(&mut self, pinned: Pinned) -> Result<Pinned, ClientError> {
        let state = pinned.state;
        let mut missing: BTreeSet<u32> = match &pinned.changed {
            Some(changed) => changed.iter().copied().collect(),
            None => (1..=state.pages).collect(),
        };
        let (mut image, mut pages) = (self.image.clone(), pinned.pages.clone());
        image
            .bytes
            .resize(state.pages as usize * image.page_bytes, 0);
        loop {
            image.overwrite(pages.iter());
            missing.retain(|number| pages.get(*number).is_none());
            let Some(&first) = missing.first() else { break };
            pages = self.read(state, first).await?;
        }
        if image.checksum() != state.checksum {
            return Err(ClientError::Violation(format!(
                "wrong pages for {pinned:?}"
            )));
        }
        (self.state, self.image) = (state, image);
        Ok(pinned)
    }

    /// Reads page `first` of `state`, and some of the following pages.
    pub async fn read(&mut self, state: State, first: u32) -> Result<Pages, ClientError> {
        let count = 32;
        let request = Request::Read {
            state,
            first,
            count,
        };
        match self.call(&request).await? {
            Response::Pages(pages) => Ok(pages),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits for the writer. Returns whether `base` is the newest state.
    pub async fn reserve(&mut self, base: Option<State>, offer: bool) -> Result<bool, ClientError> {
        self.send(&Request::Reserve { base, offer }).await?;
        loop {
            match self.receive().await? {
                Response::Queued => {}
                Response::Granted => return Ok(true),
                Response::Outdated => return Ok(false),
                other => return Err(unexpected(&other)),
            }
        }
    }

    /// Begins a transaction that has the writer, as the library does for `BEGIN IMMEDIATE`.
    pub async fn begin_writing(&mut self) -> Result<(), ClientError> {
        self.begin(Level::Linearizable).await?;
        while !self.reserve(Some(self.state), true).await? {
            self.begin(Level::Local).await?;
        }
        Ok(())
    }

    /// Waits for the writer, and begins after the commits that precede it, even if they are
    /// undecided. Returns the key of the last such commit.
    pub async fn begin_chained(&mut self) -> Result<Option<CommitKey>, ClientError> {
        self.request_writer(Level::Linearizable, true).await?;
        self.accept_writer().await
    }

    /// Sends the request of [`begin_chained`](Self::begin_chained).
    pub async fn request_writer(
        &mut self,
        level: Level,
        is_prompt: bool,
    ) -> Result<(), ClientError> {
        let request = Acquire {
            level,
            since: self.since(),
            may_chain: true,
            is_prompt,
        };
        Ok(send(&mut self.stream, &AnyRequest::Acquire(request)).await?)
    }

    /// Waits for the rest of the responses to [`request_writer`](Self::request_writer).
    pub async fn accept_writer(&mut self) -> Result<Option<CommitKey>, ClientError> {
        let response = loop {
            match read(&mut self.stream).await? {
                AnyResponse::Common(Response::Queued) => {}
                AnyResponse::Common(Response::Granted) => {
                    self.request_writer(Level::Local, false).await?;
                }
                other => break other,
            }
        };
        let undecided = match response {
            AnyResponse::Undecided(pinned, undecided) => {
                self.update(pinned).await.map(|_| undecided)?
            }
            AnyResponse::Common(Response::Pinned(pinned)) => {
                return self.update(pinned).await.map(|_| None);
            }
            AnyResponse::Common(Response::Failed(failure)) => {
                return Err(ClientError::Failed(failure));
            }
            other => return Err(unexpected(&other)),
        };
        let bytes = undecided.state.pages as usize * self.image.page_bytes;
        self.image.bytes.resize(bytes, 0);
        self.image.overwrite(undecided.pages.iter());
        (self.state, self.has_same_header) = (undecided.state, undecided.has_same_header);
        match self.image.checksum() == self.state.checksum {
            true => Ok(Some(undecided.predecessor)),
            false => Err(ClientError::Violation(format!(
                "wrong pages for {undecided:?}"
            ))),
        }
    }

    /// Fails if the node reports a state after `change` that has other pages.
    fn check_state(&self, change: &Change, after: Option<State>) -> Result<(), ClientError> {
        // A test may commit on a state of which this connection has no copy.
        let has_base = self.image.checksum() == self.state.checksum;
        match after.filter(|it| has_base && it.checksum != self.image.after(change).checksum()) {
            Some(after) => Err(ClientError::Violation(format!(
                "a commit didn't lead to {after:?}"
            ))),
            None => Ok(()),
        }
    }

    /// Sends the pages of `change`, and returns the request that commits them on the pinned state.
    pub async fn write(&mut self, change: &Change, key: u128) -> Result<Commit, ClientError> {
        let mut commit = Commit {
            key: CommitKey(key.to_be_bytes()),
            base: self.state,
            size: change.size,
            written: 0,
            digest: 0,
        };
        let all = Vec::from_iter(&change.pages);
        for chunk in all.chunks(IMAGE_BYTES_MAX / self.image.page_bytes) {
            let mut pages = Pages::default();
            for (number, image) in chunk {
                pages.push(**number, image);
                commit.written += 1;
            }
            commit.digest = commit.digest.wrapping_add(pages.digest());
            self.send(&Request::Write(pages)).await?;
        }
        Ok(commit)
    }

    /// Commits `change`, and returns the state after it if the node knows that state.
    pub async fn commit(
        &mut self,
        change: &Change,
        key: u128,
    ) -> Result<Option<State>, ClientError> {
        let commit = self.write(change, key).await?;
        match self.call(&Request::Commit(commit)).await? {
            Response::Committed(state) => self.check_state(change, state).map(|()| state),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns whether the commit with this key and base took effect.
    pub async fn settle(&mut self, key: u128, base: State) -> Result<bool, ClientError> {
        let key = CommitKey(key.to_be_bytes());
        match self.call(&Request::Settle { key, base }).await? {
            Response::Committed(_) => Ok(true),
            Response::NotCommitted => Ok(false),
            other => Err(unexpected(&other)),
        }
    }
}
