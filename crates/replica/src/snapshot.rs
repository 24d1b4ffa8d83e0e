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
use crate::offer::Offered;
use crate::tenant_transfer::{TenantReceiver, TenantSender};
use crate::{ReplicaError, entry_end, position, split_mode_metadata, table};
use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_core::{AppliedState, KeyTable, MachineError, SnapshotSink, SnapshotSource};
use sqlrep_env::{Executor, UnixMillis};
use sqlrep_store::{
    InstallEnd, Installer, Metadata, PageCount, PageNumber, PageSize, Pin, PinKind, Store, Table,
    TableChunks, TenantPins,
};
use std::sync::{Arc, Mutex, PoisonError};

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
    table: Mutex<TableChunks>,
    /// The remainder of the last piece, which did not fit in its chunk.
    left: Bytes,
    /// The next page to send, or `None` until the header has been sent.
    next: Option<u32>,
    /// Pages that the receiver has offered.
    offered: Offered,
    /// Whether the receiver will send more offers.
    more: bool,
    /// Number of pages omitted so far.
    omitted: u64,
    tenants: TenantSender,
}

/// Returns the pages of the chunk that starts at `first`, in a database of `count` pages.
pub(crate) fn pages_of_chunk(
    first: u32,
    count: PageCount,
    size: PageSize,
) -> impl Iterator<Item = PageNumber> {
    let pages = (first..=count.0).filter_map(PageNumber::new);
    let sent = pages.filter(move |page| *page != size.lock_page());
    sent.take(chunk::pages_max(size))
}

/// Returns the chunk that contains `pages`.
pub(crate) fn images(pin: &Pin, pages: &[PageNumber]) -> Result<Bytes, ReplicaError> {
    let mut out = chunk::begin_pages();
    let mut image = vec![0; pin.page_size().bytes() as usize];
    for page in pages {
        pin.read(*page, 0, &mut image)?;
        out.put_u32_le(page.get());
        out.put_slice(&image);
    }
    Ok(chunk::seal(out))
}

impl Source {
    /// Creates a source for the state that the pins hold.
    pub(crate) fn of(store: Arc<Store>, pin: Pin, tenants: TenantPins) -> Self {
        let end = entry_end(pin.end());
        Self {
            end,
            pages: Some(Pages {
                table: Mutex::new(pin.end().side.table.chunks()),
                left: Bytes::new(),
                tenants: TenantSender::new(tenants, store.page_size()),
                pin,
                store,
                next: None,
                offered: Offered::default(),
                more: false,
                omitted: 0,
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
        self.pages.as_ref().map_or(0, |pages| pages.omitted)
    }
}

impl Pages {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        let Some(first) = self.next else {
            self.next = Some(1);
            let end = self.pin.end();
            return Ok(Some(chunk::encode_header(&Header {
                page_size: self.store.page_size(),
                pages: end.pages,
                checksum: end.checksum,
                table_bytes: table_bytes(&end.side.table),
                mode: end.side.mode.clone(),
            })));
        };
        if let Some(part) = self.table_part() {
            return Ok(Some(chunk::encode_table(&part)));
        }
        let pages: Vec<PageNumber> = self.pages_from(first).collect();
        let Some(last) = pages.last() else {
            return self.tenants.next_chunk();
        };
        let omitted = self.find_omitted(&pages)?;
        let chunk = if omitted.contains(&true) {
            self.runs(pages.iter().copied().zip(omitted))?
        } else {
            images(&self.pin, &pages)?
        };
        self.next = Some(last.get() + 1);
        Ok(Some(chunk))
    }

    /// Returns, for each of `pages`, whether the receiver offered a page with the same hash.
    fn find_omitted(&self, pages: &[PageNumber]) -> Result<Vec<bool>, ReplicaError> {
        let is_omitted = |page: &PageNumber| {
            let Some(offered) = self.offered.hash(*page) else {
                return Ok(false);
            };
            Ok(offered == self.pin.hash(*page)?)
        };
        pages.iter().map(is_omitted).collect()
    }

    fn runs(
        &mut self,
        pages: impl Iterator<Item = (PageNumber, bool)>,
    ) -> Result<Bytes, ReplicaError> {
        let (mut out, mut image) = (chunk::begin_runs(), self.blank());
        for run in chunk::runs(pages) {
            chunk::put_run(&mut out, &run);
            for page in run.sent() {
                self.pin.read(page, 0, &mut image)?;
                out.put_slice(&image);
            }
            self.omitted += run.local().count() as u64;
        }
        Ok(chunk::seal(out))
    }

    fn blank(&self) -> Vec<u8> {
        vec![0; self.store.page_size().bytes() as usize]
    }

    fn offered(&mut self, offer: &[u8]) -> Result<(), ReplicaError> {
        let offer = self.tenants.take_offer(offer)?;
        self.more = !offer.is_empty();
        if self.more {
            let more = Offered::decode(offer);
            let next = self.next.unwrap_or(1);
            let taken = more.and_then(|more| self.offered.extend(more, next));
            taken.map_err(|what| damaged(format!("invalid page offer: {what}")))?;
        }
        Ok(())
    }

    fn awaits_offer(&self) -> bool {
        let Some(first) = self.next.filter(|_| self.more) else {
            return false;
        };
        let last = self.pages_from(first).last();
        last.is_some_and(|last| last.get() >= self.offered.end())
    }

    /// Returns the pages of the chunk that starts at `first`. The result does not depend on offers.
    fn pages_from(&self, first: u32) -> impl Iterator<Item = PageNumber> + use<> {
        pages_of_chunk(first, self.pin.end().pages, self.store.page_size())
    }

    /// Skips the first `chunks` chunks without reading their pages, and discards earlier offers.
    fn seek(&mut self, chunks: u64) {
        (self.offered, self.more) = (Offered::default(), false);
        self.table = Mutex::new(self.pin.end().side.table.chunks());
        (self.left, self.next) = (Bytes::new(), None);
        self.tenants.rewind();
        for _ in 0..chunks {
            let Some(first) = self.next else {
                self.next = Some(1);
                continue;
            };
            if self.table_part().is_none() {
                match self.pages_from(first).last() {
                    Some(last) => self.next = Some(last.get() + 1),
                    None => self.tenants.skip(),
                }
            }
        }
    }
}

impl Pages {
    /// Returns the next part of the key table, or `None` at its end.
    fn table_part(&mut self) -> Option<Bytes> {
        let table = self.table.get_mut().unwrap_or_else(PoisonError::into_inner);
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
    tenants: TenantReceiver,
    /// `None` until pages are first offered or inherited, and again after completion. The mutex
    /// exists only to make the sink `Sync`.
    local_pages: Mutex<Option<LocalPages>>,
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
            tenants: TenantReceiver::default(),
            local_pages: Mutex::default(),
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
            Chunk::Tenant(body) => {
                let snapshot = active_installer(&mut self.state)?;
                (self.tenants).begin(body, (&self.store, &*self.executor), snapshot)
            }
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
        let installer = self.tenants.current.as_mut().unwrap_or(own);
        for page in chunk::parse_pages(body, self.store.page_size()).map_err(damaged)? {
            let (number, image) = page.map_err(damaged)?;
            installer.write(number, image)?;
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
        let installer = active_installer(&mut self.state)?;
        let mut local_pages = local_pages(&mut self.local_pages).as_mut();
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
        let local_pages = self.local_pages.into_inner();
        let local_pages = local_pages.unwrap_or_else(PoisonError::into_inner);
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

fn local_pages(local_pages: &mut Mutex<Option<LocalPages>>) -> &mut Option<LocalPages> {
    local_pages
        .get_mut()
        .unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn damaged(what: impl Into<String>) -> ReplicaError {
    ReplicaError::Snapshot { what: what.into() }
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
        if let Some(local_pages) = local_pages(&mut self.local_pages) {
            local_pages.restart();
        }
        self.tenants.has_offered = false;
        if let Some(tenant) = &mut self.tenants.current {
            tenant.verify().map_err(ReplicaError::from)?;
        }
        match &mut self.state {
            Receiving::Pages(installer) => Ok(installer.verify().map_err(ReplicaError::from)?),
            // Nothing has been written to disk yet.
            Receiving::Nothing | Receiving::Table(..) => Ok(()),
            Receiving::Complete(_) => Err(damaged("the transfer is already complete").into()),
        }
    }

    fn offer(&mut self) -> Option<Bytes> {
        let next = self.next_page()?;
        if local_pages(&mut self.local_pages).is_none() {
            *local_pages(&mut self.local_pages) = Some(self.open_local_pages(None));
        }
        let pages = local_pages(&mut self.local_pages).as_mut()?.offer(next)?;
        Some(self.tenants.offer(&self.store, pages))
    }

    fn inherit(&mut self, abandoned: Self) {
        if let Some(partial) = abandoned.into_longest_partial() {
            *local_pages(&mut self.local_pages) = Some(self.open_local_pages(Some(partial)));
        }
    }

    fn complete(&mut self) -> Result<(), MachineError> {
        *local_pages(&mut self.local_pages) = None;
        match std::mem::replace(&mut self.state, Receiving::Nothing) {
            Receiving::Pages(mut installer) => {
                self.tenants.complete(&mut installer)?;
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
