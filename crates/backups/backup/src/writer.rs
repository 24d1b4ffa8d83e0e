//! Writes a backup: one file per transaction, and periodic snapshots of the whole database.
//!
//! Invariant: transactions are numbered without gaps, and the newest transaction has either a level
//! 0 file or a snapshot.
//!
//! Invariant: a writer never overwrites or unknowingly continues another writer's file. It stops if
//! a different file already has the name that it wants to use.

use crate::blocking::{self, Kind};
use crate::clock_steps::{ClockStep, SKEW_MAX_MS};
use crate::error::BackupError;
use crate::headers::{header, listed_header};
use crate::monitor::{Damage, Monitor};
use crate::origin::Origin;
use crate::reader::{LOW_MEMORY, Reader, classify_read_error};
use crate::recorded_checksum::for_merged_file;
use crate::restore::GrowthCheck;
use crate::store::listing::newest;
use crate::store::{Content, ContentWriter, FileId, Level, Store, StoredFile};
use sqlrep_ltx::{Encoder, Header, LtxError, PageSize, TRAILER_BYTES, Txid, Wal};
use std::cmp::Reverse;
use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use tokio::sync::oneshot;

/// A sequence of database pages to upload.
pub trait PageSource: Send {
    /// Returns the size of each page.
    fn page_size(&self) -> PageSize;

    /// Returns the number of pages in the database.
    fn pages(&self) -> u32;

    /// Reads the next page into `page` and returns its number, or `None` after the last page.
    ///
    /// Page numbers must ascend, skip SQLite's lock page, and include every page by which the
    /// database grew.
    ///
    /// # Errors
    ///
    /// Fails if the page can't be read.
    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Box<dyn Error + Send + Sync>>;
}

/// Appends transactions and snapshots to one backup.
#[derive(Clone, Debug)]
pub struct Writer {
    store: Arc<dyn Store>,
    last: Option<Header>,
    damage: Option<Damage>,
}

impl Writer {
    /// Opens a backup in order to append after its newest transaction.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails or the newest file is damaged.
    pub async fn open(store: Arc<dyn Store>) -> Result<Self, BackupError> {
        let last = match newest(&*store).await? {
            Some(file) => Some(header(&*store, file).await?),
            None => None,
        };
        Ok(Self::after(store, last))
    }

    /// Opens a backup whose newest transaction is known to be `last`, without a request.
    #[must_use]
    pub const fn after(store: Arc<dyn Store>, last: Option<Header>) -> Self {
        Self {
            store,
            last,
            damage: None,
        }
    }

    /// Like [`open`](Self::open), but also checks that the backup has a base and no gap, and
    /// verifies its newest file. Problems are reported by [`damage`](Self::damage) rather than as
    /// errors. [`last`](Self::last) is then the newest readable header, if any.
    ///
    /// # Errors
    ///
    /// Fails if the destination can't be read.
    pub async fn resume(store: Arc<dyn Store>) -> Result<Self, BackupError> {
        let (mut files, mut damage) = Monitor::new(store.clone()).inspect(Txid(0), 1).await?;
        files.sort_unstable_by_key(|file| (Reverse(file.id.max), file.id.level));
        let mut last = None;
        for file in &files {
            match listed_header(&*store, file).await {
                Ok(header) => {
                    last = Some(header);
                    break;
                }
                Err(BackupError::Damaged { .. }) if damage.is_some() => {}
                // A restore doesn't need this file, but the writer needs at least one readable
                // header for the newest transaction.
                Err(error @ BackupError::Damaged { .. }) => {
                    let same = files.iter().filter(|other| other.id.max == file.id.max);
                    if same.map(|other| other.id).next_back() == Some(file.id) {
                        damage = Some(Damage::new(Some(file.id), file.id.max, &error));
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Self {
            store,
            last,
            damage,
        })
    }

    /// Returns the backup that this writer appends to.
    #[must_use]
    pub fn destination(&self) -> &dyn Store {
        &*self.store
    }

    /// Returns the damage that [`put_whole`](Self::put_whole) must repair before changes can be
    /// appended.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    /// Records `damage`. The writer then rejects changes until the next snapshot.
    pub fn set_damage(&mut self, mut damage: Damage) {
        damage.newest = damage.newest.max(self.newest());
        self.damage = Some(damage);
    }

    /// Returns the highest transaction number in use, even if its file is damaged or lost, or 0 if
    /// the backup is empty.
    #[must_use]
    pub fn newest(&self) -> Txid {
        let damaged = self.damage.as_ref().map(|damage| damage.newest);
        let last = self.last.map(|last| last.max);
        damaged.max(last).unwrap_or_default()
    }

    /// Returns the header of the newest transaction, or `None` if the backup is empty.
    #[must_use]
    pub fn last(&self) -> Option<&Header> {
        self.last.as_ref()
    }

    /// Stores the next transaction. The first transaction must contain every page. After an error,
    /// the call can be retried with the same pages.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Taken`] if another writer has stored this transaction. Also fails if
    /// the source or the destination fails; the file may or may not have been stored then.
    pub async fn put(
        &mut self,
        changed: Box<dyn PageSource>,
        unix_ms: i64,
        origin: Origin,
    ) -> Result<Txid, BackupError> {
        let txid = self.next();
        self.put_to(txid, changed, unix_ms, origin).await?;
        Ok(txid)
    }

    /// Stores all transactions from the next one through `max` in one file.
    ///
    /// If transaction numbers determine the contents, as Raft log indexes do, the files of several
    /// writers are compatible regardless of which writer uploads first.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`put`](Self::put).
    pub async fn put_to(
        &mut self,
        max: Txid,
        changed: Box<dyn PageSource>,
        unix_ms: i64,
        origin: Origin,
    ) -> Result<(), BackupError> {
        if let Some(damage) = &self.damage {
            return Err(needs_snapshot(damage));
        }
        let next = self.header(&*changed, self.next(), max, unix_ms, origin);
        self.check_size(&next)?;
        let before = self.last.map_or(0, |last| last.pages);
        self.store(Level::CHANGES, next, before, changed).await?;
        self.last = Some(next);
        Ok(())
    }

    /// Stores a snapshot of the database as of transaction `max`. Later changes continue from it.
    ///
    /// To repair [`damage`](Self::damage), `max` must be at least [`newest`](Self::newest). If
    /// `max` is higher than that, a restore never combines the snapshot or later changes with
    /// earlier files, so the database may be unrelated or have a different page size.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`put`](Self::put).
    pub async fn put_whole(
        &mut self,
        max: Txid,
        whole: Box<dyn PageSource>,
        unix_ms: i64,
        origin: Origin,
    ) -> Result<(), BackupError> {
        let next = self.header(&*whole, Txid(1), max, unix_ms, origin);
        if max <= self.newest() {
            self.check_size(&next)?;
        }
        if let Some(damage) = &self.damage {
            if max < self.newest() {
                return Err(needs_snapshot(damage));
            }
            let has_same_name = |file: &FileId| file.level == Level::SNAPSHOTS && file.max == max;
            if let Some(file) = damage.file.filter(has_same_name) {
                self.store.delete(file).await?;
            }
        }
        self.store(Level::SNAPSHOTS, next, 0, whole).await?;
        (self.last, self.damage) = (Some(next), None);
        Ok(())
    }

    /// Stores a snapshot of the database as of the newest transaction.
    ///
    /// # Errors
    ///
    /// Fails if the source or the destination fails.
    pub async fn snapshot(&self, whole: Box<dyn PageSource>) -> Result<(), BackupError> {
        let Some(last) = self.last else {
            return Err(BackupError::Empty {
                place: self.store.name(),
            });
        };
        let header = Header {
            wal: Wal::default(),
            ..self.header(&*whole, Txid(1), last.max, last.unix_ms, Origin::default())
        };
        self.store(Level::SNAPSHOTS, header, 0, whole).await
    }

    fn next(&self) -> Txid {
        self.newest().next()
    }

    fn header(
        &self,
        source: &dyn PageSource,
        min: Txid,
        max: Txid,
        unix_ms: i64,
        origin: Origin,
    ) -> Header {
        // Point-in-time recovery depends on the order of the times, so skew is evened out. A larger
        // step is recorded instead, or one wrong time would spread to all later files.
        let is_skew = |last: &Header| last.unix_ms.saturating_sub(unix_ms) <= SKEW_MAX_MS;
        let floor = self.last.filter(|last| is_skew(last) || max <= last.max);
        let unix_ms = floor.map_or(unix_ms, |last| last.unix_ms.max(unix_ms));
        Header {
            wal: origin.wal,
            node: origin.node,
            reserved: origin.reserved,
            ..Header::new(source.page_size(), source.pages(), min, max, unix_ms)
        }
    }

    fn check_size(&self, next: &Header) -> Result<(), BackupError> {
        match self.last {
            Some(last) if last.page_size != next.page_size => {
                let (old, new) = (last.page_size.bytes(), next.page_size.bytes());
                let place = self.store.name();
                Err(crate::error::settings(format!(
                    "the backup at {place} has a page size of {old} bytes, but the database has \
                     {new}; use a different destination"
                )))
            }
            _ => Ok(()),
        }
    }

    async fn store(
        &self,
        level: Level,
        header: Header,
        before: u32,
        source: Box<dyn PageSource>,
    ) -> Result<(), BackupError> {
        let id = FileId {
            level,
            min: header.min,
            max: header.max,
        };
        if let Some(last) = self.last.filter(|last| last.unix_ms > header.unix_ms) {
            let step = ClockStep {
                last: last.max,
                from_ms: last.unix_ms,
                to_ms: header.unix_ms,
            };
            step.record(&*self.store).await?;
        }
        let encode = move |to| encode(to, &header, before, source);
        let (is_new, end) = put(&*self.store, id, header.unix_ms, true, encode).await?;
        if is_new || self.is_ours(id, end).await? {
            return Ok(());
        }
        Err(BackupError::Taken {
            place: self.store.name(),
            what: format!("{id} already exists with different contents"),
        })
    }

    /// Returns whether the existing file is identical to the one being uploaded, which means that
    /// an earlier attempt succeeded. Fails if the file can't be compared, because only a file that
    /// is known to differ proves that there is another writer.
    async fn is_ours(&self, id: FileId, end: Option<Trailer>) -> Result<bool, BackupError> {
        let conflict = || BackupError::Store {
            place: self.store.name(),
            source: format!("the upload of {id} conflicted with another request").into(),
        };
        let Trailer { bytes, trailer } = end.ok_or_else(conflict)?;
        let range = bytes - trailer.len() as u64..bytes;
        let error = match self.store.read(id, range).await {
            Ok(stored) => return Ok(stored[..] == trailer),
            Err(error) => error,
        };
        // Some stores reject a range beyond the end of a shorter file.
        let files = self.store.list(id.level).await?;
        match files.iter().find(|file| file.id == id) {
            Some(file) if self.store.content_bytes(*file).await? == bytes => Err(error),
            Some(_) => Ok(false),
            // S3 reports a conflict while another request for the same name is in progress.
            None => Err(conflict()),
        }
    }
}

fn needs_snapshot(damage: &Damage) -> BackupError {
    BackupError::Unknown {
        what: format!(
            "the backup needs a new snapshot at transaction {} or later: {damage}",
            damage.newest
        ),
    }
}

/// The size and trailer of an encoded file.
pub(crate) struct Trailer {
    bytes: u64,
    trailer: [u8; TRAILER_BYTES],
}

/// A writer that records the size and trailer of the file that passes through it.
pub(crate) struct TrailerRecorder<W> {
    /// `None` once the rest of the file is needed only for its trailer.
    to: Option<W>,
    /// Tells whether to continue after the store has closed the pipe.
    continues: Option<oneshot::Receiver<bool>>,
    end: Trailer,
}

impl<W> TrailerRecorder<W> {
    /// Handles a write that failed because the store closed the pipe. A store does that if the file
    /// exists, and the trailer is then needed to recognize the file.
    fn detach(&mut self, error: io::Error) -> io::Result<()> {
        self.to = None;
        match self.continues.take().map(oneshot::Receiver::blocking_recv) {
            Some(Ok(true)) => Ok(()),
            _ => Err(error),
        }
    }
}

impl<W: Write> Write for TrailerRecorder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(Err(error)) = self.to.as_mut().map(|to| to.write_all(bytes)) {
            self.detach(error)?;
        }
        let written = bytes.len();
        let fresh = &bytes[written.saturating_sub(TRAILER_BYTES)..written];
        let trailer = &mut self.end.trailer;
        trailer.rotate_left(fresh.len());
        trailer[TRAILER_BYTES - fresh.len()..].copy_from_slice(fresh);
        self.end.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.as_mut().map_or(Ok(()), Write::flush)
    }
}

/// Uploads the bytes that `produce` writes. Returns whether the file is new, and its size and
/// trailer if `produce` ran to completion. With `needs_trailer`, it does so even if the file
/// exists.
pub(crate) async fn put(
    store: &dyn Store,
    id: FileId,
    unix_ms: i64,
    needs_trailer: bool,
    produce: impl FnOnce(
        TrailerRecorder<ContentWriter>,
    ) -> Result<TrailerRecorder<ContentWriter>, BackupError>
    + Send
    + 'static,
) -> Result<(bool, Option<Trailer>), BackupError> {
    let (to, content) = if store.is_inline() {
        Content::buffered()
    } else {
        Content::pipe()
    };
    let end = Trailer {
        bytes: 0,
        trailer: [0; TRAILER_BYTES],
    };
    let (decision, continues) = oneshot::channel();
    let recorder = TrailerRecorder {
        to: Some(to),
        continues: Some(continues),
        end,
    };
    let kind = match id.level {
        Level::CHANGES => Kind::Changes,
        _ => Kind::Maintenance,
    };
    let slot = blocking::admit(kind).await;
    let encoded = blocking::spawn(store.is_inline(), move || {
        let _slot = slot;
        let mut recorder = produce(recorder)?;
        if let Some(Err(error)) = recorder.to.take().map(ContentWriter::finish) {
            recorder.detach(error).map_err(pipe_error)?;
        }
        Ok(recorder.end)
    });
    let stored = async {
        let stored = store.put(id, unix_ms, content).await;
        let exists = matches!(stored, Ok(false));
        // The receiver is gone if `produce` has already ended.
        decision.send(needs_trailer && exists).ok();
        stored
    };
    let (encoded, stored) = tokio::join!(encoded, stored);
    let encoded = encoded.unwrap_or_else(|error| {
        Err(BackupError::Source {
            source: error.into(),
        })
    });
    match (encoded, stored) {
        (Ok(end), stored) => Ok((stored?, Some(end))),
        // The store closed the pipe first, so its result explains the failure.
        (Err(error), stored) if is_pipe_closed(&error) => Ok((stored?, None)),
        (Err(error), _) => Err(error),
    }
}

fn pipe_error(error: io::Error) -> BackupError {
    BackupError::Source {
        source: error.into(),
    }
}

fn is_pipe_closed(error: &BackupError) -> bool {
    let BackupError::Source { source } = error else {
        return false;
    };
    let error = source.downcast_ref::<io::Error>();
    error.is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

/// Converts an error from encoding a file.
pub(crate) fn encode_error(error: LtxError) -> BackupError {
    match error {
        LtxError::Io(error) => pipe_error(error),
        error => BackupError::Source {
            source: error.into(),
        },
    }
}

fn encode(
    to: TrailerRecorder<ContentWriter>,
    header: &Header,
    before: u32,
    mut source: Box<dyn PageSource>,
) -> Result<TrailerRecorder<ContentWriter>, BackupError> {
    let mut encoder = Encoder::new(to, header).map_err(encode_error)?;
    let mut growth = GrowthCheck::new(before, header);
    let mut page = vec![0; header.page_size.length()];
    while let Some(number) = source
        .next(&mut page)
        .map_err(|source| BackupError::Source { source })?
    {
        growth.add(number).map_err(encode_error)?;
        encoder.page(number, &page).map_err(encode_error)?;
    }
    growth.end().map_err(encode_error)?;
    encoder.finish().map_err(encode_error)
}

/// Merges files into one, for a higher level.
pub(crate) fn merge(
    to: TrailerRecorder<ContentWriter>,
    store: &Arc<dyn Store>,
    files: &[StoredFile],
) -> Result<TrailerRecorder<ContentWriter>, BackupError> {
    let named = |position: usize, error| {
        let file = files
            .get(position)
            .map(|file| file.id.to_string())
            .unwrap_or_default();
        classify_read_error(&format_args!("{file} of {}", store.name()), error)
    };
    let mut inputs = Vec::with_capacity(files.len());
    let readers: Vec<_> = files
        .iter()
        .map(|file| Reader::start(store.clone(), *file, LOW_MEMORY))
        .collect();
    for (position, reader) in readers.into_iter().enumerate() {
        inputs.push(sqlrep_ltx::Decoder::new(reader).map_err(|error| named(position, error))?);
    }
    let reserved = inputs.last().map(|last| for_merged_file(last.header()));
    match sqlrep_ltx::merge_with_reserved(inputs, reserved.unwrap_or_default(), to) {
        Ok((_, to)) => Ok(to),
        Err(LtxError::Input { position, source }) => Err(named(position, *source)),
        Err(error) => Err(encode_error(error)),
    }
}
