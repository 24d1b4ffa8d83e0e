//! The memory that a node shares with its clients.

use super::{Client, connect_with, mount};
use sqlrep_node::{BoardFile, CacheMemory, Node, PageService, PageServiceOptions};
use sqlrep_page_client::hello;
use sqlrep_pages_wire::{Hello, board};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// A board or a shared cache.
pub(super) struct Memory {
    bytes: Mutex<Vec<u8>>,
    /// Whether writes fail.
    pub(super) is_broken: AtomicBool,
}

impl BoardFile for Memory {
    fn read_at(&self, offset: usize, into: &mut [u8]) -> io::Result<()> {
        into.copy_from_slice(&self.bytes.lock().unwrap()[offset..][..into.len()]);
        Ok(())
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        if self.is_broken.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes.lock().unwrap()[offset..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }
}

impl CacheMemory for Memory {
    fn bytes(&self) -> usize {
        self.bytes.lock().unwrap().len()
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        BoardFile::write_at(self, offset, bytes)
    }

    fn clear(&self) -> io::Result<()> {
        BoardFile::write_at(self, 0, &vec![0; self.bytes()])
    }
}

impl Memory {
    pub(super) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes: Mutex::new(vec![0; bytes]),
            is_broken: AtomicBool::new(false),
        })
    }

    /// Creates a mount with a board.
    pub(super) fn mount(
        node: &Node,
        configure: impl FnOnce(&mut PageServiceOptions),
    ) -> (Arc<Self>, PageService) {
        let board = Self::new(board::BYTES);
        let service = mount(node, |options| {
            options.board = Some(board.clone());
            configure(options);
        });
        (board, service)
    }

    pub(super) fn word(&self, offset: usize) -> [u8; 8] {
        let mut word = [0; 8];
        self.read_at(offset, &mut word).unwrap();
        word
    }

    pub(super) fn counter(&self) -> u64 {
        u64::from_le_bytes(self.word(board::COUNTER_OFFSET))
    }

    pub(super) fn leased_counter(&self) -> u64 {
        u64::from_le_bytes(self.word(board::LEASED_COUNTER_OFFSET))
    }

    pub(super) fn set_active(&self, client: &Client, is_active: bool) {
        let offset = board::slot_offset(client.welcome.slot.unwrap());
        BoardFile::write_at(self, offset, &[is_active.into()]).unwrap();
    }
}

pub(super) async fn connect_with_slot(service: &PageService) -> Client {
    let hello = Hello {
        wants_slot: true,
        ..hello(1)
    };
    connect_with(service, hello).await.unwrap()
}
