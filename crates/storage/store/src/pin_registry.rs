//! Tracks which versions readers have pinned.
//!
//! A pin can be revoked to free memory or spill space (safety rule 11: pins and spilling). SQL
//! readers are revoked first, oldest first; snapshots and backups only as a last resort. The next
//! read through a revoked pin fails.

use crate::Version;
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The purpose of a pin. Pins are revoked in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PinKind {
    /// An SQL reader.
    Sql,
    /// A snapshot that is being sent to another node.
    Snapshot,
    /// A backup.
    Backup,
}

struct PinEntry {
    version: Version,
    kind: PinKind,
    revoked: Arc<AtomicBool>,
}

#[derive(Default)]
struct State {
    next: u64,
    active: BTreeMap<u64, PinEntry>,
}

/// The pins of a generation.
#[derive(Default)]
pub(crate) struct Pins(Lock<State>);

/// The id of a pin, and the flag that is set when the pin is revoked.
pub(crate) struct PinHandle {
    pub(crate) number: u64,
    pub(crate) revoked: Arc<AtomicBool>,
}

impl Pins {
    pub(crate) fn add(&self, version: Version, kind: PinKind) -> PinHandle {
        let mut state = self.0.lock();
        state.next += 1;
        let (number, revoked) = (state.next, Arc::new(AtomicBool::new(false)));
        state.active.insert(
            number,
            PinEntry {
                version,
                kind,
                revoked: revoked.clone(),
            },
        );
        PinHandle { number, revoked }
    }

    /// Releases a pin. Does nothing if the pin was revoked.
    pub(crate) fn remove(&self, number: u64) {
        self.0.lock().active.remove(&number);
    }

    /// Returns the pinned versions in no particular order.
    pub(crate) fn versions(&self) -> Vec<Version> {
        self.0
            .lock()
            .active
            .values()
            .map(|active| active.version)
            .collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().active.len()
    }

    /// Returns the oldest pinned version.
    pub(crate) fn oldest(&self) -> Option<Version> {
        self.0
            .lock()
            .active
            .values()
            .map(|active| active.version)
            .min()
    }

    /// Revokes the oldest pin of the lowest-priority kind, considering only kinds up to `most`.
    /// Returns whether there was such a pin.
    pub(crate) fn revoke_one(&self, most: PinKind) -> bool {
        let mut state = self.0.lock();
        let first = state
            .active
            .iter()
            .filter(|(_, active)| active.kind <= most)
            .min_by_key(|(number, active)| (active.kind, active.version, **number))
            .map(|(number, _)| *number);
        let Some(active) = first.and_then(|number| state.active.remove(&number)) else {
            return false;
        };
        active.revoked.store(true, Ordering::Release);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 11: SQL readers are revoked first, oldest first. Snapshots are revoked only on request,
    /// and backups last.
    #[test]
    fn pins_are_revoked_in_priority_order() {
        let pins = Pins::default();
        let young = pins.add(Version(5), PinKind::Sql);
        let snapshot = pins.add(Version(1), PinKind::Snapshot);
        let old = pins.add(Version(2), PinKind::Sql);
        let revoked = |handle: &PinHandle| handle.revoked.load(Ordering::Acquire);
        assert!(pins.revoke_one(PinKind::Sql));
        assert!(revoked(&old) && !revoked(&young) && !revoked(&snapshot));
        assert!(pins.revoke_one(PinKind::Sql));
        assert!(
            !pins.revoke_one(PinKind::Sql),
            "no SQL reader should be left"
        );
        assert!(pins.revoke_one(PinKind::Backup));
        assert!(revoked(&snapshot));
        assert_eq!(pins.count(), 0);
    }
}
