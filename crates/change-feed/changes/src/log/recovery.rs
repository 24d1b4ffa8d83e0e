//! Rebuilds the log's state from its files. Whatever is invalid is left out of the coverage.

use super::DIRECTORY;
use super::record::{self, Manifest};
use super::segment::{self, Frames, Header, Place};
use super::state::{Segment, State};
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::collections::BTreeMap;

/// Returns the names in the log's directory, or `None` if the directory doesn't exist.
pub(super) fn list(disk: &dyn Disk) -> Result<Option<Vec<String>>, DiskError> {
    match disk.list(DIRECTORY) {
        Err(DiskError::NotFound { .. }) => Ok(None),
        names => names.map(Some),
    }
}

/// Returns the state, and the highest segment number in use.
pub(super) fn recover(disk: &dyn Disk, names: &[String]) -> (State, u64) {
    let manifest = record::load(disk, Manifest::FILE, Manifest::decode).unwrap_or_default();
    let listed: BTreeMap<_, _> = manifest.segments.iter().map(|s| (s[0], *s)).collect();
    let mut highest = listed.keys().next_back().copied().unwrap_or(0);
    let ends = listed.values().map(|segment| segment[2]);
    let ends = ends.chain(manifest.lost.iter().map(|[_, through]| *through));
    let mut state = State {
        start: manifest.start,
        head: ends.max().unwrap_or(0),
        lost: manifest.lost,
        ..State::default()
    };
    let (mut floor, mut segments) = (manifest.floor, Vec::new());
    for number in names.iter().filter_map(|name| segment::parse_name(name)) {
        highest = highest.max(number);
        match load(disk, number, listed.get(&number)) {
            Ok(Some((header, segment))) => {
                floor = floor.max(header.floor);
                segments.push(segment);
            }
            Ok(None) => state.garbage.push(number),
            Err(error) => {
                tracing::warn!(%error, "discarding a segment of the change log");
                state.garbage.push(number);
            }
        }
    }
    // Ranges overlap if a segment was given up after an error, and turned out to be valid.
    segments.sort_by_key(|segment| segment.first().index);
    let mut covered = 0;
    for segment in segments {
        let after = segment.first().index.max(covered);
        if after < segment.end.index {
            covered = segment.end.index;
            state.segments.insert(after, segment);
        } else {
            state.garbage.push(segment.number);
        }
    }
    state.head = state.head.max(covered);
    state.raise_floor(floor);
    (state, highest)
}

/// Loads a segment. One that the manifest lists isn't scanned; readers verify its frames.
fn load(
    disk: &dyn Disk,
    number: u64,
    listed: Option<&[u64; 5]>,
) -> Result<Option<(Header, Segment)>, DiskError> {
    let file = disk.open(&segment::path(number), OpenMode::Existing)?;
    let Some(header) = Header::read(&*file)?.filter(|header| header.number == number) else {
        return Ok(None);
    };
    let mut segment = Segment::new(number, header.after);
    segment.size = file.size()?;
    if let Some(&[_, after, index, offset, newest]) = listed
        && after == header.after
        && offset <= segment.size
    {
        segment.end = Place { offset, index };
        segment.durable = segment.end;
        segment.newest = newest;
    } else {
        // The frames count as unsynced, because a crash of the process leaves them in the cache.
        let mut frames = Frames::new(&*file, number, segment.first(), segment.size);
        while let Some(frame) = frames.next_frame() {
            if frame.has_events() {
                segment.newest = frame.index;
            }
        }
        segment.end = frames.place;
    }
    Ok(Some((header, segment)))
}
