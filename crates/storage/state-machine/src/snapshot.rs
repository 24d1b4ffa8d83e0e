//! Sends and receives snapshots page by page.
//!
//! A source reads from a pinned applied state, so it blocks no writer and does not buffer the
//! database in memory. A corrupt page aborts the transfer (safety rule 7: page hashes). A sink
//! writes into its own generation directory, which is deleted if the sink is dropped. Only
//! [`Replica::install`](crate::Replica::install) makes that generation live (safety rule 3: atomic
//! installs).
//!
//! A sink offers the hashes of the pages that it already has, and the source omits matching pages.
//! Each chunk still covers the same page range (safety rule 11: pins and spilling). A source that
//! receives no offer sends every page.

use crate::chunk::{self, Chunk, Header, Run};
use crate::local_pages::LocalPages;
use crate::named_transfer::{NamedReceiver, NamedSender};
use crate::page_sender::{PageSender, damaged};
use crate::{ReplicaError, entry_end, position, split_mode_metadata, table};
use bytes::{Bytes, BytesMut};
use sqlrep_core::{AppliedState, KeyTable, MachineError, SnapshotSink, SnapshotSource};
use sqlrep_env::{Executor, Lock, UnixMillis};
use sqlrep_store::{
    Checksum, InstallEnd, Installer, Metadata, Pin, PinKind, Store, Table, TableChunks, TenantPins,
};
use std::sync::Arc;

/// The sending side of a snapshot transfer, which reads from a pinned applied state.
pub struct Source {
    end: AppliedState,
    pages: Option<Pages>,
}

/// The progress of sending pages.
struct Pages {
    pin: Pin,
    store: Arc<Store>,
    /// The unsent pieces of the key table. The mutex exists only to make the source `Sync`.
    table: Lock<TableChunks>,
    /// The remainder of the last piece, which did not fit in its chunk.
    left: Bytes,
    is_header_sent: bool,
    default: PageSender,
    named_databases: NamedSender,
}

impl Source {
    /// Creates a source for the state that the pins hold.
    pub(crate) fn of(store: Arc<Store>, pin: Pin, named_databases: TenantPins) -> Self {
        let end = entry_end(pin.end());
        Self {
            end,
            pages: Some(Pages {
                table: Lock::new(pin.end().side.table.chunks()),
                left: Bytes::new(),
                named_databases: NamedSender::new(named_databases, store.page_size()),
                default: PageSender::new(pin.end().pages, store.page_size()),
                pin,
                store,
                is_header_sent: false,
            }),
        }
    }

    /// Creates a source that only describes the state `end`, because the pages of that state are no
    /// longer available.
    pub(crate) fn description(end: AppliedState) -> Self {
        Self { end, pages: None }
    }
}

impl SnapshotSource for Source {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn next(&mut self) -> Result<Option<Bytes>, MachineError> {
        let pages = self.pages.as_mut().ok_or(ReplicaError::NotHeld)?;
        Ok(pages.next_chunk()?)
    }

    fn seek(&mut self, chunks: u64) -> Result<(), MachineError> {
        let pages = self.pages.as_mut().ok_or(ReplicaError::NotHeld)?;
        pages.seek(chunks);
        Ok(())
    }

    fn offered(&mut self, offer: &[u8]) -> Result<(), MachineError> {
        let pages = self.pages.as_mut().ok_or(ReplicaError::NotHeld)?;
        Ok(pages.offered(offer)?)
    }

    fn awaits_offer(&self) -> bool {
        self.pages.as_ref().is_some_and(Pages::awaits_offer)
    }

    fn spared_pages(&self) -> u64 {
        self.pages.as_ref().map_or(0, |pages| {
            pages.default.omitted() + pages.named_databases.omitted_pages()
        })
    }
}

impl Pages {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        if !std::mem::replace(&mut self.is_header_sent, true) {
            let end = self.pin.end();
            return Ok(Some(chunk::encode_header(&Header {
                page_size: self.store.page_size(),
                pages: end.pages,
                checksum: end.checksum,
                table_bytes: table_bytes(&end.side.table),
                mode: end.side.mode.clone(),
            })));
        }
        if let Some(part) = self.table_part() {
            return Ok(Some(chunk::encode_table(&part)));
        }
        match self.default.is_done() {
            true => self.named_databases.next_chunk(),
            false => self.default.next_chunk(&self.pin).map(Some),
        }
    }

    fn offered(&mut self, offer: &[u8]) -> Result<(), ReplicaError> {
        let own = self.named_databases.take_offer(offer)?;
        own.map_or(Ok(()), |offer| self.default.take_offer(offer))
    }

    fn awaits_offer(&self) -> bool {
        self.is_header_sent && (self.default.awaits_offer() || self.named_databases.awaits_offer())
    }

    /// Skips the first `chunks` chunks without reading their pages, and discards earlier offers.
    fn seek(&mut self, chunks: u64) {
        self.table = Lock::new(self.pin.end().side.table.chunks());
        (self.left, self.is_header_sent) = (Bytes::new(), chunks > 0);
        self.default.restart(self.pin.end().pages, false);
        self.named_databases.rewind();
        for _ in 1..chunks {
            if self.table_part().is_none() && !self.default.skip() {
                self.named_databases.skip();
            }
        }
    }

    /// Returns the next part of the key table, or `None` at its end.
    fn table_part(&mut self) -> Option<Bytes> {
        let table = self.table.get_mut();
        while self.left.is_empty() {
            self.left = table.next()?;
        }
        let most = self.left.len().min(chunk::TABLE_PART_BYTES_MAX);
        Some(self.left.split_to(most))
    }
}

fn table_bytes(table: &Table) -> u64 {
    table.chunks().map(|piece| piece.len() as u64).sum()
}

/// The receiving side of a snapshot transfer.
pub struct Sink {
    end: AppliedState,
    /// The mode's metadata. Empty until the header is received.
    mode: Bytes,
    /// The time of the load, if the database comes from a load instead of a peer's state.
    load_time: Option<UnixMillis>,
    store: Arc<Store>,
    executor: Arc<dyn Executor>,
    state: Receiving,
    named_databases: NamedReceiver,
    /// `None` until pages are first offered or inherited, and again after completion. The mutex
    /// exists only to make the sink `Sync`.
    local_pages: Lock<Option<LocalPages>>,
}

/// The state of a sink. Pages are accepted only after the header and the whole key table, and
/// before `complete`.
enum Receiving {
    Nothing,
    Table(Box<Header>, BytesMut),
    Pages(Installer),
    Complete(Installer),
}

impl Sink {
    pub(crate) fn new(store: Arc<Store>, executor: Arc<dyn Executor>, end: AppliedState) -> Self {
        Self {
            end,
            mode: Bytes::new(),
            load_time: None,
            store,
            executor,
            state: Receiving::Nothing,
            named_databases: NamedReceiver::default(),
            local_pages: Lock::default(),
        }
    }

    /// Returns the mode's metadata in the snapshot. It is empty until the first chunk is received.
    #[must_use]
    pub fn mode_metadata(&self) -> &[u8] {
        split_mode_metadata(&self.mode).1
    }

    /// Ensures that the event of a load is not older than `last`, the time of the previous entry.
    pub fn set_earliest_time(&mut self, last: UnixMillis) {
        self.load_time = self.load_time.map(|time| time.max(last));
    }

    pub(crate) fn load_time(&self) -> Option<UnixMillis> {
        self.load_time
    }

    /// Returns the log index of the state that is being received.
    pub(crate) fn index(&self) -> u64 {
        self.end.id.map_or(0, |id| id.index.0)
    }

    /// Returns the completed generation for installation.
    pub(crate) fn into_installer(self) -> Result<Installer, ReplicaError> {
        match self.state {
            Receiving::Complete(installer) => Ok(installer),
            Receiving::Nothing | Receiving::Table(..) | Receiving::Pages(_) => {
                Err(damaged("the transfer is incomplete"))
            }
        }
    }

    fn begin(&mut self, header: Header) -> Result<(), ReplicaError> {
        if !matches!(self.state, Receiving::Nothing) {
            return Err(damaged("received a second header"));
        }
        if header.page_size != self.store.page_size() {
            let (theirs, ours) = (header.page_size.bytes(), self.store.page_size().bytes());
            return Err(damaged(format!(
                "its page size is {theirs} bytes, but this database uses {ours}"
            )));
        }
        if header.table_bytes > chunk::TABLE_BYTES_MAX {
            let bytes = header.table_bytes;
            return Err(damaged(format!(
                "key table of {bytes} bytes exceeds the size limit"
            )));
        }
        self.state = Receiving::Table(Box::new(header), BytesMut::new());
        self.end_table()
    }

    /// Appends a part of the key table.
    fn table(&mut self, part: &[u8]) -> Result<(), ReplicaError> {
        match &mut self.state {
            Receiving::Table(header, table)
                if (table.len() + part.len()) as u64 <= header.table_bytes =>
            {
                table.extend_from_slice(part);
                self.end_table()
            }
            _ => Err(damaged("received an unexpected key table chunk")),
        }
    }

    /// Starts accepting pages if the key table is complete.
    fn end_table(&mut self) -> Result<(), ReplicaError> {
        let (header, bytes) = match std::mem::replace(&mut self.state, Receiving::Nothing) {
            Receiving::Table(header, table) if table.len() as u64 == header.table_bytes => {
                (*header, table.freeze())
            }
            other => {
                self.state = other;
                return Ok(());
            }
        };
        self.end.keys = KeyTable::new(Table::of(bytes).encoder().cloned());
        let id = self.end.id.ok_or_else(|| damaged("missing log entry ID"))?;
        let side = Metadata {
            core: self.end.side.clone(),
            mode: header.mode.clone(),
            table: table(&self.end.keys),
        };
        let (pages, checksum) = (header.pages, header.checksum);
        let end = InstallEnd {
            position: position(id),
            pages,
            checksum,
            side,
        };
        self.state = Receiving::Pages(self.store.begin_install_on(&*self.executor, end)?);
        self.mode = header.mode;
        Ok(())
    }

    fn take(&mut self, bytes: &[u8]) -> Result<(), ReplicaError> {
        match chunk::decode(bytes).map_err(damaged)? {
            Chunk::Header(header) => self.begin(header),
            Chunk::Table(part) => self.table(part),
            Chunk::Pages(body) => self.take_pages(body),
            Chunk::Compressed(body) => self.take_pages(&chunk::decompress(body).map_err(damaged)?),
            Chunk::NamedDatabase(body) => {
                let snapshot = active_installer(&mut self.state)?;
                (self.named_databases).begin(body, (&self.store, &*self.executor), snapshot)
            }
            Chunk::Unchanged(base, run) => self.copy_unchanged(base, run),
            Chunk::Runs(body) => {
                let page_size = self.store.page_size();
                let runs = chunk::parse_runs(body, page_size).map_err(damaged)?;
                runs.into_iter()
                    .try_for_each(|(run, images)| self.take_run(run, images))
            }
        }
    }

    fn take_pages(&mut self, body: &[u8]) -> Result<(), ReplicaError> {
        let own = active_installer(&mut self.state)?;
        let installer = self.named_databases.current.as_mut().unwrap_or(own);
        for page in chunk::parse_pages(body, self.store.page_size()).map_err(damaged)? {
            let (number, image) = page.map_err(damaged)?;
            installer.write(number, image)?;
        }
        Ok(())
    }

    /// Copies pages from this node's database. If that isn't `base`, either a write has invalidated
    /// the load, or this node has diverged and needs a repair.
    fn copy_unchanged(&mut self, base: Checksum, run: Run) -> Result<(), ReplicaError> {
        let installer = active_installer(&mut self.state)?;
        let own = self.store.pin(PinKind::Snapshot);
        let found = own.end().checksum;
        if found != base {
            return Err(ReplicaError::OtherBase { base, found });
        }
        let mut image = vec![0; own.page_size().bytes() as usize];
        for page in run.local() {
            if !own.end().pages.contains(page) || page == own.page_size().lock_page() {
                return Err(damaged(format!("the database has no page {page} to copy")));
            }
            own.read(page, 0, &mut image)?;
            installer.write(page, &image)?;
        }
        Ok(())
    }

    fn set_end(&mut self, end: AppliedState) -> Result<(), ReplicaError> {
        let id = end.id.ok_or_else(|| damaged("missing log entry ID"))?;
        let side = Metadata {
            core: end.side.clone(),
            mode: self.store.committed().side.mode.clone(),
            table: table(&end.keys),
        };
        let mode = side.mode.clone();
        active_installer(&mut self.state)?.set_position(position(id), side)?;
        // Only a load is given a new position. Its header has a time in place of mode metadata.
        let time = self.mode[..].try_into().map_or(0, u64::from_le_bytes);
        self.load_time.get_or_insert(UnixMillis(time));
        (self.end, self.mode) = (end, mode);
        Ok(())
    }

    fn take_run(&mut self, run: Run, images: &[u8]) -> Result<(), ReplicaError> {
        let (installer, mut local_pages) = match &mut self.named_databases.current {
            Some(named) => (named, self.named_databases.local_pages.get_mut().as_mut()),
            None => (
                active_installer(&mut self.state)?,
                self.local_pages.get_mut().as_mut(),
            ),
        };
        for page in run.local() {
            let image = local_pages
                .as_mut()
                .and_then(|local_pages| local_pages.take(page));
            let gone = || damaged(format!("local page {page} does not match an offered page"));
            installer.write(page, image.ok_or_else(gone)?)?;
        }
        let page_bytes = self.store.page_size().bytes() as usize;
        for (page, image) in run.sent().zip(images.chunks_exact(page_bytes)) {
            installer.write(page, image)?;
        }
        Ok(())
    }

    /// Returns the partial transfer that is most useful to the next sink: either this sink's own
    /// transfer or the one that it inherited, whichever has more pages.
    fn into_longest_partial(self) -> Option<Installer> {
        let received = match self.state {
            Receiving::Pages(installer) => Some(installer),
            Receiving::Nothing | Receiving::Table(..) | Receiving::Complete(_) => None,
        };
        let local_pages = self.local_pages.lock().take();
        let inherited = local_pages.and_then(LocalPages::into_partial);
        received
            .into_iter()
            .chain(inherited)
            .max_by_key(|installer| installer.received_pages().0)
    }

    /// Returns the next expected page, or `None` if the transfer is complete.
    fn next_page(&self) -> Option<u32> {
        match &self.state {
            Receiving::Nothing | Receiving::Table(..) => Some(1),
            Receiving::Pages(installer) => Some(installer.received_pages().0 + 1),
            Receiving::Complete(_) => None,
        }
    }

    fn open_local_pages(&self, partial: Option<Installer>) -> LocalPages {
        let own = self.store.pin(PinKind::Snapshot);
        LocalPages::new(self.store.page_size(), partial, own)
    }
}

fn active_installer(state: &mut Receiving) -> Result<&mut Installer, ReplicaError> {
    match state {
        Receiving::Pages(installer) => Ok(installer),
        _ => Err(damaged(
            "received pages before the header and key table or after the end",
        )),
    }
}

impl SnapshotSink for Sink {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), MachineError> {
        Ok(self.take(chunk)?)
    }

    fn becomes(&mut self, end: AppliedState) -> Result<(), MachineError> {
        Ok(self.set_end(end)?)
    }

    fn verify(&mut self) -> Result<(), MachineError> {
        if let Some(local_pages) = self.local_pages.get_mut() {
            local_pages.restart();
        }
        self.named_databases.resume()?;
        match &mut self.state {
            Receiving::Pages(installer) => Ok(installer.verify().map_err(ReplicaError::from)?),
            // Nothing has been written to disk yet.
            Receiving::Nothing | Receiving::Table(..) => Ok(()),
            Receiving::Complete(_) => Err(damaged("the transfer is already complete").into()),
        }
    }

    fn offer(&mut self) -> Option<Bytes> {
        let next = self.next_page()?;
        if self.named_databases.has_begun() {
            return self.named_databases.offer_current(&self.store);
        }
        if self.local_pages.get_mut().is_none() {
            *self.local_pages.get_mut() = Some(self.open_local_pages(None));
        }
        let pages = self.local_pages.get_mut().as_mut()?.offer(next)?;
        Some(self.named_databases.offer(&self.store, pages))
    }

    fn inherit(&mut self, abandoned: Self) {
        if let Some(partial) = abandoned.into_longest_partial() {
            *self.local_pages.get_mut() = Some(self.open_local_pages(Some(partial)));
        }
    }

    fn complete(&mut self) -> Result<(), MachineError> {
        *self.local_pages.get_mut() = None;
        match std::mem::replace(&mut self.state, Receiving::Nothing) {
            Receiving::Pages(mut installer) => {
                self.named_databases.complete(&mut installer)?;
                installer.complete().map_err(ReplicaError::from)?;
                self.state = Receiving::Complete(installer);
                Ok(())
            }
            Receiving::Table(..) => Err(damaged("the transfer ended before the first page").into()),
            Receiving::Nothing | Receiving::Complete(_) => {
                Err(damaged("the transfer ended before the header").into())
            }
        }
    }
}
