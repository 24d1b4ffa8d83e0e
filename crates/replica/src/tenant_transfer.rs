//! The tenants of a snapshot, which follow the pages of the default database in the order of their
//! IDs.
//!
//! Each tenant begins with a chunk of kind 6, which is followed by its pages in chunks of kind 1:
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 2 | format version 1, and kind 6 |
//! | 2 | 4 | number of tenants after this one |
//! | 6 | 1 | 1 if no pages follow, because the receiver has offered this tenant, else 0 |
//! | 7 | 8 | ID |
//! | 15 | 16 | term and index of the tenant's last entry |
//! | 31 | 8 | checksum |
//! | 39 | 4 | number of pages |
//! | 43 | n | the mode's metadata |
//! | end | 8 | xxh3 |
//!
//! A receiver that has intact tenants puts them in front of its first offer of pages: the byte 2,
//! their number in 4 bytes, and for each the xxh3 of its description from offset 7 on.

use crate::snapshot::{damaged, images, pages_of_chunk};
use crate::{ReplicaError, chunk};
use bytes::{Buf, BufMut, Bytes};
use sqlrep_core::DatabaseId;
use sqlrep_env::Executor;
use sqlrep_store::{
    Checksum, InstallEnd, Installer, Metadata, PageCount, PageNumber, PageSize, Pin, PinKind,
    Position, Store, TenantPins, TenantState,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const OFFER: u8 = 2;

/// Maximum number of tenants in an offer, which then takes half of a frame. Any others are sent.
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

/// The progress of sending the tenants.
pub(crate) struct TenantSender {
    pins: TenantPins,
    page_size: PageSize,
    offered: BTreeSet<u64>,
    /// Whether each tenant that has been described was omitted. A resumed transfer must number its
    /// chunks as before, whatever the receiver offers then.
    omitted: BTreeMap<DatabaseId, bool>,
    /// The tenant that was described last, and the number of tenants up to it.
    last: Option<DatabaseId>,
    described: usize,
    /// The next page of that tenant, and its size as far as it is sent.
    next: u32,
    pages: PageCount,
    pin: Option<Arc<Pin>>,
}

/// The contents of one chunk.
enum Step {
    Description(Bytes),
    Pages(DatabaseId, Vec<PageNumber>),
}

impl TenantSender {
    pub(crate) const fn new(pins: TenantPins, page_size: PageSize) -> Self {
        Self {
            pins,
            page_size,
            offered: BTreeSet::new(),
            omitted: BTreeMap::new(),
            last: None,
            described: 0,
            next: 1,
            pages: PageCount(0),
            pin: None,
        }
    }

    /// Takes the tenants from the front of an offer, and returns the offer of pages.
    pub(crate) fn take_offer<'a>(&mut self, offer: &'a [u8]) -> Result<&'a [u8], ReplicaError> {
        let [OFFER, rest @ ..] = offer else {
            return Ok(offer);
        };
        let split = rest.split_first_chunk().and_then(|(count, rest)| {
            rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(8)?)
        });
        let (hashes, pages) = split.ok_or_else(|| damaged("the offer of tenants is truncated"))?;
        let hashes = hashes.as_chunks().0.iter();
        self.offered = hashes.map(|hash| u64::from_le_bytes(*hash)).collect();
        Ok(pages)
    }

    /// Returns to the first tenant.
    pub(crate) fn rewind(&mut self) {
        self.offered.clear();
        (self.last, self.described, self.pages, self.pin) = (None, 0, PageCount(0), None);
    }

    /// Passes over one chunk without reading its pages.
    pub(crate) fn skip(&mut self) {
        self.step();
    }

    fn step(&mut self) -> Option<Step> {
        let pages: Vec<_> = pages_of_chunk(self.next, self.pages, self.page_size).collect();
        if let (Some(id), Some(last)) = (self.last, pages.last()) {
            self.next = last.get() + 1;
            return Some(Step::Pages(id, pages));
        }
        let (id, state) = self.pins.after(self.last).next()?;
        let description = describe(id, state);
        let is_offered = self.offered.contains(&xxh3_64(&description));
        let is_omitted = *self.omitted.entry(id).or_insert(is_offered);
        (self.last, self.next, self.pin) = (Some(id), 1, None);
        self.pages = if is_omitted {
            PageCount(0)
        } else {
            state.pages
        };
        self.described += 1;
        let left = u32::try_from(self.pins.count() - self.described);
        let mut out = chunk::begin_tenant();
        out.put_u32_le(left.expect("the catalog has fewer than 2^32 rows"));
        out.put_u8(is_omitted.into());
        out.put_slice(&description);
        Some(Step::Description(chunk::seal(out)))
    }

    pub(crate) fn next_chunk(&mut self) -> Result<Option<Bytes>, ReplicaError> {
        match self.step() {
            None => Ok(None),
            Some(Step::Description(chunk)) => Ok(Some(chunk)),
            Some(Step::Pages(id, pages)) => {
                let pin = self.pin.take().map_or_else(|| self.pins.pin(id), Ok)?;
                images(self.pin.insert(pin), &pages).map(Some)
            }
        }
    }
}

/// The progress of receiving the tenants.
#[derive(Default)]
pub(crate) struct TenantReceiver {
    /// The tenant whose pages are arriving.
    pub(crate) current: Option<Installer>,
    /// Number of tenants that are still to be described, once the first has been.
    left: Option<u32>,
    /// The hashes of this node's intact tenants, once they have been verified.
    intact: Option<Vec<u64>>,
    /// Whether the current sender has been told of them.
    pub(crate) has_offered: bool,
}

impl TenantReceiver {
    /// Puts this node's intact tenants in front of the first offer of `pages`.
    pub(crate) fn offer(&mut self, store: &Store, pages: Bytes) -> Bytes {
        if std::mem::replace(&mut self.has_offered, true) {
            return pages;
        }
        let intact = self.intact.get_or_insert_with(|| {
            let (_, pins) = store.pin_all(PinKind::Snapshot);
            let own = pins
                .after(None)
                .filter(|(id, _)| store.is_tenant_clean(*id));
            let intact = own
                .filter(|(id, _)| pins.verify(*id).is_ok())
                .take(OFFERED_MAX);
            intact
                .map(|(id, state)| xxh3_64(&describe(id, state)))
                .collect()
        });
        if intact.is_empty() {
            return pages;
        }
        let mut out = vec![OFFER];
        out.put_u32_le(u32::try_from(intact.len()).expect("an offer has few tenants"));
        intact.iter().for_each(|hash| out.put_u64_le(*hash));
        out.put_slice(&pages);
        out.into()
    }

    /// Completes the previous tenant, and begins the one that `body` describes.
    pub(crate) fn begin(
        &mut self,
        mut body: &[u8],
        (store, executor): (&Store, &dyn Executor),
        snapshot: &mut Installer,
    ) -> Result<(), ReplicaError> {
        let fields = body.split_off(..FIXED_BYTES);
        let mut fields = fields.ok_or_else(|| damaged("a tenant's description is truncated"))?;
        let (left, is_omitted) = (fields.get_u32_le(), fields.get_u8() == 1);
        if (self.left.replace(left)).is_some_and(|before| before.checked_sub(1) != Some(left)) {
            return Err(damaged("a tenant is missing"));
        }
        self.end_tenant(snapshot)?;
        let [id, term, index, checksum] = [(); 4].map(|()| fields.get_u64_le());
        let id = DatabaseId(id);
        let (position, checksum) = (Position { term, index }, Checksum(checksum));
        let (pages, mode) = (PageCount(fields.get_u32_le()), Bytes::copy_from_slice(body));
        if is_omitted {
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
        Ok(())
    }

    fn end_tenant(&mut self, snapshot: &mut Installer) -> Result<(), ReplicaError> {
        let current = self.current.take();
        Ok(current.map_or(Ok(()), |tenant| snapshot.add_tenant(tenant))?)
    }

    /// Completes the last tenant.
    pub(crate) fn complete(&mut self, snapshot: &mut Installer) -> Result<(), ReplicaError> {
        match self.left {
            Some(1..) => Err(damaged("the transfer ended before the last tenant")),
            _ => self.end_tenant(snapshot),
        }
    }
}
