//! The requests of one SQLite connection to the node, with reconnection and retries.

mod idle;
mod pages;
mod writer;

use std::io;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use sqlrep_pages_wire::chain::{AnyRequest, Undecided};
use sqlrep_pages_wire::directory::{self, OpenMode};
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::work::{LARGE_COMMIT_BYTES, REPORT_INTERVAL, Work};
use sqlrep_pages_wire::{
    FailureKind, Hello, Level, Marker, Message, Pages, Pinned, Request, Response, State, Welcome,
};

use crate::error::{Error, Result};
use crate::ffi::clock::continuous_time;
use crate::generation::GENERATION;
use crate::link::Link;
use crate::process::DatabaseId;

pub(crate) use idle::Idle;
pub(crate) use writer::Contention;

/// Time beyond the marker's wait after which a silent node is considered unavailable.
const RESPONSE_MARGIN: Duration = Duration::from_secs(5);

/// Maximum pause between two attempts. It is also the minimum time limit, so that a socket that
/// has been stale since a restart is always replaced.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The name of the running program.
pub(crate) static PROGRAM: LazyLock<String> = LazyLock::new(|| {
    let path = std::env::current_exe().unwrap_or_default();
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
});

/// Returns whether the program is SQLite's shell.
pub(crate) fn is_shell() -> bool {
    *PROGRAM == "sqlite3"
}

/// Returns the limit for a request to which the node responds without waiting for a leader.
pub(crate) fn soon() -> Instant {
    Instant::now() + RESPONSE_MARGIN
}

/// The time limit and the pauses of a series of attempts.
pub(crate) struct Backoff {
    deadline: Instant,
    pause: Duration,
}

impl Backoff {
    pub(crate) fn new(wait: Duration) -> Self {
        Self {
            deadline: Instant::now() + wait.max(PAUSE_MAX),
            pause: Duration::ZERO,
        }
    }

    /// Returns the time by which every attempt must have its response.
    pub(crate) fn limit(&self) -> Instant {
        self.deadline + RESPONSE_MARGIN
    }

    /// Pauses if `error` is temporary and time remains, and otherwise returns the error.
    pub(crate) fn pause_after(&mut self, error: Error) -> Result<()> {
        let is_temporary = matches!(error, Error::Unavailable(_) | Error::Unknown(_));
        (is_temporary && self.pause()).then_some(()).ok_or(error)
    }

    /// Pauses, or returns false if no time remains.
    pub(crate) fn pause(&mut self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        std::thread::sleep(self.pause);
        self.pause = (self.pause * 2).clamp(Duration::from_millis(1), PAUSE_MAX);
        true
    }
}

/// The state on which a transaction begins.
pub(crate) struct Begun {
    pub state: State,
    /// The pages of that state that the node has sent with it.
    pub pages: Pages,
    /// The commits after that state, which only the holder of the writer can receive.
    pub undecided: Option<Undecided>,
}

pub(crate) struct Client {
    pub marker: Marker,
    pub database: DatabaseId,
    /// The node's most recent welcome.
    pub welcome: Option<Welcome>,
    /// Whether the client accepts a new cluster ID in the marker. That ends with its first welcome,
    /// after which it may have seen data.
    pub follows_marker: bool,
    /// The ID and program name of the process that this one acts for.
    pub application: Option<(u32, String)>,
    /// The generation of a singleton that commits must still have.
    pub generation: Option<u64>,
    /// What the first connection to a mounted directory may do.
    pub open_mode: OpenMode,
    /// Whether the program had the file in that directory open for writing at the time.
    pub is_file_writer: bool,
    /// The number of pages that were read from the node's file.
    pub direct_reads: u64,
    /// The database that this connection has reached, or empty. A later one may have its name.
    opened: String,
    sqlite_version: u32,
    link: Option<Link>,
    is_in_transaction: bool,
    /// Whether the link waits for the writer, and so can't be used for anything else.
    is_queued: bool,
    /// When the transaction obtained the writer, or last reported its work.
    reported: Instant,
    /// The base on which the node has said that nothing can commit, and its explanation.
    lost: Option<(State, String)>,
}

impl Client {
    pub(crate) fn new(marker: Marker, sqlite_version: u32) -> Self {
        Self {
            database: DatabaseId::of(&marker),
            marker,
            open_mode: OpenMode::Existing,
            is_file_writer: false,
            direct_reads: 0,
            opened: String::new(),
            welcome: None,
            follows_marker: true,
            application: None,
            generation: *GENERATION,
            sqlite_version,
            link: None,
            is_in_transaction: false,
            is_queued: false,
            reported: Instant::now(),
            lost: None,
        }
    }

    /// Returns an unconnected client of the same database and application.
    pub(crate) fn sibling(&self) -> Self {
        Self {
            follows_marker: false,
            application: self.application.clone(),
            generation: self.generation,
            opened: self.opened.clone(),
            ..Self::new(self.marker.clone(), self.sqlite_version)
        }
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.marker.wait)
    }

    /// Returns the link, unless there is none or it belongs to the parent process.
    fn link(&mut self) -> Option<&mut Link> {
        self.link.take_if(|link| link.is_inherited());
        self.link.as_mut()
    }

    /// Makes one attempt to connect, unless the client is connected.
    pub(crate) fn connect(&mut self, limit: Instant) -> Result<()> {
        if self.link().is_some() {
            return Ok(());
        }
        let mut greeted = self.greet(true, limit);
        if matches!(greeted, Err(Error::Rejected(_)))
            && self.follows_marker
            && crate::markers::refresh_cluster(&mut self.marker)
        {
            greeted = self.greet(true, limit);
        }
        // The board is only an optimization, and the process may lack permission to write to it.
        if !greeted? {
            self.greet(false, limit)?;
        }
        Ok(())
    }

    /// Opens a link, and returns the response to `greeting`.
    fn introduce(&mut self, greeting: &Opening, limit: Instant) -> Result<Response> {
        self.open_link()?;
        if crate::directory::is_file(&self.marker) {
            let open = directory::Request::Open {
                name: self.marker.database.clone(),
                mode: self.open_mode,
                id: self.opened.clone(),
                is_writer: self.is_file_writer,
            };
            self.opened = self.call_directory(&open, limit)?;
        }
        self.send_other(greeting)?;
        self.receive(limit)
    }

    /// Opens a link. Returns false if the link is unusable because the board can't be mapped.
    fn greet(&mut self, wants_slot: bool, limit: Instant) -> Result<bool> {
        let own = || (std::process::id(), PROGRAM.clone());
        let (process, program) = self.application.clone().unwrap_or_else(own);
        let hello = Hello {
            cluster: self.marker.cluster.clone(),
            process,
            program,
            sqlite_version: self.sqlite_version,
            wait_ms: u32::try_from(self.marker.wait.as_millis()).unwrap_or(u32::MAX),
            wants_slot,
        };
        let response = self.introduce(&Opening::Hello(hello, self.generation), limit);
        let (welcome, mut link) = match (response, self.link.take()) {
            (Ok(Response::Welcome(welcome)), Some(link)) => (welcome, link),
            (response, _) => return Err(self.failure(response)),
        };
        crate::markers::refresh_level(&mut self.marker);
        let joined = link.join_board(&self.marker.socket, &welcome, &self.database);
        if self.is_in_transaction {
            link.activate();
        }
        (self.welcome, self.follows_marker) = (Some(welcome), false);
        self.link = joined.is_ok().then_some(link);
        Ok(self.link.is_some())
    }

    fn open_link(&mut self) -> Result<()> {
        let link = Link::connect(&self.marker.socket, self.marker.wait + RESPONSE_MARGIN);
        self.link = Some(link.map_err(|error| self.disconnect(&error))?);
        Ok(())
    }

    fn send_other(&mut self, request: &impl Message) -> Result<()> {
        self.with_link(|link| link.send_other(request))
    }

    /// Makes one attempt at a request that has a connection to itself.
    #[cfg(not(shared_library))]
    pub(crate) fn call_once<M: Message>(mut self, request: &Opening) -> Result<M> {
        self.open_link()?;
        self.send_other(request)?;
        self.with_link(|link| link.receive(soon()))
    }

    /// Makes one attempt to send such a request, and leaves the response to the caller.
    pub(crate) fn send_once(mut self, request: &Opening) -> Result<std::os::unix::net::UnixStream> {
        let mut frame = Vec::new();
        request.encode(&mut frame);
        crate::link::connect(&self.marker.socket)
            .and_then(|mut stream| io::Write::write_all(&mut stream, &frame).map(|()| stream))
            .map_err(|error| self.disconnect(&error))
    }

    /// Sends the first request of a link to a mounted directory.
    fn call_directory(&mut self, request: &directory::Request, limit: Instant) -> Result<String> {
        self.send_other(request)?;
        match self.receive(limit) {
            Ok(Response::Status(id)) => Ok(id),
            other => {
                self.link = None;
                Err(self.failure(other))
            }
        }
    }

    /// Deletes or renames a database in the mounted directory.
    #[cfg(all(any(shared_library, test), target_os = "linux"))]
    #[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
    pub(crate) fn change_directory(mut self, request: &directory::Request) -> Result<()> {
        // A program may have chosen what to delete by files that the node couldn't keep current.
        let waits = !matches!(request, directory::Request::Delete { .. });
        let mut backoff = self.backoff();
        loop {
            let sent = self.open_link().and_then(|()| self.send_other(request));
            let error = match sent.map(|()| self.receive(backoff.limit())) {
                Ok(Ok(Response::Status(_))) => return Ok(()),
                Ok(Ok(Response::Failed(failure))) => failure.into(),
                Ok(lost) => Error::Unknown(self.failure(lost).to_string()),
                Err(error) => error,
            };
            // After an unknown outcome, another attempt could hit a later database of that name.
            if !waits || matches!(error, Error::Unknown(_)) {
                return Err(error);
            }
            backoff.pause_after(error)?;
        }
    }

    /// Closes the link after an I/O error, and describes the error.
    fn disconnect(&mut self, error: &io::Error) -> Error {
        self.link = None;
        let node = format!("the node at {}", self.marker.socket.display());
        match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                Error::Unavailable(format!("{node} closed the connection"))
            }
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                Error::Unavailable(format!(
                    "failed to reach {node}: {error}; start the node that mounts this path, and in \
                     a container, share the whole directory with it"
                ))
            }
            io::ErrorKind::PermissionDenied
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::InvalidData => {
                Error::Rejected(format!("failed to communicate with {node}: {error}"))
            }
            _ => Error::Unavailable(format!("failed to reach {node}: {error}")),
        }
    }

    /// Converts anything but the expected response to an error.
    pub(crate) fn failure(&mut self, response: Result<Response>) -> Error {
        match response {
            Err(error) => error,
            Ok(Response::Failed(failure)) => {
                if failure.kind == FailureKind::Incompatible {
                    self.link = None;
                }
                failure.into()
            }
            Ok(other) => {
                let cause = format!("unexpected response {other:?}");
                self.disconnect(&io::Error::new(io::ErrorKind::InvalidData, cause))
            }
        }
    }

    fn with_link<T>(&mut self, action: impl FnOnce(&mut Link) -> io::Result<T>) -> Result<T> {
        let result = match self.link() {
            Some(link) => action(link),
            None => Err(io::ErrorKind::NotConnected.into()),
        };
        result.map_err(|error| self.disconnect(&error))
    }

    /// Sends a request on the current link.
    pub(crate) fn send(&mut self, request: &Request) -> Result<()> {
        self.with_link(|link| link.send(request))
    }

    pub(crate) fn receive(&mut self, limit: Instant) -> Result<Response> {
        self.with_link(|link| link.receive(limit))
    }

    /// Makes one attempt at a request.
    pub(crate) fn call(&mut self, request: &Request, limit: Instant) -> Result<Response> {
        self.connect(limit)?;
        self.send(request)?;
        self.receive(limit)
    }

    /// Begins a transaction at `level`, or else at the mount's.
    pub(crate) fn begin(&mut self, level: Option<Level>) -> Result<Begun> {
        self.activate();
        match self.leased_state(level) {
            Some(state) => Ok(Begun {
                state,
                pages: Pages::default(),
                undecided: None,
            }),
            None => self.pin(level),
        }
    }

    fn leased_state(&mut self, level: Option<Level>) -> Option<State> {
        let level = level.unwrap_or(self.marker.level);
        self.link()?.leased_state(level)
    }

    /// Returns whether a transaction could probably begin without a request.
    pub(crate) fn has_lease(&mut self) -> bool {
        self.leased_state(None).is_some()
    }

    fn activate(&mut self) {
        self.is_in_transaction = true;
        if let Some(link) = self.link() {
            link.activate();
        }
    }

    fn pin(&mut self, level: Option<Level>) -> Result<Begun> {
        let mut backoff = self.backoff();
        loop {
            let connected = self.connect(backoff.limit());
            match connected.and_then(|()| self.pin_once(level, backoff.limit())) {
                Err(error) => backoff.pause_after(error)?,
                begun => return begun,
            }
        }
    }

    fn pin_once(&mut self, level: Option<Level>, limit: Instant) -> Result<Begun> {
        let (level, requested) = (level.unwrap_or(self.marker.level), continuous_time());
        let since = self.database.with(|database| database.cache.state());
        self.send(&Request::Begin { level, since })?;
        let pinned = match self.receive(limit)? {
            Response::Pinned(pinned) => pinned,
            other => return Err(self.failure(Ok(other))),
        };
        if let Some(link) = self.link() {
            link.start_lease(&pinned, level, requested);
        }
        self.accept_pin(pinned, None, since)
    }

    /// Moves the process's cache, which had the state `since` at the request, to a new pin.
    fn accept_pin(
        &mut self,
        pinned: Pinned,
        undecided: Option<Undecided>,
        since: Option<State>,
    ) -> Result<Begun> {
        let is_valid = |pages: &Pages| has_page_size(pages, &pinned.state);
        if !is_valid(&pinned.pages) || !undecided.iter().all(|it| is_valid(&it.pages)) {
            return Err(self.failure(Ok(Response::Pinned(pinned))));
        }
        let changes = since.zip(pinned.changed.as_deref());
        (self.database).with(|database| database.cache.advance(pinned.state, changes));
        self.cache(&pinned.state, &pinned.pages);
        Ok(Begun {
            state: pinned.state,
            pages: pinned.pages,
            undecided,
        })
    }

    /// Ends the transaction. If the node can't be told, closing the link has the same effect.
    pub(crate) fn end(&mut self) {
        self.is_in_transaction = false;
        self.link();
        self.link.take_if(|link| link.deactivate().is_err());
    }

    /// Makes the next transaction request a new pin.
    pub(crate) fn end_lease(&mut self) {
        if let Some(link) = self.link() {
            link.end_lease();
        }
    }

    /// Records that a transaction has obtained the writer.
    pub(crate) fn start_work(&mut self) {
        (self.reported, self.lost) = (Instant::now(), None);
    }

    /// Records that a write transaction on `base` accesses a page, and tells the node if that is
    /// due. Fails only if the node is frozen.
    pub(crate) fn note_access(&mut self, base: State) -> Result<()> {
        if self.reported.elapsed() < REPORT_INTERVAL {
            return Ok(());
        }
        let limit = self.backoff().limit();
        let response = self.report(Work::Continues(base), limit);
        self.reported = Instant::now();
        match response {
            Ok(Response::Granted) => {}
            Ok(Response::Failed(failure)) if failure.kind == FailureKind::Conflict => {
                self.lost = Some((base, failure.message));
            }
            // The transaction can continue after a restart, and needs no node until then.
            Err(_) if self.reported < limit => {}
            other => return Err(self.failure(other)),
        }
        Ok(())
    }

    /// Like [`note_access`](Self::note_access), but also fails if the transaction can't commit.
    pub(crate) fn note_write(&mut self, base: State) -> Result<()> {
        self.note_access(base)?;
        match &self.lost {
            Some((lost, why)) if *lost == base => Err(Error::Rejected(why.clone())),
            _ => Ok(()),
        }
    }

    /// Fails if the nodes lack the disk space for a commit of this size.
    pub(crate) fn check_space(&mut self, bytes: u64) -> Result<()> {
        if bytes <= LARGE_COMMIT_BYTES {
            return Ok(());
        }
        match self.report(Work::Uploads(bytes), self.backoff().limit()) {
            Ok(Response::Granted) => Ok(()),
            other => Err(self.failure(other)),
        }
    }

    /// Sends a report on the current link.
    fn report(&mut self, work: Work, limit: Instant) -> Result<Response> {
        self.with_link(|link| {
            link.send_other(&AnyRequest::Work(work))?;
            link.receive(limit)
        })
    }

    /// Fails if a transaction may not write this many pages.
    pub(crate) fn check_page_limit(&mut self, pages: usize) -> Result<()> {
        let exceeded = |client: &Self| {
            let limit = client.welcome.as_ref()?.transaction_pages_max;
            (pages > limit as usize).then_some(limit)
        };
        if exceeded(self).is_some() {
            // The limit may have been raised. This link has the writer, so it must stay open.
            let mut other = self.sibling();
            other.connect(self.backoff().limit())?;
            self.welcome = other.welcome;
        }
        exceeded(self).map_or(Ok(()), |limit| {
            Err(Error::TooLarge(format!(
                "the transaction writes more than {limit} pages, which is the cluster's \
                 transaction_pages_max; raise that setting, or split the transaction; if it \
                 deletes data, first run PRAGMA secure_delete = FAST, because some builds of \
                 SQLite overwrite every freed page"
            )))
        })
    }

    /// Returns the node's status, without waiting for a node that is down.
    pub(crate) fn status(&mut self) -> Result<String> {
        // The first attempt may find a socket that has been stale since a restart.
        let limit = soon();
        let response = self.call(&Request::Status, limit);
        match response.or_else(|_| self.call(&Request::Status, limit)) {
            Ok(Response::Status(text)) => Ok(text),
            other => Err(self.failure(other)),
        }
    }
}

fn has_page_size(pages: &Pages, state: &State) -> bool {
    (pages.page_size()).is_none_or(|size| size == state.page_size as usize)
}
