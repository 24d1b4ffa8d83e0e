//! Writes frames to segments, and deletes the oldest segments. Nothing here syncs a segment.

use super::record::Manifest;
use super::segment::{self, Frame, HEADER_BYTES, Header, LARGE_BYTES, Place};
use super::state::{Segment, State};
use super::{ChangeLog, DIRECTORY, recovery};
use sqlrep_disk::{DiskError, File, OpenMode};
use std::sync::Arc;

/// The right to create, extend and delete segments.
pub(super) struct Writer {
    pub(super) last_number: u64,
    /// Whether the files of a cleared log have yet to be deleted.
    pub(super) must_wipe: bool,
}

/// The segment that a write extends.
struct Target {
    number: u64,
    file: Arc<dyn File>,
    offset: u64,
    capacity: u64,
    /// The segment's header if the segment is new, and otherwise empty.
    header: Vec<u8>,
}

impl ChangeLog {
    /// Writes the part of the tail that no segment holds, including what earlier calls failed to
    /// write.
    pub(super) fn flush(&self, writer: &mut Writer) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        state.tail.unwritten = 0;
        let through = state.tail.through;
        let unwritten = state.first_unwritten(state.tail.after, through);
        let after = unwritten.map_or(through, |(after, _)| after);
        let frames: Vec<_> = state.tail.frames_after(after).cloned().collect();
        drop(state);
        self.store(writer, after, through, &frames)
    }

    /// Writes the parts of a range that no segment holds. `frames` are the range's events.
    pub(super) fn store(
        &self,
        writer: &mut Writer,
        mut after: u64,
        through: u64,
        frames: &[Frame],
    ) -> Result<(), DiskError> {
        self.delete_garbage(writer)?;
        loop {
            let Some((from, to)) = self.state.lock().first_unwritten(after, through) else {
                return Ok(());
            };
            let count = |index| frames.partition_point(|frame| frame.index <= index);
            let part = &frames[count(from)..count(to)];
            let last = Frame::empty(to);
            let needs_last = part.last().is_none_or(|frame| frame.index < to);
            if let Some(target) = self.choose_target(writer, from, part.first().unwrap_or(&last))? {
                let part = part.iter().chain(needs_last.then_some(&last));
                after = self.extend(target, from, part)?;
            }
        }
    }

    /// Returns a segment that ends at `after` and has room for `frame`. Returns `None` if making
    /// room has expired the frame itself.
    fn choose_target(
        &self,
        writer: &mut Writer,
        after: u64,
        frame: &Frame,
    ) -> Result<Option<Target>, DiskError> {
        let mut state = self.state.lock();
        if let Some((_, previous)) = state.segments.range_mut(..after).next_back()
            && previous.end.index == after
            && let (Some(capacity), Some(file)) = (previous.capacity, &previous.file)
        {
            if previous.end.offset + frame.size() <= capacity {
                return Ok(Some(Target {
                    number: previous.number,
                    file: file.clone(),
                    offset: previous.end.offset,
                    capacity,
                    header: Vec::new(),
                }));
            }
            previous.capacity = None;
        }
        // A segment with a large frame gets the usual room as well, so that the next small entry
        // doesn't expire that frame.
        let is_large = HEADER_BYTES + frame.size() > self.sizes.segment;
        let capacity = self.sizes.segment + if is_large { frame.size() } else { 0 };
        if let Some(newer) = self.make_room(&mut state, after, capacity) {
            state.raise_floor(if is_large { frame.index } else { newer });
        }
        let floor = state.floor;
        drop(state);
        self.delete_garbage(writer)?;
        if floor > after {
            return Ok(None);
        }
        writer.last_number += 1;
        let number = writer.last_number;
        self.disk.create_dir(DIRECTORY)?;
        let file = self.disk.open(&segment::path(number), OpenMode::New);
        let file = file.inspect_err(|_| self.state.lock().garbage.push(number))?;
        let header = Header {
            number,
            after,
            floor,
        };
        Ok(Some(Target {
            number,
            file,
            offset: 0,
            capacity,
            header: header.encode(),
        }))
    }

    /// Expires segments before `after` until a new segment of `capacity` bytes fits. If newer
    /// segments leave no room, returns the index after which they begin.
    fn make_room(&self, state: &mut State, after: u64, capacity: u64) -> Option<u64> {
        // One other segment stays open, so that appending and filling a hole can alternate.
        let open = state.segments.values_mut().filter(|s| s.capacity.is_some());
        open.rev().skip(1).for_each(|s| s.capacity = None);
        let charge = |segment: &Segment| segment.capacity.unwrap_or(segment.size);
        let mut total = capacity + state.segments.values().map(charge).sum::<u64>();
        while total > self.sizes.files {
            let (&begin, oldest) = state.segments.first_key_value()?;
            if begin >= after {
                return Some(begin);
            }
            total -= charge(oldest);
            state.raise_floor(oldest.end.index);
        }
        None
    }

    /// Writes the frames that fit in `target`, up to the first large one. Returns the last index.
    fn extend<'a>(
        &self,
        target: Target,
        after: u64,
        frames: impl Iterator<Item = &'a Frame>,
    ) -> Result<u64, DiskError> {
        let (number, mut bytes) = (target.number, target.header);
        let (mut index, mut newest) = (after, 0);
        let mut large_body: &[u8] = &[];
        for frame in frames {
            if target.offset + bytes.len() as u64 + frame.size() > target.capacity {
                break;
            }
            frame.write_header(number, &mut bytes);
            index = frame.index;
            if frame.has_events() {
                newest = index;
            }
            if frame.size() > LARGE_BYTES {
                large_body = &frame.body;
                break;
            }
            bytes.extend_from_slice(&frame.body);
        }
        let middle = target.offset + bytes.len() as u64;
        let offset = middle + large_body.len() as u64;
        let mut written = target.file.write_at(target.offset, &bytes);
        if written.is_ok() && !large_body.is_empty() {
            written = target.file.write_at(middle, large_body);
        }
        if written.is_ok() {
            target.file.write_back(target.offset..offset);
        }
        let mut state = self.state.lock();
        if target.offset == 0 {
            let mut segment = Segment::new(number, after);
            (segment.capacity, segment.file) = (Some(target.capacity), Some(target.file));
            state.segments.insert(after, segment);
        }
        // A reader may have found the segment corrupt in the meantime, and closed it.
        if let Some((_, segment)) = state.find(number) {
            segment.size = offset;
            if written.is_ok() && segment.capacity.is_some() {
                segment.end = Place { offset, index };
                segment.newest = segment.newest.max(newest);
            } else {
                let valid = segment.end;
                state.shrink(number, valid);
            }
        }
        written.map(|()| index)
    }

    /// Deletes the files that are no longer part of the log.
    pub(super) fn delete_garbage(&self, writer: &mut Writer) -> Result<(), DiskError> {
        if writer.must_wipe {
            if let Some(names) = recovery::list(&*self.disk)? {
                for name in names {
                    if name.starts_with(Manifest::FILE) || segment::parse_name(&name).is_some() {
                        self.disk.remove(&format!("{DIRECTORY}/{name}"))?;
                    }
                }
                self.disk.sync_dir(DIRECTORY)?;
            }
            writer.must_wipe = false;
        }
        loop {
            let Some(number) = self.state.lock().garbage.pop() else {
                return Ok(());
            };
            let removed = self.disk.remove(&segment::path(number));
            removed.inspect_err(|_| self.state.lock().garbage.push(number))?;
        }
    }
}
