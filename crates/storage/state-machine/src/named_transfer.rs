//! The named databases of a snapshot, which follow the pages of the default database in the order
//! of their IDs.
//!
//! Each named database begins with a chunk of kind 6, which is followed by its pages:
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 2 | format version 1, and kind 6 |
//! | 2 | 4 | number of named databases after this one |
//! | 6 | 1 | 0: all pages follow; 1: none, as the receiver has them; 2: offers are awaited |
//! | 7 | 8 | ID |
//! | 15 | 16 | term and index of the named database's last entry |
//! | 31 | 8 | checksum |
//! | 39 | 4 | number of pages |
//! | 43 | n | the mode's metadata |
//! | end | 8 | xxh3 |
//!
//! A receiver that has intact named databases puts them in front of its first offer of pages: the
//! byte 2, their number in 4 bytes, and for each the xxh3 of its description from offset 7 on.
//!
//! That list also has the xxh3 of the ID of each named database whose pages the receiver can offer.
//! Earlier releases neither send nor recognize those, and so keep exchanging whole named databases.
//! An offer of a named database's pages begins with the byte 3 and the ID, because it can arrive
//! after the sender has moved on. Offers cost a round trip, so a named database that fits in one
//! chunk gets none.

use crate::local_pages::LocalPages;
use crate::page_sender::{PageSender, damaged};
use crate::{ReplicaError, chunk};
use bytes::{Buf, BufMut, Bytes};
use sqlrep_core::DatabaseId;
use sqlrep_env::{Executor, Lock};
use sqlrep_store::{
    Checksum, InstallEnd, Installer, Metadata, PageCount, PageSize, Pin, PinKind, Position, Store,
    TenantPins, TenantState,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The first bytes of the list of named databases, and of an offer of one named database's pages.
const OFFER: u8 = 2;
const PAGE_OFFER: u8 = 3;

/// What follows a description.
const ALL_PAGES: u8 = 0;
const NO_PAGES: u8 = 1;
const CHANGED_PAGES: u8 = 2;

/// Maximum number of hashes in the list, which then takes half of a frame. Any others are sent.
const OFFERED_MAX: usize = 1 << 18;

/// Size of a description without the mode's metadata.
const FIXED_BYTES: usize = 41;

fn describe(id: DatabaseId, state: &TenantState) -> Vec<u8> {
    let Position { term, index } = state.position.unwrap_or_default();
    let fields = [id.0, term, index, state.checksum.0].map(u64::to_le_bytes);
    [
        fields.as_flattened(),
        &state.pages.0.to_le_bytes(),
        &state.mode,
    ]
    .concat()
}

fn hash_of_id(id: DatabaseId) -> u64 {
    xxh3_64(&id.0.to_le_bytes())
}

/// The progress of sending the named databases.
pub(crate) struct NamedSender {
    pins: TenantPins,
    page_size: PageSize,
    offered: BTreeSet<u64>,
    /// Whether each named database that has been described was omitted. A resumed transfer must
    /// number its chunks as before, whatever the receiver offers then.
    omitted: BTreeMap<DatabaseId, bool>,
    /// The named database that was described last, and the number of named databases up to it.
    last: Option<DatabaseId>,
    described: usize,
    /// The pages of that named database, as far as they are sent.
    pages: PageSender,
    pin: Option<Arc<Pin>>,
}

impl NamedSender {
    pub(crate) fn new(pins: TenantPins, page_size: PageSize) -> Self {
        Self {
            pins,
            page_size,
            offered: BTreeSet::new(),
            omitted: BTreeMap::new(),
            last: None,
            described: 0,
            pages: PageSender::new(PageCount(0), page_size),
            pin: None,
        }
    }

    pub(crate) const fn omitted_pages(&self) -> u64 {
        self.pages.omitted()
    }

    pub(crate) fn awaits_offer(&self) -> bool {
        self.pages.awaits_offer()
    }

    /// Takes what concerns named databases from an offer, and returns any offer for the default
    /// database.
    pub(crate) fn take_offer<'a>(
        &mut self,
        offer: &'a [u8],
    ) -> Result<Option<&'a [u8]>, ReplicaError> {
        let offer = self.take_list(offer)?;
        let [PAGE_OFFER, rest @ ..] = offer else {
            return Ok(Some(offer));
        };
        let (id, pages) = rest
            .split_first_chunk()
            .ok_or_else(|| damaged("a named database's offer is truncated"))?;
        if self.last == Some(DatabaseId(u64::from_le_bytes(*id))) {
            self.pages.take_offer(pages)?;
        }
        Ok(None)
    }

    /// Takes the list of named databases from the front of an offer, and returns the rest.
    fn take_list<'a>(&mut self, offer: &'a [u8]) -> Result<&'a [u8], ReplicaError> {
        let [OFFER, rest @ ..] = offer else {
            return Ok(offer);
        };
        let split = rest.split_first_chunk().and_then(|(count, rest)| {
            rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(8)?)
        });
        let (hashes, pages) =
            split.ok_or_else(|| damaged("the offer of named databases is truncated"))?;
        let hashes = hashes.as_chunks().0.iter();
        self.offered = hashes.map(|hash| u64::from_le_bytes(*hash)).collect();
        Ok(pages)
    }

    /// Returns to the first named database.
    pub(crate) fn rewind(&mut self) {
        self.offered.clear();
        (self.last, self.described, self.pin) = (None, 0, None);
        self.pages.restart(PageCount(0), false);
    }

    /// Passes over one chunk without reading its pages.
    pub(crate) fn skip(&mut self) {
        if !self.pages.skip() {
            self.describe_next();
        }
    }

    fn describe_next(&mut self) -> Option<Bytes> {
        let (id, state) = self.pins.after(self.last).next()?;
        let description = describe(id, state);
        let is_offered = self.offered.contains(&xxh3_64(&description));
        let is_omitted = *self.omitted.entry(id).or_insert(is_offered);
        let is_large = state.pages.0 as usize > chunk::pages_max(self.page_size);
        let (follows, pages) = match is_large && self.offered.contains(&hash_of_id(id)) {
            _ if is_omitted => (NO_PAGES, PageCount(0)),
            true => (CHANGED_PAGES, state.pages),
            false => (ALL_PAGES, state.pages),
        };
        (self.last, self.pin) = (Some(id), None);
        self.pages.restart(pages, follows == CHANGED_PAGES);
        self.described += 1;
        let left = u32::try_from(self.pins.count() - self.described);
        let mut out = chunk::begin_named();
        out.put_u32_le(left.expect("the catalog has fewer than 2^32 rows"));
        out.put_u8(follows);
        out.put_slice(&description);
        Some(chunk::seal(out))
    }

    pub(crate) fn next_chunk(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        let Some(id) = self.last.filter(|_| !self.pages.is_done()) else {
            return Ok(self.describe_next());
        };
        let pin = self.pin.take().map_or_else(|| self.pins.pin(id), Ok)?;
        self.pages.next_chunk(self.pin.insert(pin)).map(Some)
    }
}

/// The progress of receiving the named databases.
#[derive(Default)]
pub(crate) struct NamedReceiver {
    /// The named database whose pages are arriving.
    pub(crate) current: Option<Installer>,
    /// Its ID, if the sender awaits offers.
    awaited: Option<DatabaseId>,
    /// The pages that this node has of it. The mutex exists only to make the sink `Sync`.
    pub(crate) local_pages: Lock<Option<LocalPages>>,
    /// Number of named databases that are still to be described, once the first has been.
    left: Option<u32>,
    /// The list of this node's named databases, once they have been verified.
    intact: Option<Vec<u64>>,
    /// Whether the current sender has been told of them.
    has_offered: bool,
}

impl NamedReceiver {
    pub(crate) const fn has_begun(&self) -> bool {
        self.left.is_some()
    }

    /// Verifies the pages of the current named database, and restarts the offers for a new
    /// connection.
    pub(crate) fn resume(&mut self) -> Result<(), ReplicaError> {
        self.has_offered = false;
        if let Some(local_pages) = self.local_pages.get_mut() {
            local_pages.restart();
        }
        Ok(self.current.as_mut().map_or(Ok(()), Installer::verify)?)
    }

    /// Returns the offer that is due, once the default database is complete.
    pub(crate) fn offer_current(&mut self, store: &Store) -> Option<Bytes> {
        let pages = self.offer_pages();
        (pages.is_some() || !self.has_offered).then(|| self.offer(store, pages.unwrap_or_default()))
    }

    fn offer_pages(&mut self) -> Option<Bytes> {
        let (id, next) = (self.awaited?, self.current.as_ref()?.received_pages().0 + 1);
        let pages = match self.local_pages.get_mut() {
            Some(local_pages) => local_pages.offer(next)?,
            None => {
                self.awaited = None;
                Bytes::new()
            }
        };
        Some(
            [&[PAGE_OFFER][..], &id.0.to_le_bytes(), &pages]
                .concat()
                .into(),
        )
    }

    /// Puts this node's intact named databases in front of the first offer of `pages`.
    pub(crate) fn offer(&mut self, store: &Store, pages: Bytes) -> Bytes {
        if std::mem::replace(&mut self.has_offered, true) {
            return pages;
        }
        let intact = self.intact.get_or_insert_with(|| {
            let (_, pins) = store.pin_all(PinKind::Snapshot);
            let own = pins
                .after(None)
                .filter(|(id, _)| store.is_tenant_clean(*id));
            let intact = own.filter(|(id, _)| pins.verify(*id).is_ok());
            let whole = intact.map(|(id, state)| xxh3_64(&describe(id, state)));
            let ids = pins.after(None).map(|(id, _)| hash_of_id(id));
            whole.chain(ids).take(OFFERED_MAX).collect()
        });
        if intact.is_empty() {
            return pages;
        }
        let mut out = vec![OFFER];
        out.put_u32_le(u32::try_from(intact.len()).expect("an offer has few named databases"));
        intact.iter().for_each(|hash| out.put_u64_le(*hash));
        out.put_slice(&pages);
        out.into()
    }

    /// Completes the previous named database, and begins the one that `body` describes.
    pub(crate) fn begin(
        &mut self,
        mut body: &[u8],
        (store, executor): (&Arc<Store>, &dyn Executor),
        snapshot: &mut Installer,
    ) -> Result<(), ReplicaError> {
        let fields = body.split_off(..FIXED_BYTES);
        let mut fields =
            fields.ok_or_else(|| damaged("a named database's description is truncated"))?;
        let (left, follows) = (fields.get_u32_le(), fields.get_u8());
        if (self.left.replace(left)).is_some_and(|before| before.checked_sub(1) != Some(left)) {
            return Err(damaged("a named database is missing"));
        }
        self.end_named(snapshot)?;
        let [id, term, index, checksum] = [(); 4].map(|()| fields.get_u64_le());
        let id = DatabaseId(id);
        let (position, checksum) = (Position { term, index }, Checksum(checksum));
        let (pages, mode) = (PageCount(fields.get_u32_le()), Bytes::copy_from_slice(body));
        if follows == NO_PAGES {
            let position = Some(position);
            let state = TenantState {
                position,
                pages,
                checksum,
                mode,
            };
            return Ok(store.keep_tenant(snapshot, id, &state)?);
        }
        let side = Metadata {
            mode,
            ..Metadata::default()
        };
        let end = InstallEnd {
            position,
            pages,
            checksum,
            side,
        };
        self.current = Some(store.receive_tenant(executor, snapshot, id, end)?);
        if follows == CHANGED_PAGES {
            self.awaited = Some(id);
            // This may be the repair of files that can't be opened, which then offer nothing.
            let own = store
                .database(id)
                .ok()
                .map(|own| own.pin(PinKind::Snapshot));
            *self.local_pages.get_mut() =
                own.map(|own| LocalPages::new(store.page_size(), None, own));
        }
        Ok(())
    }

    fn end_named(&mut self, snapshot: &mut Installer) -> Result<(), ReplicaError> {
        (self.awaited, *self.local_pages.get_mut()) = (None, None);
        let current = self.current.take();
        Ok(current.map_or(Ok(()), |named| snapshot.add_tenant(named))?)
    }

    /// Completes the last named database.
    pub(crate) fn complete(&mut self, snapshot: &mut Installer) -> Result<(), ReplicaError> {
        match self.left {
            Some(1..) => Err(damaged("the transfer ended before the last named database")),
            _ => self.end_named(snapshot),
        }
    }
}
