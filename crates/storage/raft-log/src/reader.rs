//! The worker that reads and verifies entries that are no longer cached.

use crate::LogError;
use crate::LogIdentity;
use crate::buffer::Read;
use crate::frame::{Frame, Record, Seed};
use crate::index::Location;
use crate::segment;
use crate::shared::Shared;
use sqlrep_core::{Entry, LogIndex, StorageError};
use sqlrep_disk::File;
use sqlrep_env::{Turn, Worker};
use std::sync::Arc;

pub(crate) struct Reader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) identity: LogIdentity,
}

impl Worker for Reader {
    fn turn(&mut self) -> Turn {
        let read = {
            let mut buffer = self.shared.buffer();
            match buffer.reads.pop_front() {
                Some(read) => read,
                None if buffer.closing => return Turn::Stop,
                None => return Turn::Idle,
            }
        };
        serve(&self.shared, self.identity, read);
        Turn::Again
    }
}

pub(crate) fn serve(shared: &Shared, identity: LogIdentity, read: Read) {
    let entries = read.entries.iter();
    let found: Result<Vec<Entry>, LogError> = entries
        .map(|(index, number, file, location)| entry(identity, *index, *number, &**file, *location))
        .collect();
    let found = found.map_err(StorageError::from);
    match &found {
        Ok(entries) => shared.buffer().stats.entries_read += entries.len() as u64,
        // Treat a read error as fatal: a drive that can't be read can't be trusted with writes.
        Err(error @ StorageError::Failed { .. }) => shared.fail(error.clone()),
        Err(_) => {}
    }
    (read.done)(found);
}

fn entry(
    identity: LogIdentity,
    index: LogIndex,
    number: u64,
    file: &dyn File,
    location: Location,
) -> Result<Entry, LogError> {
    let offset = u64::from(location.offset);
    let length = usize::try_from(location.bytes).expect("a frame's size fits in a usize");
    let mut bytes = vec![0; length];
    file.read_exact_at(offset, &mut bytes)?;
    let frame = Frame::decode(&Seed::new(identity, number), offset, &bytes);
    match frame.and_then(|frame| frame.record()) {
        Some(Record::Entry(entry)) if entry.id.index == index => Ok(entry),
        _ => Err(LogError::Corrupt {
            file: segment::path(number),
            offset,
            what: format!("the frame of entry {index} is corrupt"),
        }),
    }
}
