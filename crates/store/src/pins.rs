//! Tracks which versions readers have pinned.
//!
//! A pin can be revoked to free memory or spill space (safety rule 11: pins and spilling). SQL
//! readers are revoked first, oldest first; snapshots and backups only as a last resort. The next
//! read through a revoked pin fails.

use crate::Version;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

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

struct Held {
    version: Version,
    kind: PinKind,
    ended: Arc<AtomicBool>,
}

#[derive(Default)]
struct State {
    next: u64,
    held: BTreeMap<u64, Held>,
}

/// The pins of a generation.
#[derive(Default)]
pub(crate) struct Pins(Mutex<State>);

/// The id of a pin, and the flag that is set when the pin is revoked.
pub(crate) struct Ticket {
    pub(crate) number: u64,
    pub(crate) ended: Arc<AtomicBool>,
}

impl Pins {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, version: Version, kind: PinKind) -> Ticket {
        let mut state = self.state();
        state.next += 1;
        let (number, ended) = (state.next, Arc::new(AtomicBool::new(false)));
        state.held.insert(
            number,
            Held {
                version,
                kind,
                ended: ended.clone(),
            },
        );
        Ticket { number, ended }
    }

    /// Releases a pin. Does nothing if the pin was revoked.
    pub(crate) fn remove(&self, number: u64) {
        self.state().held.remove(&number);
    }

    /// Returns the pinned versions in no particular order.
    pub(crate) fn versions(&self) -> Vec<Version> {
        self.state()
            .held
            .values()
            .map(|held| held.version)
            .collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.state().held.len()
    }

    /// Returns the oldest pinned version.
    pub(crate) fn oldest(&self) -> Option<Version> {
        self.state().held.values().map(|held| held.version).min()
    }

    /// Revokes the oldest pin of the lowest kind, considering only kinds up to `most`. Returns
    /// whether there was such a pin.
    pub(crate) fn end_one(&self, most: PinKind) -> bool {
        let mut state = self.state();
        let first = state
            .held
            .iter()
            .filter(|(_, held)| held.kind <= most)
            .min_by_key(|(number, held)| (held.kind, held.version, **number))
            .map(|(number, _)| *number);
        let Some(held) = first.and_then(|number| state.held.remove(&number)) else {
            return false;
        };
        held.ended.store(true, Ordering::Release);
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
        let ended = |ticket: &Ticket| ticket.ended.load(Ordering::Acquire);
        assert!(pins.end_one(PinKind::Sql));
        assert!(ended(&old) && !ended(&young) && !ended(&snapshot));
        assert!(pins.end_one(PinKind::Sql));
        assert!(!pins.end_one(PinKind::Sql), "no SQL reader should be left");
        assert!(pins.end_one(PinKind::Backup));
        assert!(ended(&snapshot));
        assert_eq!(pins.count(), 0);
    }
}
