//! Memory budgets that concurrent operations share, such as request bodies, responses and query
//! results.
//!
//! Each operation has its own size limit, but thousands of operations at their limits would exhaust
//! any memory.
//!
//! Invariant: the reservations of a budget never exceed its size. A reservation that doesn't fit
//! fails immediately, and never waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A limit on the total number of bytes that its [`Reservation`]s may hold.
#[derive(Debug)]
pub struct Room {
    held: AtomicUsize,
    bytes_max: usize,
    /// The parent budget, against which the same bytes are also counted.
    outer: Option<Arc<Self>>,
}

/// A number of bytes that are reserved in a [`MemoryBudget`]. They are released on drop.
#[derive(Debug)]
pub struct Share {
    room: Arc<Room>,
    bytes: usize,
    /// A reservation of the same bytes in another budget.
    within: Option<Box<Self>>,
}

impl Room {
    /// Creates a budget of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            held: AtomicUsize::new(0),
            bytes_max,
            outer: None,
        })
    }

    /// Creates a budget inside `outer`. Its reservations also count against `outer`.
    #[must_use]
    pub fn inside(outer: &Arc<Self>, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            held: AtomicUsize::new(0),
            bytes_max,
            outer: Some(outer.clone()),
        })
    }

    /// Returns an empty reservation.
    #[must_use]
    pub fn share(self: &Arc<Self>) -> Share {
        Share {
            room: self.clone(),
            bytes: 0,
            within: self.outer.as_ref().map(|outer| Box::new(outer.share())),
        }
    }

    /// Returns an empty reservation that counts against both this budget and `other`.
    #[must_use]
    pub fn share_within(self: &Arc<Self>, other: &Arc<Self>) -> Share {
        let (mut share, mut own) = (self.share(), other.share());
        own.within = share.within.take();
        share.within = Some(Box::new(own));
        share
    }
}

impl Share {
    /// Reserves `bytes` more. Returns false, and reserves nothing, if any of the budgets would be
    /// exceeded.
    pub fn grow(&mut self, bytes: usize) -> bool {
        if let Some(within) = &mut self.within
            && !within.grow(bytes)
        {
            return false;
        }
        let grown = self.take(bytes);
        if !grown && let Some(within) = &mut self.within {
            within.shrink(bytes);
        }
        grown
    }

    fn shrink(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.room.held.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(within) = &mut self.within {
            within.shrink(bytes);
        }
    }

    fn take(&mut self, bytes: usize) -> bool {
        let max = self.room.bytes_max;
        let fits = |held: usize| held.checked_add(bytes).filter(|all| *all <= max);
        let grown = self
            .room
            .held
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, fits);
        if grown.is_ok() {
            self.bytes += bytes;
        }
        grown.is_ok()
    }

    /// Releases all reserved bytes.
    pub fn give_back(&mut self) {
        if let Some(within) = &mut self.within {
            within.give_back();
        }
        let bytes = std::mem::take(&mut self.bytes);
        self.room.held.fetch_sub(bytes, Ordering::AcqRel);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.give_back();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_never_exceed_the_budget() {
        let room = Room::new(100);
        let (mut one, mut other) = (room.share(), room.share());
        assert!(one.grow(60) && other.grow(40));
        assert!(!one.grow(1) && !other.grow(usize::MAX));
        drop(one);
        assert!(other.grow(60));
        other.give_back();
        assert!(room.share().grow(100), "the bytes were released");
        drop(other);
        assert_eq!(room.held.load(Ordering::Acquire), 0);
    }

    #[test]
    fn a_reservation_within_another_budget_counts_in_both() {
        let (all, one) = (Room::new(100), Room::new(60));
        let (mut first, mut second) = (all.share_within(&one), all.share_within(&one));
        assert!(first.grow(50) && !second.grow(20) && second.grow(10));
        let mut other = all.share();
        assert!(other.grow(40) && !first.grow(1));
        drop((first, second));
        assert!(other.grow(60) && !all.share_within(&one).grow(1));
        drop(other);
        assert!(all.share_within(&one).grow(60), "no bytes are leaked");
    }

    #[test]
    fn nested_budgets_share_their_parent() {
        let all = Room::new(100);
        let (bodies, answers, one) = (
            Room::inside(&all, 80),
            Room::inside(&all, 80),
            Room::new(50),
        );
        let (mut body, mut answer) = (bodies.share_within(&one), answers.share());
        assert!(!body.grow(51) && body.grow(50));
        assert!(!answer.grow(51) && answer.grow(50) && !bodies.share().grow(1));
        drop(answer);
        assert!(!answers.share().grow(81) && answers.share().grow(50));
        drop(body);
        let held = [&all, &bodies, &answers, &one].map(|room| room.held.load(Ordering::Acquire));
        assert_eq!(held, [0; 4], "no bytes are leaked");
    }
}
