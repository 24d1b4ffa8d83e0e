//! One transaction's reads from the node's database file.
//!
//! A page is looked up in the process's cache, then in that file, then in the shared cache, and
//! only then requested from the node.

use std::time::{Duration, Instant};

use sqlrep_pages_wire::State;
use sqlrep_pages_wire::hashes::{HashRequest, locate};

use crate::client::Client;
use crate::error::Result;
use crate::hashes::Hashes;
use crate::scans::SCAN_GAP_MAX;

/// Maximum size of a transaction's own hashes. It covers 1 GiB of pages of the default size.
const OWN_HASH_BYTES_MAX: usize = 2 << 20;

/// Time after which a page is requested from the node, which fails if that has been quarantined.
const TRUST_MAX: Duration = Duration::from_secs(1);

/// The direct reads of one pinned state.
pub(crate) struct DirectReads {
    state: State,
    /// The hashes that arrived after another thread had moved the process's cache to a newer state.
    own: Hashes,
    /// When the node last served this state.
    served: Instant,
    /// The last page that was read.
    previous: u32,
}

impl DirectReads {
    pub(crate) fn new(state: State) -> Self {
        Self {
            state,
            own: Hashes::default(),
            served: Instant::now(),
            previous: 0,
        }
    }

    /// Records that the node has sent pages of the state.
    pub(crate) fn renew(&mut self) {
        self.served = Instant::now();
    }

    /// Fills `image` with a page from the file, or returns false.
    pub(crate) fn read(&mut self, client: &mut Client, number: u32, image: &mut [u8]) -> bool {
        let state = &self.state;
        let (cached, cache_bytes) = (client.database)
            .with(|database| (database.cache.hash(state, number), database.cache.limit()));
        let Some(expected) = cached.or_else(|| self.own.get(number)) else {
            return false;
        };
        if self.served.elapsed() >= TRUST_MAX || !expected.read(number, image) {
            return false;
        }
        client.direct_reads += 1;
        let previous = std::mem::replace(&mut self.previous, number);
        let is_scan = number
            .checked_sub(previous)
            .is_some_and(|gap| gap <= SCAN_GAP_MAX);
        let fits = (state.pages as usize).saturating_mul(image.len()) <= cache_bytes;
        // A scan of a larger database would displace the other pages, and then its own.
        if fits || !is_scan {
            (client.database).with(|database| database.cache.insert(state, number, image));
        }
        true
    }

    /// Records that `count` pages from `number` on are about to be requested, and requests their
    /// hashes if that is due. Returns whether those have arrived.
    pub(crate) fn learn_hashes(
        &mut self,
        client: &mut Client,
        number: u32,
        count: u32,
        limit: Instant,
    ) -> Result<bool> {
        let state = self.state;
        if self.own.get(number).is_some() {
            return Ok(false);
        }
        let is_due = (client.database)
            .with(|database| database.cache.record_miss(&state, number, count))
            .unwrap_or_else(|| self.own.record_miss(number, count, OWN_HASH_BYTES_MAX));
        if !is_due {
            return Ok(false);
        }
        let (block, _) = locate(number);
        let Some(received) = client.request_hashes(HashRequest { state, block }, limit)? else {
            return Ok(false);
        };
        self.renew();
        if !(client.database).with(|database| database.cache.insert_hashes(&state, &received)) {
            self.own.insert(&received, state.index, OWN_HASH_BYTES_MAX);
        }
        Ok(true)
    }
}
