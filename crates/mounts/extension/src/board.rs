//! The memory that a process shares with its node: the board and the shared page cache.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use sqlrep_pages_wire::{Level, State, board, shared_pages};

use crate::ffi::os::{Mapping, ReadOnlyMapping};

pub(crate) struct Board {
    words: Mapping,
}

impl Board {
    pub(crate) fn map(socket: &Path) -> io::Result<Self> {
        let file = (File::options().read(true).write(true)).open(board::path(socket))?;
        let words = Mapping::new(&file, board::BYTES)?;
        Ok(Self { words })
    }

    fn load(&self, offset: usize) -> u64 {
        u64::from_le(self.words.word(offset).load(SeqCst))
    }

    pub(crate) fn has_id(&self, id: u64) -> bool {
        self.load(0).to_le_bytes() == board::MAGIC && self.load(board::ID_OFFSET) == id
    }

    /// Returns the counter of the pins that a transaction at `level` may reuse.
    pub(crate) fn counter(&self, level: Level) -> u64 {
        self.load(match level {
            Level::Linearizable => board::LEASED_COUNTER_OFFSET,
            Level::Local => board::COUNTER_OFFSET,
        })
    }

    pub(crate) fn set_active(&self, slot: u32, is_active: bool) {
        let word = self.words.word(board::slot_offset(slot));
        word.store(u64::from(is_active).to_le(), SeqCst);
    }
}

pub(crate) struct SharedCache(ReadOnlyMapping);

impl SharedCache {
    pub(crate) fn map(file: &File) -> io::Result<Self> {
        ReadOnlyMapping::new(file).map(Self)
    }

    /// Fills `image` with a page of `state`, which the node has pinned, or returns false.
    pub(crate) fn read(&self, state: &State, number: u32, image: &mut [u8]) -> bool {
        let cache = (self.0.bytes(), |offset| self.0.word(offset));
        shared_pages::read(cache, state, number, image)
    }
}
