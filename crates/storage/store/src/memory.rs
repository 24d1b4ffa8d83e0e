//! The budget for page images, which all databases of a data directory share.
//!
//! Invariant: `bytes` is the size of the images in the memory of all open generations.

use crate::chain::{Link, Location, Retention};
use crate::generation::{Generation, State};
use crate::pin_registry::PinKind;
use crate::spill::{SPILL_PATH, Spill};
use crate::{Options, PageSize, StoreError};
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, Weak};

pub(crate) struct Memory {
    pub(crate) bytes: AtomicU64,
    pub(crate) bytes_max: u64,
    /// Bytes of images published since the durable position, which approximates the size of the
    /// next checkpoint.
    pub(crate) dirty_bytes: AtomicU64,
    pub(crate) spill: Spill,
    /// Whether the last attempt to get below the limit has failed.
    hold: AtomicBool,
    /// The open generations, by their serial numbers.
    users: Lock<BTreeMap<u64, Weak<Generation>>>,
    serials: AtomicU64,
}

impl Memory {
    pub(crate) fn new(options: &Options, page_size: PageSize) -> Result<Arc<Self>, StoreError> {
        let (disk, path) = (&*options.disk, SPILL_PATH.to_owned());
        Ok(Arc::new(Self {
            bytes: AtomicU64::new(0),
            bytes_max: options.version_bytes_max,
            dirty_bytes: AtomicU64::new(0),
            spill: Spill::create(disk, path, page_size, options.spill_bytes_max)?,
            hold: AtomicBool::new(false),
            users: Lock::default(),
            serials: AtomicU64::new(0),
        }))
    }

    /// Registers the generation that `create` returns for a new serial number.
    pub(crate) fn register(&self, create: impl FnOnce(u64) -> Generation) -> Arc<Generation> {
        let serial = self.serials.fetch_add(1, Ordering::Relaxed);
        let generation = Arc::new(create(serial));
        self.users
            .lock()
            .insert(serial, Arc::downgrade(&generation));
        generation
    }

    pub(crate) fn users(&self) -> Vec<Arc<Generation>> {
        let users = self.users.lock();
        users.values().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn used(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns whether memory is full and nothing more can be spilled.
    pub(crate) fn is_full(&self) -> bool {
        // A checkpoint may have freed memory since the flag was set.
        self.hold.load(Ordering::Relaxed) && self.used() > self.bytes_max
    }

    /// Brings memory use below the limit (safety rule 11: pins and spilling). It first spills
    /// images, then revokes SQL readers, and as a last resort pauses proposals.
    pub(crate) fn reclaim(&self) -> Result<(), StoreError> {
        let has_room = self.used() <= self.bytes_max || self.make_room()?;
        self.hold.store(!has_room, Ordering::Relaxed);
        Ok(())
    }

    fn make_room(&self) -> Result<bool, StoreError> {
        let (target, users) = (self.bytes_max / 4 * 3, self.users());
        loop {
            for user in &users {
                if user.spill_down_to(target)? {
                    return Ok(true);
                }
            }
            // A reader of an unchanged database holds no images, so revoking it would free none.
            let mut holders = users.iter().filter(|user| user.has_images());
            let Some(holder) = holders.find(|user| user.pins.revoke_one(PinKind::Sql)) else {
                return Ok(false);
            };
            holder.prune_all();
        }
    }

    /// Frees the images that a checkpoint or a released pin has made unnecessary.
    pub(crate) fn prune(&self) -> Result<(), StoreError> {
        self.users().iter().for_each(|user| user.prune_all());
        self.spill.truncate_if_empty()
    }
}

impl Generation {
    fn has_images(&self) -> bool {
        let mut shards = self.shards.iter();
        shards.any(|shard| !(shard.read().unwrap_or_else(PoisonError::into_inner)).is_empty())
    }

    /// Releases the memory and spill space of removed images.
    pub(crate) fn drop_links(&self, removed: impl IntoIterator<Item = Link>) {
        for link in removed {
            self.memory.release(link.memory_bytes());
            if let Location::Spilled(at) = link.location {
                self.memory.spill.release(at);
            }
        }
    }

    /// Returns the versions that pruning must currently preserve.
    pub(crate) fn keep(&self, state: &State) -> Retention {
        let mut in_use = self.pins.versions();
        in_use.extend([state.anchor.version, state.committed.version]);
        in_use.extend(state.target);
        in_use.sort_unstable();
        in_use.dedup();
        Retention {
            committed: state.committed.version,
            in_use,
            base: state.durable.version,
            base_pages: state.durable.pages,
        }
    }

    /// Prunes every chain.
    pub(crate) fn prune_all(&self) {
        let keep = {
            let mut state = self.state();
            let keep = self.keep(&state);
            let oldest = keep
                .in_use
                .first()
                .copied()
                .unwrap_or(keep.committed)
                .min(keep.base);
            let from = state
                .sizes
                .range(..=oldest)
                .next_back()
                .map(|(version, _)| *version);
            if let Some(from) = from {
                state.sizes = state.sizes.split_off(&from);
            }
            keep
        };
        for shard in &self.shards {
            let mut removed = Vec::new();
            shard
                .write()
                .unwrap_or_else(PoisonError::into_inner)
                .retain(|page, chain| {
                    removed.extend(chain.prune(*page, &keep));
                    !chain.is_empty()
                });
            self.drop_links(removed);
        }
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        self.memory.users.lock().remove(&self.serial);
        for shard in std::mem::take(&mut self.shards) {
            let chains = shard.into_inner().unwrap_or_else(PoisonError::into_inner);
            self.drop_links(chains.into_values().flat_map(|chain| chain.into_links()));
        }
    }
}
