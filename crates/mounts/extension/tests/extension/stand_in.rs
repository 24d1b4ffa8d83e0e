//! A stand-in for the node, which keeps every state in memory and can inject faults.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs::{self, File};
use std::io::Write;
use std::net::Shutdown;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use sqlrep_pages_wire::chain::{self, Acquire, AnyRequest, AnyResponse, Undecided};
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::work::Work;
use sqlrep_pages_wire::{
    Commit, CommitKey, Failure, FailureKind, IMAGE_BYTES_MAX, Level, Marker, Message, OFFER_TIME,
    Pages, Pinned, Request, Response, State, Welcome, board, page_digest, read_message,
};
use tempfile::TempDir;

/// What happens to the next commit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    Unavailable,
    DisconnectBefore,
    DisconnectAfter,
    UnknownBefore,
    UnknownAfter,
    /// The commit takes effect, and the node goes down without a response.
    CrashAfter,
}

type Images = Vec<Arc<[u8]>>;

struct Claim {
    client: u32,
    base: Option<State>,
    offer: bool,
    acquire: Option<Acquire>,
}

#[derive(Default)]
pub(crate) struct Shared {
    pub faults: VecDeque<Fault>,
    pub is_down: bool,
    pub is_read_only: bool,
    pub pages_max: u32,
    /// A different response to reports of work than `Granted`.
    pub verdict: Option<Response>,
    /// A different response to the announcement of a large commit.
    pub space: Option<Response>,
    pub reports: Vec<Work>,
    /// The number of `Write` requests.
    pub writes: usize,
    /// The number of `Begin` and of `Read` requests.
    pub begins: usize,
    pub reads: usize,
    /// The level of the last `Begin` request.
    pub level: Option<Level>,
    /// Whether the newest commit will succeed, while it is hidden from all but the next writer. It
    /// is decided as soon as a client waits for it.
    pub undecided: Option<bool>,
    /// The number of transactions that have begun on such a commit.
    pub chained: usize,
    /// The states of the current generation, with their pages.
    states: Vec<(State, Images)>,
    outcomes: HashMap<CommitKey, State>,
    clients: BTreeMap<u32, UnixStream>,
    /// The first claim holds the writer.
    queue: VecDeque<Claim>,
    offer_end: Option<Instant>,
    board: Option<File>,
}

pub(crate) fn failed(kind: FailureKind, message: &str) -> Response {
    Response::Failed(Failure::new(kind, message))
}

fn pages(images: &Images, numbers: impl IntoIterator<Item = u32>) -> Pages {
    let mut pages = Pages::default();
    for number in numbers {
        pages.push(number, &images[number as usize - 1]);
    }
    pages
}

impl Shared {
    fn newest(&self) -> &(State, Images) {
        &self.states[self.states.len() - 1 - usize::from(self.undecided.is_some())]
    }

    /// Keeps or discards the undecided commit.
    fn decide(&mut self) {
        if self.undecided.take() == Some(false) {
            let (lost, _) = self.states.pop().unwrap();
            self.outcomes.retain(|_, state| *state != lost);
        }
    }

    /// Returns the numbers of the open links.
    pub(crate) fn links(&self) -> Vec<u32> {
        self.clients.keys().copied().collect()
    }

    pub(crate) fn claims(&self) -> usize {
        self.queue.len()
    }

    fn publish(&mut self, mut state: State, images: Images) {
        let digests = (1..).zip(&images).map(|(n, image)| page_digest(n, image));
        state.checksum = digests.fold(0, u64::wrapping_add);
        state.pages = u32::try_from(images.len()).unwrap();
        state.index += 1;
        let (board, offset) = (self.board.as_ref().unwrap(), board::COUNTER_OFFSET as u64);
        (board.write_all_at(&state.index.to_le_bytes(), offset)).unwrap();
        self.states.push((state, images));
    }

    fn replace(&mut self, images: Images) {
        let mut state = self.newest().0;
        state.generation += 1;
        self.states.clear();
        self.publish(state, images);
    }

    /// Closes all connections and forgets all states but the newest, as a restart does.
    pub(crate) fn restart(&mut self) {
        for stream in std::mem::take(&mut self.clients).values() {
            // The client may have closed the socket first.
            drop(stream.shutdown(Shutdown::Both));
        }
        self.queue.clear();
        self.replace(self.newest().1.clone());
    }

    fn send(&self, client: u32, response: &impl Message) {
        let mut frame = Vec::new();
        response.encode(&mut frame);
        // The client's own thread notices a closed socket.
        drop(self.clients.get(&client).map(|mut s| s.write_all(&frame)));
    }

    /// Responds to the first claim.
    fn grant(&mut self) {
        self.offer_end = None;
        while let Some(claim) = self.queue.front() {
            if let Some(request) = claim.acquire {
                let client = claim.client;
                let response = self.begin_writing(request);
                return self.send(client, &response);
            }
            if (claim.base).is_none_or(|base| base.has_same_pages(&self.newest().0)) {
                return self.send(claim.client, &Response::Granted);
            }
            self.send(claim.client, &Response::Outdated);
            if claim.offer {
                self.offer_end = Some(Instant::now() + OFFER_TIME);
                return;
            }
            self.queue.pop_front();
        }
    }

    fn holds_writer(&self, client: u32) -> bool {
        self.queue.front().is_some_and(|own| own.client == client)
    }

    fn release(&mut self, client: u32) {
        let held = self.holds_writer(client);
        self.queue.retain(|claim| claim.client != client);
        if held {
            self.grant();
        }
    }

    fn reserve(&mut self, claim: Claim) {
        if self.holds_writer(claim.client) {
            self.queue.pop_front();
            self.queue.push_front(claim);
        } else if self.queue.is_empty() {
            self.queue.push_back(claim);
        } else {
            self.send(claim.client, &Response::Queued);
            return self.queue.push_back(claim);
        }
        self.grant();
    }

    fn begin(&mut self, since: Option<State>) -> Response {
        self.begins += 1;
        let (state, images) = self.newest();
        let old = self.states.iter().find(|(old, _)| Some(*old) == since);
        let changed = old.map(|(_, old)| {
            let is_same = |n: usize| old.get(n).is_some_and(|old| Arc::ptr_eq(old, &images[n]));
            let changed = (1..=state.pages).filter(|n| !is_same(*n as usize - 1));
            changed.collect::<Vec<_>>()
        });
        Response::Pinned(Pinned {
            state: *state,
            counter: state.index,
            pages: pages(images, changed.iter().flatten().copied().take(2)),
            changed,
        })
    }

    fn begin_writing(&mut self, request: Acquire) -> AnyResponse {
        self.level = Some(request.level);
        if !request.may_chain {
            self.decide();
        }
        match (self.begin(request.since), self.states.last()) {
            (Response::Pinned(pinned), Some((state, images))) if self.undecided.is_some() => {
                self.chained += 1;
                let key = self.outcomes.iter().find(|(_, after)| *after == state);
                let is_new = |n: &u32| {
                    let at = *n as usize - 1;
                    self.newest().1.get(at) != Some(&images[at])
                };
                let undecided = Undecided {
                    state: State {
                        term: 0,
                        index: pinned.state.index,
                        ..*state
                    },
                    predecessor: *key.unwrap().0,
                    has_same_header: images[0][28..92] == self.newest().1[0][28..92],
                    pages: pages(images, (1..=state.pages).filter(is_new)),
                };
                AnyResponse::Undecided(
                    Pinned {
                        counter: 0,
                        ..pinned
                    },
                    undecided,
                )
            }
            (response, _) => response.into(),
        }
    }

    fn read(&mut self, state: State, first: u32, count: u32) -> Response {
        self.reads += 1;
        assert!(count as usize * state.page_size as usize <= IMAGE_BYTES_MAX);
        match self
            .states
            .iter()
            .find(|(own, _)| own.has_same_pages(&state))
        {
            Some((_, images)) => {
                Response::Pages(pages(images, first..=state.pages.min(first + count - 1)))
            }
            None => failed(FailureKind::SnapshotLost, "the state is gone"),
        }
    }

    fn commit(&mut self, commit: &Commit, written: &Pages) -> Response {
        let (state, mut images) = self.newest().clone();
        if !commit.base.has_same_pages(&state) {
            return failed(FailureKind::Conflict, "the base is outdated");
        }
        assert_eq!(commit.written as usize, written.numbers.len());
        assert_eq!(commit.digest, written.digest());
        let counter = |page: &[u8]| u32::from_be_bytes(page[24..28].try_into().unwrap());
        let header = written.get(1).unwrap();
        let base_counter = images.first().map_or(0, |page| counter(page));
        assert_eq!(counter(header), base_counter + 1);
        assert_eq!(header[18..20], [1, 1]);
        assert_eq!(header[28..32], commit.size.to_be_bytes());
        if header.windows(10).any(|text| text == b"unparsable") {
            return failed(FailureKind::Rejected, "the schema is unparsable");
        }
        images.resize(commit.size as usize, Arc::default());
        for (number, image) in written.iter() {
            images[number as usize - 1] = image.into();
        }
        assert!(images.iter().all(|image| image.len() == header.len()));
        self.publish(state, images);
        let state = self.newest().0;
        assert!(self.outcomes.insert(commit.key, state).is_none());
        Response::Committed(Some(state))
    }

    /// Returns the response, or `None` to close the connection.
    fn commit_with_fault(&mut self, commit: &Commit, written: &Pages) -> Option<Response> {
        let fault = self.faults.pop_front();
        let response = match fault {
            Some(Fault::Unavailable | Fault::DisconnectBefore | Fault::UnknownBefore) => {
                failed(FailureKind::Unavailable, "there is no leader")
            }
            _ => self.commit(commit, written),
        };
        self.is_down |= fault == Some(Fault::CrashAfter);
        match fault {
            None | Some(Fault::Unavailable) => Some(response),
            Some(Fault::UnknownBefore | Fault::UnknownAfter) => {
                Some(failed(FailureKind::Unknown, "the leader changed"))
            }
            Some(_) => None,
        }
    }

    /// Handles a request. Returns `None` to close the connection.
    fn handle(&mut self, client: u32, request: AnyRequest, written: &mut Pages) -> Option<()> {
        if self.is_down || !self.clients.contains_key(&client) {
            return None;
        }
        let request = match request {
            AnyRequest::Hashes(_) => panic!("the stand-in offers no direct reads"),
            AnyRequest::Exclude(_) => panic!("the stand-in offers no exclusive locks"),
            AnyRequest::Common(request) => request,
            AnyRequest::Work(work) => {
                self.reports.push(work);
                let space = self
                    .space
                    .as_ref()
                    .filter(|_| matches!(work, Work::Uploads(_)));
                let response = space.or(self.verdict.as_ref());
                self.send(client, response.unwrap_or(&Response::Granted));
                return Some(());
            }
            AnyRequest::BeginWriting { .. } => panic!("only the last release sends it"),
            AnyRequest::Acquire(request) => {
                self.reserve(Claim {
                    client,
                    base: None,
                    offer: false,
                    acquire: Some(request),
                });
                return Some(());
            }
        };
        let response = match request {
            Request::Hello(hello) => Response::Welcome(Welcome {
                read_only: self.is_read_only,
                page_size: self.newest().0.page_size,
                transaction_pages_max: self.pages_max,
                board_id: 7,
                slot: hello.wants_slot.then_some(client % board::SLOTS),
            }),
            Request::Begin { level, since } => {
                self.level = Some(level);
                self.begin(since)
            }
            Request::End => return Some(()),
            Request::Read {
                state,
                first,
                count,
            } => self.read(state, first, count),
            Request::Reserve { base, offer } => {
                self.decide();
                self.reserve(Claim {
                    client,
                    base,
                    offer,
                    acquire: None,
                });
                return Some(());
            }
            Request::Release => {
                *written = Pages::default();
                self.release(client);
                Response::Released
            }
            Request::Write(pages) => {
                self.writes += 1;
                pages.iter().for_each(|(n, image)| written.push(n, image));
                return Some(());
            }
            Request::Commit(commit) => {
                self.decide();
                let response = self.commit_with_fault(&commit, &std::mem::take(written));
                self.release(client);
                response?
            }
            Request::Settle { key, .. } => {
                self.decide();
                self.release(client);
                match self.outcomes.contains_key(&key) {
                    true => Response::Committed(None),
                    false => Response::NotCommitted,
                }
            }
            Request::Status => {
                Response::Status(format!("node: stand-in\n{}\n", chain::STATUS_LINE))
            }
        };
        self.send(client, &response);
        Some(())
    }
}

pub(crate) struct Node {
    directory: TempDir,
    shared: Arc<Mutex<Shared>>,
}

impl Node {
    pub(crate) fn start() -> Self {
        Self::with_page_size(4096)
    }

    pub(crate) fn with_page_size(page_size: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        let mut board = File::create(board::path(&socket)).unwrap();
        board.write_all(&board::initial_contents(7)).unwrap();
        let mut shared = Shared {
            pages_max: 65_536,
            board: Some(board),
            ..Shared::default()
        };
        let empty = State {
            page_size,
            ..State::default()
        };
        shared.publish(empty, Vec::new());
        let shared = Arc::new(Mutex::new(shared));
        let (accepting, timing) = (Arc::downgrade(&shared), Arc::downgrade(&shared));
        std::thread::spawn(move || {
            for (client, stream) in (0..).zip(listener.incoming()) {
                let (shared, stream) = (accepting.upgrade().unwrap(), stream.unwrap());
                std::thread::spawn(move || serve(&shared, client, stream));
            }
        });
        std::thread::spawn(move || {
            while let Some(shared) = timing.upgrade() {
                std::thread::sleep(OFFER_TIME);
                let mut shared = shared.lock().unwrap();
                if shared.offer_end.is_some_and(|end| end < Instant::now()) {
                    shared.queue.pop_front();
                    shared.grant();
                }
            }
        });
        Self { directory, shared }
    }

    pub(crate) fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap()
    }

    /// Writes a marker, and returns its path.
    pub(crate) fn marker(&self, name: &str, configure: impl FnOnce(&mut Marker)) -> PathBuf {
        let directory = self.directory.path();
        let mut marker = Marker::new(directory.join(name), directory.join("socket"));
        configure(&mut marker);
        fs::write(&marker.path, marker.to_text().unwrap()).unwrap();
        marker.path
    }

    /// Replaces the database with a file.
    pub(crate) fn load(&self, path: &Path) {
        let contents = fs::read(path).unwrap();
        (self.shared()).replace(contents.chunks(4096).map(Arc::from).collect());
    }

    pub(crate) fn wait_until(&self, condition: impl Fn(&Shared) -> bool) {
        self.repeat_until(|| {}, condition);
    }

    pub(crate) fn repeat_until(
        &self,
        mut action: impl FnMut(),
        condition: impl Fn(&Shared) -> bool,
    ) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !condition(&self.shared()) {
            action();
            assert!(Instant::now() < deadline, "the condition never held");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

fn serve(shared: &Mutex<Shared>, client: u32, mut stream: UnixStream) {
    let lock = || shared.lock().unwrap();
    lock().clients.insert(client, stream.try_clone().unwrap());
    let (mut buffer, mut written) = (Vec::new(), Pages::default());
    let mut next = read_message(&mut stream, &mut buffer).map(|opening| match opening {
        Opening::Hello(hello, None) => AnyRequest::Common(Request::Hello(hello)),
        other => panic!("{other:?}"),
    });
    while let Ok(request) = next {
        if lock().handle(client, request, &mut written).is_none() {
            break;
        }
        next = read_message(&mut stream, &mut buffer);
    }
    lock().clients.remove(&client);
    lock().release(client);
}
