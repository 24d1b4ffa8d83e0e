//! The order in which the jobs of several databases get a pool's workers.
//!
//! The workers and the queue each follow the rule of `shares`. The database with the fewest running
//! jobs goes first, and otherwise the oldest job.

use crate::{DatabaseId, PoolLimit};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a database's running jobs, and the sequence number of its oldest waiting one.
type Rank = (usize, u64, DatabaseId);

struct Lane<J> {
    waiting: BTreeMap<u64, J>,
    running: usize,
}

impl<J> Lane<J> {
    fn rank(&self, owner: DatabaseId) -> Option<Rank> {
        Some((self.running, *self.waiting.keys().next()?, owner))
    }
}

/// The waiting and running jobs of a pool.
pub struct FairQueue<J> {
    /// The databases that have a waiting or running job. The only one stays when it is idle,
    /// because most nodes have one database.
    lanes: BTreeMap<DatabaseId, Lane<J>>,
    ranks: BTreeSet<Rank>,
    waiting: usize,
    running: usize,
    waiting_max: usize,
    running_max: usize,
}

impl<J> FairQueue<J> {
    /// Creates a queue for a pool whose workers beyond `running_max` are the reserve.
    #[must_use]
    pub const fn new(running_max: usize, waiting_max: usize) -> Self {
        Self {
            lanes: BTreeMap::new(),
            ranks: BTreeSet::new(),
            waiting: 0,
            running: 0,
            waiting_max,
            running_max,
        }
    }

    /// Changes a lane, and keeps the totals and the ranks in line with it.
    fn change<T>(&mut self, owner: DatabaseId, change: impl FnOnce(&mut Lane<J>) -> T) -> T {
        let lane = self.lanes.entry(owner).or_insert_with(|| Lane {
            waiting: BTreeMap::new(),
            running: 0,
        });
        if let Some(rank) = lane.rank(owner) {
            self.ranks.remove(&rank);
        }
        self.waiting -= lane.waiting.len();
        self.running -= lane.running;
        let result = change(lane);
        self.waiting += lane.waiting.len();
        self.running += lane.running;
        self.ranks.extend(lane.rank(owner));
        if lane.waiting.is_empty() && lane.running == 0 && self.lanes.len() > 1 {
            self.lanes.remove(&owner);
        }
        result
    }

    /// Returns the number of waiting jobs.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.waiting
    }

    /// Returns whether another job of this database may wait.
    #[must_use]
    pub fn has_room_for(&self, owner: DatabaseId) -> bool {
        let own = self.lanes.get(&owner).map_or(0, |lane| lane.waiting.len());
        PoolLimit(self.waiting_max).allows(self.waiting + 1, own + 1)
    }

    /// Adds a job, whose `number` must be higher than all earlier ones.
    pub fn push(&mut self, owner: DatabaseId, number: u64, job: J) {
        self.change(owner, |lane| lane.waiting.insert(number, job));
    }

    /// Removes a job if it is still waiting.
    pub fn withdraw(&mut self, owner: DatabaseId, number: u64) -> Option<J> {
        self.lanes.get(&owner)?.waiting.get(&number)?;
        self.change(owner, |lane| lane.waiting.remove(&number))
    }

    /// Removes all waiting jobs.
    pub fn drain(&mut self) -> Vec<J> {
        let next = || {
            let &(_, number, owner) = self.ranks.first()?;
            self.withdraw(owner, number)
        };
        std::iter::from_fn(next).collect()
    }

    /// Returns whether a free worker would get a job.
    #[must_use]
    pub fn can_start(&self) -> bool {
        (self.ranks.first())
            .is_some_and(|(own, ..)| PoolLimit(self.running_max).allows(self.running + 1, own + 1))
    }

    /// Returns the job for a free worker, which counts as running until [`finish`](Self::finish).
    pub fn start(&mut self) -> Option<(DatabaseId, J)> {
        let &(_, number, owner) = self.ranks.first().filter(|_| self.can_start())?;
        self.change(owner, |lane| {
            lane.running += 1;
            Some((owner, lane.waiting.remove(&number)?))
        })
    }

    /// Records the end of a job.
    pub fn finish(&mut self, owner: DatabaseId) {
        self.change(owner, |lane| lane.running -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_gets_one_worker_of_the_reserve_and_then_an_equal_share() {
        let (mut queue, [busy, other]) = (FairQueue::new(4, 100), [0, 1].map(DatabaseId));
        let start_all = |queue: &mut FairQueue<u64>| {
            Vec::from_iter(std::iter::from_fn(|| Some(queue.start()?.1)))
        };
        (0..6).for_each(|number| queue.push(busy, number, number));
        assert_eq!(start_all(&mut queue), [0, 1, 2, 3]);
        (6..9).for_each(|number| queue.push(other, number, number));
        assert_eq!(start_all(&mut queue), [6]);
        for expected in [&[][..], &[7], &[4]] {
            queue.finish(busy);
            assert_eq!(start_all(&mut queue), expected);
        }
        assert_eq!(queue.drain(), [5, 8]);
        for owner in [busy, busy, other, other] {
            queue.finish(owner);
        }
        assert!(queue.lanes.len() == 1 && queue.ranks.is_empty());
    }

    #[test]
    fn the_reserve_of_the_queue_is_bounded_for_each_database_and_in_total() {
        let mut queue = FairQueue::new(1, 128);
        let fill = |id| {
            let before = queue.waiting();
            while queue.has_room_for(DatabaseId(id)) {
                queue.push(DatabaseId(id), queue.waiting() as u64, ());
            }
            queue.waiting() - before
        };
        let admitted = Vec::from_iter((0..18).map(fill));
        assert_eq!(admitted, [&[128][..], &[2; 16], &[0]].concat());
    }
}
