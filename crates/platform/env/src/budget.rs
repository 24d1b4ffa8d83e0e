//! Memory budgets that concurrent operations share, for data such as request bodies, responses and
//! query results.
//!
//! Each operation has its own size limit, but thousands of operations at their limits would exhaust
//! any amount of memory.
//!
//! Invariant: the reservations of a budget never exceed its size. A reservation that doesn't fit
//! fails immediately, and never waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A limit on the total number of bytes that its [`Reservation`]s may hold.
#[derive(Debug)]
pub struct MemoryBudget {
    reserved: AtomicUsize,
    bytes_max: usize,
    /// The parent budget, against which the same bytes are also counted.
    outer: Option<Arc<Self>>,
}

/// A number of bytes that are reserved in a [`MemoryBudget`]. They are released on drop.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
    /// A reservation of the same bytes in another budget.
    within: Option<Box<Self>>,
}

impl MemoryBudget {
    /// Creates a budget of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            reserved: AtomicUsize::new(0),
            bytes_max,
            outer: None,
        })
    }

    /// Creates a budget inside `outer`. Its reservations also count against `outer`.
    #[must_use]
    pub fn inside(outer: &Arc<Self>, bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            reserved: AtomicUsize::new(0),
            bytes_max,
            outer: Some(outer.clone()),
        })
    }

    /// Returns the size of the largest reservation that fits when nothing else is reserved.
    #[must_use]
    pub fn capacity(&self) -> usize {
        let outer = self.outer.as_deref().map_or(usize::MAX, Self::capacity);
        self.bytes_max.min(outer)
    }

    /// Returns an empty reservation.
    #[must_use]
    pub fn reservation(self: &Arc<Self>) -> Reservation {
        Reservation {
            budget: self.clone(),
            bytes: 0,
            within: self
                .outer
                .as_ref()
                .map(|outer| Box::new(outer.reservation())),
        }
    }

    /// Returns an empty reservation that counts against both this budget and `other`.
    #[must_use]
    pub fn reservation_within(self: &Arc<Self>, other: &Arc<Self>) -> Reservation {
        let (mut reservation, mut own) = (self.reservation(), other.reservation());
        own.within = reservation.within.take();
        reservation.within = Some(Box::new(own));
        reservation
    }
}

impl Reservation {
    /// Returns the size beyond which this reservation can never grow. A caller that needs more must
    /// report a limit, because a retry doesn't help.
    #[must_use]
    pub fn capacity(&self) -> usize {
        let within = self.within.as_deref().map_or(usize::MAX, Self::capacity);
        self.budget.bytes_max.min(within)
    }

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
        self.budget.reserved.fetch_sub(bytes, Ordering::AcqRel);
        if let Some(within) = &mut self.within {
            within.shrink(bytes);
        }
    }

    fn take(&mut self, bytes: usize) -> bool {
        let max = self.budget.bytes_max;
        let fits = |reserved: usize| reserved.checked_add(bytes).filter(|all| *all <= max);
        let grown = self
            .budget
            .reserved
            .try_update(Ordering::AcqRel, Ordering::Acquire, fits);
        if grown.is_ok() {
            self.bytes += bytes;
        }
        grown.is_ok()
    }

    /// Releases all reserved bytes.
    pub fn release(&mut self) {
        if let Some(within) = &mut self.within {
            within.release();
        }
        let bytes = std::mem::take(&mut self.bytes);
        self.budget.reserved.fetch_sub(bytes, Ordering::AcqRel);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_never_exceed_the_budget() {
        let budget = MemoryBudget::new(100);
        let (mut one, mut other) = (budget.reservation(), budget.reservation());
        assert!(one.grow(60) && other.grow(40));
        assert!(!one.grow(1) && !other.grow(usize::MAX));
        drop(one);
        assert!(other.grow(60));
        other.release();
        assert!(budget.reservation().grow(100), "the bytes were released");
        drop(other);
        assert_eq!(budget.reserved.load(Ordering::Acquire), 0);
    }

    #[test]
    fn a_reservation_within_another_budget_counts_in_both() {
        let (all, one) = (MemoryBudget::new(100), MemoryBudget::new(60));
        let (mut first, mut second) = (all.reservation_within(&one), all.reservation_within(&one));
        assert!(first.grow(50) && !second.grow(20) && second.grow(10));
        let mut other = all.reservation();
        assert!(other.grow(40) && !first.grow(1));
        drop((first, second));
        assert!(other.grow(60) && !all.reservation_within(&one).grow(1));
        drop(other);
        assert!(all.reservation_within(&one).grow(60), "no bytes are leaked");
    }

    #[test]
    fn the_capacity_is_the_largest_reservation_that_ever_fits() {
        for [outer, inner, other] in [[10, 20, 30], [20, 10, 30], [30, 20, 10]] {
            let budget = MemoryBudget::inside(&MemoryBudget::new(outer), inner);
            assert_eq!(budget.capacity(), outer.min(inner));
            let mut reservation = budget.reservation_within(&MemoryBudget::new(other));
            assert!(!reservation.grow(11) && reservation.grow(10));
            assert_eq!(reservation.capacity(), 10);
        }
    }

    #[test]
    fn nested_budgets_share_their_parent() {
        let all = MemoryBudget::new(100);
        let (bodies, responses, one) = (
            MemoryBudget::inside(&all, 80),
            MemoryBudget::inside(&all, 80),
            MemoryBudget::new(50),
        );
        let (mut body, mut response) = (bodies.reservation_within(&one), responses.reservation());
        assert!(!body.grow(51) && body.grow(50));
        assert!(!response.grow(51) && response.grow(50) && !bodies.reservation().grow(1));
        drop(response);
        assert!(!responses.reservation().grow(81) && responses.reservation().grow(50));
        drop(body);
        let reserved =
            [&all, &bodies, &responses, &one].map(|budget| budget.reserved.load(Ordering::Acquire));
        assert_eq!(reserved, [0; 4], "no bytes are leaked");
    }
}
