//! The operations whose effects are durable when they return.

use super::record::{self, Manifest};
use super::segment::{self, Frame, Frames, Place};
use super::state::{State, Tail};
use super::write::Writer;
use super::{ChangeLog, DIRECTORY};
use crate::{ChangesError, Cursor, EntryChanges};
use sqlrep_disk::{DiskError, OpenMode};
use std::ops::Range;

/// The right to sync files and to replace records.
#[derive(Default)]
pub(super) struct Syncer {
    /// The manifest that this process has made durable, or nothing.
    manifest: Vec<u8>,
    /// Whether this process has made the log's directory itself durable.
    has_directory: bool,
}

impl ChangeLog {
    /// Makes the events, the coverage and the rest of the log's state durable. Appends can proceed
    /// while this call waits for the disk.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The log remains usable, and what it couldn't store becomes a hole.
    pub fn sync(&self) -> Result<(), ChangesError> {
        self.report(self.sync_all(&mut self.syncer.lock()))
    }

    /// Stores a range that was fetched from another node. `entries` are all entries with events
    /// after `after` and up to `through`. Only the parts that this log lacks are used.
    ///
    /// # Errors
    ///
    /// Fails if `entries` are out of order or outside the range, and on a disk error.
    pub fn fill(
        &self,
        after: u64,
        through: u64,
        entries: &[EntryChanges],
    ) -> Result<(), ChangesError> {
        let entries: Vec<_> = entries.iter().map(|entry| (0, entry.clone())).collect();
        self.fill_for(after, through, &entries)
    }

    /// Like [`fill`](Self::fill), with the ID of each entry's database.
    pub fn fill_for(
        &self,
        after: u64,
        through: u64,
        entries: &[(u64, EntryChanges)],
    ) -> Result<(), ChangesError> {
        let mut indexes = entries.iter().map(|(_, entry)| entry.index);
        let last = indexes.try_fold(after, |last, index| (last < index).then_some(index));
        if last.is_none_or(|last| last > through) {
            let what = format!("the entries are not in order between {after} and {through}");
            return Err(ChangesError::Malformed { what });
        }
        let frames: Vec<_> = entries
            .iter()
            .filter_map(|(id, it)| Frame::of(*id, it))
            .collect();
        let mut writer = self.writer.lock();
        let through = through.min(self.state.lock().head);
        let stored = self.store(&mut writer, after, through, &frames);
        drop(writer);
        self.report(stored.and_then(|()| self.sync_all(&mut self.syncer.lock())))
    }

    /// Deletes everything except the delivered cursor.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The log is empty nevertheless, and deletes the old files before it
    /// writes new ones, but a restart until then may find some of the old files.
    pub fn clear(&self) -> Result<(), ChangesError> {
        self.report(self.wipe(&mut self.syncer.lock(), &mut self.writer.lock()))
    }

    /// Deletes the entries after `index`, because the log continues there with other entries.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The entries are gone nevertheless, possibly with earlier ones, but a
    /// restart may find them again.
    pub fn truncate_after(&self, index: u64) -> Result<(), ChangesError> {
        let (mut syncer, mut writer) = (self.syncer.lock(), self.writer.lock());
        if self.state.lock().start > Some(index) || index == 0 {
            return self.report(self.wipe(&mut syncer, &mut writer));
        }
        let flushed = self.flush(&mut writer);
        let cut = flushed.and(self.cut(&mut writer, index));
        drop(writer);
        // Rewriting the manifest syncs the directory, and with it the deletions.
        syncer.manifest.clear();
        self.report(cut.and_then(|()| self.sync_all(&mut syncer)))
    }

    /// Stores the cursor up to which the webhook has received the events. Does nothing while the
    /// feed is off.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. A restart then finds this cursor or an earlier one.
    pub fn set_delivered(&self, cursor: Cursor) -> Result<(), ChangesError> {
        let mut syncer = self.syncer.lock();
        if !self.state.lock().is_on() {
            return Ok(());
        }
        self.store_delivered(&mut syncer, cursor)
    }

    /// Stores `cursor` as the delivered cursor if there is none, even while the feed is off.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn ensure_delivered(&self, cursor: Cursor) -> Result<(), ChangesError> {
        let mut syncer = self.syncer.lock();
        match self.delivered() {
            Some(_) => Ok(()),
            None => self.store_delivered(&mut syncer, cursor),
        }
    }

    fn store_delivered(&self, syncer: &mut Syncer, cursor: Cursor) -> Result<(), ChangesError> {
        *self.delivered.lock() = Some(cursor);
        let bytes = record::encode_delivered(cursor);
        record::replace(&*self.disk, record::DELIVERED_FILE, &bytes)?;
        Ok(self.sync_names(syncer)?)
    }

    fn wipe(&self, syncer: &mut Syncer, writer: &mut Writer) -> Result<(), DiskError> {
        *self.state.lock() = State::default();
        syncer.manifest.clear();
        writer.must_wipe = true;
        self.delete_garbage(writer)
    }

    fn cut(&self, writer: &mut Writer, index: u64) -> Result<(), DiskError> {
        let mut state = self.state.lock();
        state.tail = Tail::default();
        state.head = state.head.min(index);
        state.lost.retain_mut(|[after, through]| {
            *through = index.min(*through);
            after < through
        });
        let first_dropped = if state.floor >= index { 0 } else { index };
        state.floor = state.floor.min(index);
        let dropped = state.segments.split_off(&first_dropped);
        state.garbage.extend(dropped.values().map(|s| s.number));
        // Bytes after a segment's valid end may hold later entries too, which a scan would find.
        let segments = state.segments.values();
        let long = segments.filter(|s| s.end.index > index || s.size > s.end.offset);
        let long: Vec<_> = long.map(|s| (s.number, s.seek(index), s.end)).collect();
        drop(state);
        let mut result = Ok(());
        for (number, from, end) in long {
            result = result.and(self.cut_segment(writer, number, from..end, index));
        }
        result.and(self.delete_garbage(writer))
    }

    /// Cuts a segment at the last frame in `range` whose index is at most `index`.
    fn cut_segment(
        &self,
        writer: &mut Writer,
        number: u64,
        range: Range<Place>,
        index: u64,
    ) -> Result<(), DiskError> {
        let (mut valid, mut covered) = (range.start, range.start.index);
        let file = self.disk.open(&segment::path(number), OpenMode::Existing);
        let cut = file.and_then(|file| {
            let mut frames = Frames::new(&*file, number, valid, range.end.offset);
            while frames.next_frame().is_some_and(|f| f.index <= index) {
                valid = frames.place;
            }
            // The first deleted frame also covered the entries without events before it.
            covered = frames.place.index.min(index);
            file.set_len(valid.offset)?;
            file.sync()
        });
        let mut state = self.state.lock();
        let Some((after, segment)) = state.find(number) else {
            return cut;
        };
        if cut.is_err() {
            let first = segment.first();
            state.shrink(number, first);
            return cut;
        }
        segment.size = valid.offset;
        state.shrink(number, valid);
        drop(state);
        self.store(writer, after.max(valid.index), covered, &[])
    }

    fn sync_all(&self, syncer: &mut Syncer) -> Result<(), DiskError> {
        let mut writer = self.writer.lock();
        let flushed = self.flush(&mut writer);
        if writer.must_wipe || !self.state.lock().is_on() {
            return flushed;
        }
        drop(writer);
        let synced = self.sync_segments(syncer);
        flushed.and(synced).and(self.sync_manifest(syncer))
    }

    fn sync_segments(&self, syncer: &mut Syncer) -> Result<(), DiskError> {
        let (mut unsynced, mut has_new) = (Vec::new(), false);
        for segment in self.state.lock().segments.values_mut() {
            if segment.durable < segment.end {
                has_new |= segment.durable == segment.first();
                unsynced.push((segment.number, segment.file.clone(), segment.end));
            } else if segment.capacity.is_none() {
                segment.file = None;
            }
        }
        if has_new {
            self.sync_names(syncer)?;
        }
        let mut result = Ok(());
        for (number, file, end) in unsynced {
            let open = || self.disk.open(&segment::path(number), OpenMode::Existing);
            let synced = file.map_or_else(open, Ok).and_then(|file| file.sync());
            let mut state = self.state.lock();
            let Some((_, segment)) = state.find(number) else {
                continue;
            };
            if synced.is_ok() {
                segment.durable = end.min(segment.end);
            } else {
                // The unsynced frames may be gone (fsync rule 5), so the file isn't used for them.
                let durable = segment.durable;
                state.shrink(number, durable);
                result = result.and(synced);
            }
        }
        result
    }

    fn sync_manifest(&self, syncer: &mut Syncer) -> Result<(), DiskError> {
        let manifest = self.state.lock().manifest().encode();
        if manifest != syncer.manifest {
            syncer.manifest.clear();
            record::replace(&*self.disk, Manifest::FILE, &manifest)?;
            self.sync_names(syncer)?;
            syncer.manifest = manifest;
        }
        Ok(())
    }

    fn sync_names(&self, syncer: &mut Syncer) -> Result<(), DiskError> {
        if !syncer.has_directory {
            self.disk.sync_dir("")?;
            syncer.has_directory = true;
        }
        self.disk.sync_dir(DIRECTORY)
    }
}
