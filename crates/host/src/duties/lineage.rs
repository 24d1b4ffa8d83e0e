//! The ancestry of a cluster, which is encoded in its ID. A *survivor* is a cluster created from a
//! node of another cluster with `sqlrep recover --new-cluster`.
//!
//! ```text
//!   bits 63–32  family      random; a survivor keeps it
//!   bits 31–24  generation  random; a survivor increments it, modulo 256
//!   bits 23–1               random, and never all zero
//!   bit 0       legacy      set by releases that didn't mark their uploads; a survivor keeps it
//! ```
//!
//! The ID is replicated and opaque to earlier releases, so every member knows the ancestry, even in
//! a mixed-version cluster and after all original nodes have been replaced. A cluster recognizes
//! its last 127 ancestors.

use sqlrep_core::ClusterId;

const FAMILY: u64 = 0xffff_ffff_0000_0000;
const GENERATION_SHIFT: u32 = 24;
const RANDOM: u64 = 0x00ff_fffe;
const NONZERO: u64 = 2;
const LEGACY: u64 = 1;

/// The ancestry of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage(pub ClusterId);

impl Lineage {
    /// Returns the ID for a new, unrelated cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn new_cluster(random: u64) -> ClusterId {
        ClusterId((random | NONZERO) & !LEGACY)
    }

    /// Returns the ID for a new survivor of this cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn new_survivor(self, random: u64) -> ClusterId {
        let inherited = self.0.0 & (FAMILY | LEGACY);
        let generation = u64::from(self.generation().wrapping_add(1)) << GENERATION_SHIFT;
        ClusterId(inherited | generation | (random & RANDOM) | NONZERO)
    }

    /// Returns whether this cluster came from `ancestor` through one or more runs of
    /// `sqlrep recover --new-cluster`.
    #[must_use]
    pub fn is_survivor_of(self, ancestor: ClusterId) -> bool {
        let distance = self.generation().wrapping_sub(Self(ancestor).generation());
        self.0.0 & FAMILY == ancestor.0 & FAMILY && (1..128).contains(&distance)
    }

    /// Returns whether the cluster was formed by a release that didn't record the owner of an
    /// `--auto-backup` upload.
    #[must_use]
    pub fn is_legacy(self) -> bool {
        self.0.0 & LEGACY != 0
    }

    fn generation(self) -> u8 {
        (self.0.0 >> GENERATION_SHIFT).to_le_bytes()[0]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn survivors_succeed_their_ancestors_only(random: [u64; 4], is_legacy: bool) {
            let first = match is_legacy {
                true => ClusterId(random[0] | 1),
                false => Lineage::new_cluster(random[0]),
            };
            let second = Lineage(first).new_survivor(random[1]);
            let sibling = Lineage(first).new_survivor(random[2]);
            let third = Lineage(second).new_survivor(random[3]);
            prop_assert!(Lineage(second).is_survivor_of(first));
            prop_assert!(Lineage(third).is_survivor_of(first));
            prop_assert!(!Lineage(first).is_survivor_of(first));
            prop_assert!(!Lineage(first).is_survivor_of(second));
            prop_assert!(!Lineage(sibling).is_survivor_of(second));
            prop_assert!(!Lineage(second).is_survivor_of(ClusterId(first.0 ^ (1 << 40))));
            prop_assert_eq!(Lineage(first).is_legacy(), is_legacy);
            prop_assert_eq!(Lineage(third).is_legacy(), is_legacy);
        }
    }

    #[test]
    fn an_id_is_never_zero() {
        assert_ne!(Lineage::new_cluster(1), ClusterId(0));
        assert_ne!(
            Lineage(ClusterId(0xff00_0000)).new_survivor(0),
            ClusterId(0)
        );
    }

    #[test]
    fn a_survivor_knows_its_ancestor_when_the_generation_wraps() {
        let last = Lineage::new_cluster(0xff << GENERATION_SHIFT);
        let survivor = Lineage(Lineage(last).new_survivor(0));
        assert_eq!(survivor.generation(), 0);
        assert!(survivor.is_survivor_of(last));
        assert!(!Lineage(last).is_survivor_of(survivor.0));
    }
}
