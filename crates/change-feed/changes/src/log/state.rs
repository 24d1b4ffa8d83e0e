//! The log's state in memory: which ranges of log indexes are stored, and where.
//!
//! Nothing in this module accesses the disk, so the lock on the state is always held briefly.

use super::record::Manifest;
use super::segment::{BLOCK_BYTES, Frame, HEADER_BYTES, Place};
use super::{LogRead, LogStatus};
use sqlrep_disk::File;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Maximum number of ranges that are remembered as lost. Older ranges become holes again.
const LOST_RANGES_MAX: usize = 256;

pub(super) struct Segment {
    pub(super) number: u64,
    /// The end of the valid frames.
    pub(super) end: Place,
    /// The end of the synced frames.
    pub(super) durable: Place,
    /// Size of the file, which may have invalid bytes after `end`.
    pub(super) size: u64,
    /// The index of the newest event, or 0.
    pub(super) newest: u64,
    /// The length up to which frames may be added, or `None` if the segment is closed.
    pub(super) capacity: Option<u64>,
    /// The handle, for as long as the segment is open or unsynced.
    pub(super) file: Option<Arc<dyn File>>,
    /// Places at which a read can begin, in ascending order. Readers add them as they pass them.
    places: Vec<Place>,
}

impl Segment {
    /// Returns a closed segment without frames.
    pub(super) fn new(number: u64, after: u64) -> Self {
        let first = Place {
            offset: HEADER_BYTES,
            index: after,
        };
        Self {
            number,
            end: first,
            durable: first,
            size: HEADER_BYTES,
            newest: 0,
            capacity: None,
            file: None,
            places: vec![first],
        }
    }

    pub(super) fn first(&self) -> Place {
        self.places[0]
    }

    /// Returns the last known place that precedes all entries after `after`.
    pub(super) fn seek(&self, after: u64) -> Place {
        let count = self.places.partition_point(|place| place.index <= after);
        self.places[count.saturating_sub(1)]
    }

    pub(super) fn remember(&mut self, place: Place) {
        let last = self.places[self.places.len() - 1];
        if place.offset >= last.offset + BLOCK_BYTES && place <= self.end {
            self.places.push(place);
        }
    }
}

/// The most recently appended entries, whether or not they have been written.
#[derive(Default)]
pub(super) struct Tail {
    pub(super) after: u64,
    pub(super) through: u64,
    frames: VecDeque<Frame>,
    bytes: u64,
    /// Size of the frames that were added since the last attempt to write the tail.
    pub(super) unwritten: u64,
}

impl Tail {
    pub(super) fn at(index: u64) -> Self {
        Self {
            after: index,
            through: index,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, index: u64, frame: Option<Frame>) {
        self.through = index;
        if let Some(frame) = frame {
            self.bytes += frame.size();
            self.unwritten += frame.size();
            self.frames.push_back(frame);
        }
    }

    /// Drops the oldest frames, but never the newest one, until at most `bytes_max` are left.
    pub(super) fn evict(&mut self, bytes_max: u64) {
        while self.bytes > bytes_max
            && self.frames.len() > 1
            && let Some(frame) = self.frames.pop_front()
        {
            self.bytes -= frame.size();
            self.after = frame.index;
        }
    }

    pub(super) fn frames_after(&self, after: u64) -> impl Iterator<Item = &Frame> {
        let skipped = self.frames.partition_point(|frame| frame.index <= after);
        self.frames.range(skipped..)
    }
}

/// Where the entry after some index is.
pub(super) enum Location<'a> {
    Tail,
    Segment(&'a Segment),
    /// The entry isn't stored, for the given reason.
    Absent(LogRead),
}

#[derive(Default)]
pub(super) struct State {
    pub(super) start: Option<u64>,
    pub(super) floor: u64,
    /// The highest index that is known to be committed.
    pub(super) head: u64,
    /// The segments by the index after which they are used. Their ranges don't overlap.
    pub(super) segments: BTreeMap<u64, Segment>,
    pub(super) tail: Tail,
    pub(super) lost: Vec<[u64; 2]>,
    /// The numbers of the segment files that are yet to be deleted.
    pub(super) garbage: Vec<u64>,
    pub(super) failure: Option<String>,
}

impl State {
    /// Returns whether the log has been used since it was last cleared.
    pub(super) const fn is_on(&self) -> bool {
        self.head > 0 || self.start.is_some()
    }

    /// Returns the index up to which nothing is stored anymore.
    fn base(&self) -> u64 {
        self.floor.max(self.start.unwrap_or(0))
    }

    /// Returns the segment that holds the entry after `after`.
    pub(super) fn segment_after(&self, after: u64) -> Option<&Segment> {
        let (_, segment) = self.segments.range(..=after).next_back()?;
        (after < segment.end.index).then_some(segment)
    }

    /// Returns the key and the segment with the given number, unless the segment is gone.
    pub(super) fn find(&mut self, number: u64) -> Option<(u64, &mut Segment)> {
        let mut newest_first = self.segments.iter_mut().rev();
        let (after, segment) = newest_first.find(|(_, segment)| segment.number == number)?;
        Some((*after, segment))
    }

    /// Returns the index after which the next segment begins, but at most `through`.
    fn next_segment(&self, after: u64, through: u64) -> u64 {
        let next = self.segments.range(after..).next();
        next.map_or(through, |(next, _)| through.min(*next))
    }

    pub(super) fn locate(&self, after: u64) -> Location<'_> {
        if let Some(start) = self.start.filter(|start| after < *start) {
            Location::Absent(LogRead::BeforeStart { start })
        } else if after < self.floor {
            let through = self.floor;
            Location::Absent(LogRead::Expired { through })
        } else if after >= self.head {
            Location::Absent(LogRead::CaughtUp)
        } else if (self.tail.after..self.tail.through).contains(&after) {
            Location::Tail
        } else if let Some(segment) = self.segment_after(after) {
            Location::Segment(segment)
        } else {
            Location::Absent(self.describe_missing(after))
        }
    }

    fn describe_missing(&self, after: u64) -> LogRead {
        let mut through = self.next_segment(after, self.head);
        if after < self.tail.after && self.tail.after < self.tail.through {
            through = through.min(self.tail.after);
        }
        let ahead = self.lost.iter().filter(|[_, end]| after < *end);
        match ahead.min() {
            Some([begin, end]) if *begin <= after => LogRead::Lost {
                through: through.min(*end),
            },
            next => LogRead::Hole {
                through: next.map_or(through, |[begin, _]| through.min(*begin)),
            },
        }
    }

    /// Returns the ranges after `after` that are missing, and whether each of them is lost.
    pub(super) fn missing(&self, after: u64) -> impl Iterator<Item = (u64, u64, bool)> {
        let mut next = after.max(self.base());
        std::iter::from_fn(move || {
            loop {
                let after = next;
                let (through, is_lost) = match self.locate(after) {
                    Location::Tail => (self.tail.through, None),
                    Location::Segment(segment) => (segment.end.index, None),
                    Location::Absent(LogRead::Hole { through }) => (through, Some(false)),
                    Location::Absent(LogRead::Lost { through }) => (through, Some(true)),
                    Location::Absent(_) => return None,
                };
                next = through;
                if let Some(is_lost) = is_lost {
                    return Some((after, through, is_lost));
                }
            }
        })
    }

    /// Returns the first part of a range that belongs in a segment but isn't in one.
    pub(super) fn first_unwritten(&self, after: u64, through: u64) -> Option<(u64, u64)> {
        let mut after = after.max(self.base());
        while after < through {
            match self.segment_after(after) {
                Some(segment) => after = segment.end.index,
                None => return Some((after, self.next_segment(after, through))),
            }
        }
        None
    }

    pub(super) fn raise_start(&mut self, index: u64) {
        self.start = self.start.max(Some(index));
        self.drop_below_base();
    }

    pub(super) fn raise_floor(&mut self, index: u64) {
        self.floor = self.floor.max(index);
        self.drop_below_base();
    }

    fn drop_below_base(&mut self) {
        let base = self.base();
        self.head = self.head.max(base);
        self.lost.retain(|[_, through]| *through > base);
        while let Some(oldest) = self.segments.first_entry()
            && oldest.get().end.index <= base
        {
            self.garbage.push(oldest.remove().number);
        }
    }

    pub(super) fn mark_lost(&mut self, after: u64, through: u64) {
        let mut range = [after, through.min(self.head)];
        if range[0] >= range[1] {
            return;
        }
        self.lost.retain(|&[begin, end]| {
            let is_apart = end < range[0] || range[1] < begin;
            if !is_apart {
                range = [range[0].min(begin), range[1].max(end)];
            }
            is_apart
        });
        self.lost.push(range);
        if self.lost.len() > LOST_RANGES_MAX {
            self.lost.remove(0);
        }
    }

    /// Closes a segment, and gives up its frames after `end`.
    pub(super) fn shrink(&mut self, number: u64, end: Place) {
        let Some((after, segment)) = self.find(number) else {
            return;
        };
        segment.capacity = None;
        segment.end = segment.end.min(end);
        segment.durable = segment.durable.min(end);
        segment.newest = segment.newest.min(end.index);
        segment.places.retain(|place| *place <= end);
        if segment.end.index <= after {
            self.segments.remove(&after);
            self.garbage.push(number);
        }
    }

    pub(super) fn manifest(&self) -> Manifest {
        let segments = self.segments.values();
        let complete = segments.filter(|s| s.capacity.is_none() && s.durable == s.end);
        let describe = |s: &Segment| {
            let after = s.first().index;
            [s.number, after, s.end.index, s.end.offset, s.newest]
        };
        Manifest {
            start: self.start,
            floor: self.floor,
            lost: self.lost.clone(),
            segments: complete.map(describe).collect(),
        }
    }

    pub(super) fn status(&self) -> LogStatus {
        let written = self.segments.values().map(|segment| segment.newest);
        let newest = written.chain(self.tail.frames.back().map(|frame| frame.index));
        let last_missing = self.missing(0).last();
        let bytes: u64 = self.segments.values().map(|segment| segment.size).sum();
        LogStatus {
            start: self.start,
            floor: self.floor,
            head: self.head,
            complete_after: last_missing.map_or(self.base(), |(_, through, _)| through),
            newest_index: newest.max().filter(|index| *index > self.base()),
            bytes: bytes + self.tail.unwritten,
            failure: self.failure.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lost_ranges_become_holes_again() {
        let mut state = State {
            head: 10_000,
            ..State::default()
        };
        let last = 2 * LOST_RANGES_MAX as u64;
        for after in (0..=last).step_by(2) {
            state.mark_lost(after, after + 1);
        }
        let lost = Vec::from_iter(state.missing(0).filter(|(_, _, is_lost)| *is_lost));
        assert_eq!(lost.len(), LOST_RANGES_MAX);
        assert_eq!(lost.last(), Some(&(last, last + 1, true)));
        assert_eq!(state.missing(0).next(), Some((0, 2, false)));
    }
}
