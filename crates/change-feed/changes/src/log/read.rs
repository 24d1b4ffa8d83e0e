//! Reads entries from the tail in memory and from the segments.

use super::segment::{self, BLOCK_BYTES, Frame, Frames, Place, StoredFrame};
use super::state::{Location, Tail};
use super::{ChangeLog, LogRead};
use crate::ChangesError;
use crate::encoded::{EncodedEntry, EncodedRead};
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::sync::Arc;

/// The entries that a read has collected.
struct Batch {
    entries: Vec<EncodedEntry>,
    through: u64,
    bytes_left: u64,
}

impl Batch {
    fn new(after: u64, bytes_max: usize) -> Self {
        Self {
            entries: Vec::new(),
            through: after,
            bytes_left: (bytes_max as u64).max(1),
        }
    }

    fn push(&mut self, frame: &Frame) -> Result<(), ChangesError> {
        if frame.has_events() {
            self.entries.push(frame.entry()?);
            self.bytes_left = self.bytes_left.saturating_sub(frame.size());
        }
        self.through = frame.index;
        Ok(())
    }

    /// Returns `None` if the frame is malformed.
    fn push_stored(&mut self, frame: &StoredFrame, disk: &Arc<dyn Disk>) -> Option<()> {
        if frame.has_events() {
            self.entries.push(frame.entry(disk)?);
            self.bytes_left = self.bytes_left.saturating_sub(frame.size);
        }
        self.through = frame.index;
        Some(())
    }

    /// Returns the frames of `tail` that fit, so that they can be decoded without the lock.
    fn select(&self, tail: &Tail) -> Vec<Frame> {
        let (mut frames, mut bytes) = (Vec::new(), 0);
        for frame in tail.frames_after(self.through) {
            if bytes >= self.bytes_left {
                return frames;
            }
            bytes += frame.size();
            frames.push(frame.clone());
        }
        frames.push(Frame::empty(tail.through));
        frames
    }

    fn finish(self) -> EncodedRead {
        let (entries, through) = (Vec::new(), self.through);
        EncodedRead {
            outcome: LogRead::Entries { entries, through },
            entries: self.entries,
        }
    }
}

impl ChangeLog {
    /// Returns the entries after the index `after`, or the reason why there are none. The result
    /// ends with the first entry at which its stored size reaches `bytes_max`, or before a hole.
    ///
    /// A segment that turns out to be corrupt or missing becomes a hole.
    ///
    /// # Errors
    ///
    /// Fails if a file can't be opened. The coverage doesn't change in that case.
    pub fn read(&self, after: u64, bytes_max: usize) -> Result<LogRead, ChangesError> {
        // A large entry may expire before it is loaded, which the second attempt then reports.
        let loaded = self.read_encoded(after, bytes_max)?.load();
        loaded.or_else(|_| self.read_encoded(after, bytes_max)?.load())
    }

    /// Like [`read`](Self::read), but leaves large entries on the disk.
    pub fn read_encoded(&self, after: u64, bytes_max: usize) -> Result<EncodedRead, ChangesError> {
        let mut batch = Batch::new(after, bytes_max);
        while batch.bytes_left > 0 {
            let state = self.state.lock();
            match state.locate(batch.through) {
                Location::Absent(reason) if batch.through == after => return Ok(reason.into()),
                Location::Absent(_) => break,
                Location::Tail => {
                    let frames = batch.select(&state.tail);
                    drop(state);
                    frames.iter().try_for_each(|frame| batch.push(frame))?;
                    break;
                }
                Location::Segment(segment) => {
                    let (number, end) = (segment.number, segment.end);
                    let from = segment.seek(batch.through);
                    drop(state);
                    self.read_segment(number, from, end, &mut batch)?;
                }
            }
        }
        Ok(batch.finish())
    }

    /// Like [`read`](Self::read), but returns `None` instead of accessing the disk.
    #[must_use]
    pub fn read_buffered(&self, after: u64, bytes_max: usize) -> Option<LogRead> {
        self.read_encoded_buffered(after, bytes_max)?.load().ok()
    }

    /// Like [`read_encoded`](Self::read_encoded), but returns `None` instead of accessing the disk.
    #[must_use]
    pub fn read_encoded_buffered(&self, after: u64, bytes_max: usize) -> Option<EncodedRead> {
        let mut batch = Batch::new(after, bytes_max);
        let state = self.state.lock();
        let frames = match state.locate(after) {
            Location::Absent(reason) => return Some(reason.into()),
            Location::Segment(_) => return None,
            Location::Tail => batch.select(&state.tail),
        };
        drop(state);
        frames.iter().try_for_each(|frame| batch.push(frame)).ok()?;
        Some(batch.finish())
    }

    /// Adds frames to `batch` until the batch is full or the segment ends, or shrinks the segment.
    fn read_segment(
        &self,
        number: u64,
        from: Place,
        end: Place,
        batch: &mut Batch,
    ) -> Result<(), DiskError> {
        let file = match self.disk.open(&segment::path(number), OpenMode::Existing) {
            Ok(file) => file,
            Err(DiskError::NotFound { .. }) => {
                self.give_up(number, None);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let mut frames = Frames::new(&*file, number, from, end.offset);
        let mut remembered = from;
        while batch.bytes_left > 0 && frames.place != end {
            let valid = frames.place;
            let is_valid = frames.next_frame().is_some_and(|frame| {
                frame.index <= end.index
                    && (frame.index <= batch.through
                        || batch.push_stored(&frame, &self.disk).is_some())
            });
            if !is_valid {
                self.give_up(number, Some(valid));
                break;
            }
            if frames.place.offset >= remembered.offset + BLOCK_BYTES {
                remembered = frames.place;
                if let Some((_, segment)) = self.state.lock().find(number) {
                    segment.remember(remembered);
                }
            }
        }
        Ok(())
    }

    /// Removes the frames after `valid`, or all frames, from the coverage.
    fn give_up(&self, number: u64, valid: Option<Place>) {
        let mut state = self.state.lock();
        // The segment may have expired while it was being read.
        let Some((_, segment)) = state.find(number) else {
            return;
        };
        let (valid, through) = (valid.unwrap_or(segment.first()), segment.end.index);
        state.shrink(number, valid);
        drop(state);
        let (path, after) = (segment::path(number), valid.index);
        tracing::warn!(
            path,
            after,
            through,
            "stored changes are corrupt or missing"
        );
    }
}
