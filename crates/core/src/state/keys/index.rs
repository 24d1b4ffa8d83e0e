//! Finds the positions of records by the hashes of their names.
//!
//! The slots are sorted, and divided into leaves, so that the overhead of the persistent tree is
//! shared by many keys. A clone shares all leaves, and a change copies one of them.

use super::records::Position;
use rpds::RedBlackTreeMapSync;
use std::hash::{DefaultHasher, Hasher};

/// Number of slots above which a leaf is split.
const LEAF_SLOTS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    hash: u64,
    position: Position,
}

impl Slot {
    const MAX: Self = Self {
        hash: u64::MAX,
        position: Position::MAX,
    };

    fn new(name: &[u8], position: Position) -> Self {
        // Clients choose the names, and could construct many collisions for xxh3. The hash never
        // leaves this process, so it may differ between releases.
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        let hash = hasher.finish();
        Self { hash, position }
    }
}

/// An index of the records in one queue.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    /// The leaves by their upper bounds. A slot is in the first leaf whose bound isn't below it.
    leaves: RedBlackTreeMapSync<Slot, Box<[Slot]>>,
}

impl Index {
    /// Returns the positions of the records that may have `name`.
    pub(super) fn candidates(&self, name: &[u8]) -> impl Iterator<Item = Position> {
        let first = Slot::new(name, 0);
        let leaves = self.leaves.range(first..);
        let slots = leaves.flat_map(move |(_, leaf)| &leaf[rank(leaf, first)..]);
        slots
            .take_while(move |slot| slot.hash == first.hash)
            .map(|slot| slot.position)
    }

    pub(super) fn insert(&mut self, name: &[u8], position: Position) {
        let slot = Slot::new(name, position);
        let (bound, leaf) = self.leaf_of(slot);
        let (before, after) = leaf.split_at(rank(leaf, slot));
        let slots = [before, &[slot], after].concat();
        if slots.len() <= LEAF_SLOTS_MAX {
            self.leaves.insert_mut(bound, slots.into());
            return;
        }
        let (lower, upper) = slots.split_at(slots.len() / 2);
        self.leaves.insert_mut(lower[lower.len() - 1], lower.into());
        self.leaves.insert_mut(bound, upper.into());
    }

    /// Removes what [`insert`](Self::insert) has added with the same arguments.
    pub(super) fn remove(&mut self, name: &[u8], position: Position) {
        let slot = Slot::new(name, position);
        let (bound, leaf) = self.leaf_of(slot);
        let at = leaf.binary_search(&slot).expect("every record has a slot");
        let slots = [&leaf[..at], &leaf[at + 1..]].concat();
        if slots.is_empty() {
            self.leaves.remove_mut(&bound);
        } else {
            self.leaves.insert_mut(bound, slots.into());
        }
    }

    /// Returns the bound and the slots of the leaf to which `slot` belongs.
    fn leaf_of(&self, slot: Slot) -> (Slot, &[Slot]) {
        match self.leaves.range(slot..).next() {
            Some((bound, leaf)) => (*bound, leaf),
            None => (Slot::MAX, &[]),
        }
    }
}

/// Returns the number of slots in `leaf` that are below `slot`.
fn rank(leaf: &[Slot], slot: Slot) -> usize {
    leaf.partition_point(|other| *other < slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_hashes_are_found_across_leaves() {
        let mut index = Index::default();
        for position in 0..500 {
            index.insert(b"same", position);
            index.insert(&position.to_le_bytes(), position);
        }
        for position in 0..200 {
            index.remove(b"same", position);
        }
        assert!(index.candidates(b"same").eq(200..500));
        for position in 0..500_u64 {
            assert!(index.candidates(&position.to_le_bytes()).eq([position]));
        }
        assert_eq!(index.candidates(b"other").count(), 0);
    }
}
