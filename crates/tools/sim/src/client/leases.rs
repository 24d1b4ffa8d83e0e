//! A client that reads often through a mount with leases. Like `libsqlrep`, it reuses its pin for
//! as long as the board allows. It also checks every page in the shared cache.

use super::pages::{Connection, unsigned};
use super::{Client, REGISTERS};
use crate::history::{CallResult, Operation};
use crate::world::Stage;
use sqlrep_core::ReadLevel;
use sqlrep_env::Lock;
use sqlrep_node::{BoardFile, CacheMemory, PageService, PageServiceOptions};
use sqlrep_page_client::ClientError;
use sqlrep_pages_wire::{Level, Request, board, shared_pages};
use std::io;
use std::sync::{Arc, MutexGuard};

/// The counter names for reads without a request, and for pages found in the shared cache.
pub(crate) const COUNTERS: [&str; 2] = ["reads on a reused pin", "pages in the shared cache"];

/// Smaller than most databases, so that pages share slots.
const CACHE_BYTES: usize = 32 << 10;

struct Memory(Lock<Vec<u8>>);

impl Memory {
    fn contents(&self) -> MutexGuard<'_, Vec<u8>> {
        self.0.lock()
    }
}

impl BoardFile for Memory {
    fn read_at(&self, offset: usize, into: &mut [u8]) -> io::Result<()> {
        into.copy_from_slice(&self.contents()[offset..][..into.len()]);
        Ok(())
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.contents()[offset..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }
}

impl CacheMemory for Memory {
    fn bytes(&self) -> usize {
        CACHE_BYTES
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        BoardFile::write_at(self, offset, bytes)
    }

    fn clear(&self) -> io::Result<()> {
        self.contents().fill(0);
        Ok(())
    }
}

fn word(bytes: &[u8], offset: usize) -> [u8; 8] {
    *bytes[offset..]
        .first_chunk()
        .expect("the word is within the memory")
}

/// The memory that a node shares with its clients.
pub(crate) struct Shared {
    board: Arc<Memory>,
    cache: Arc<Memory>,
}

impl Shared {
    /// Gives a mount leases, a board and a shared cache.
    pub(crate) fn attach(options: &mut PageServiceOptions) -> Self {
        let memory = |bytes| Arc::new(Memory(Lock::new(vec![0; bytes])));
        let (board, cache) = (memory(board::BYTES), memory(CACHE_BYTES));
        options.leases = true;
        options.board = Some(board.clone());
        options.cache = Some(cache.clone());
        Self { board, cache }
    }

    fn counter(&self) -> u64 {
        u64::from_le_bytes(word(&self.board.contents(), board::LEASED_COUNTER_OFFSET))
    }
}

impl Client {
    /// Reads registers through `service` until it stops, or the simulation reaches its quiet stage.
    pub(crate) async fn read_under_leases(self, service: PageService, shared: Shared) {
        self.set_up().await;
        // The connection fails only if the node is stopping.
        let Ok(mut connection) = self.connect(&service).await else {
            return;
        };
        let (mut reusable, mut is_open) = (None, true);
        while is_open && self.world.stage() != Stage::Quiet {
            tokio::time::sleep(self.random.millis(1, 40)).await;
            let (register, level) = (self.random.below(REGISTERS), ReadLevel::Linearizable);
            let operation = Operation::Read { register, level };
            let call = self.record_start(&operation);
            let read = async {
                let is_valid =
                    |(counter, end)| counter == shared.counter() && self.world.now() < end;
                if reusable.is_some_and(is_valid) {
                    self.world.count(COUNTERS[0]);
                } else {
                    reusable = None;
                    let end = self.world.now() + board::LEASE * 100 / self.machine.clock_rate();
                    let counter = connection.begin(Level::Linearizable).await?.counter;
                    reusable = (counter != 0).then_some((counter, end));
                    self.use_shared_cache(&mut connection, &shared).await?;
                }
                let sql = format!("SELECT v FROM registers WHERE id = {register}");
                let values = connection.image.integers(&sql);
                values.map_err(|error| ClientError::Violation(format!("{sql}: {error}")))
            };
            let result = match Box::pin(read).await {
                Ok(values) => CallResult::Value(unsigned(values)),
                Err(error) => {
                    self.check_error(&error);
                    is_open = !matches!(error, ClientError::Closed(_));
                    CallResult::Rejected(error.to_string())
                }
            };
            self.record_end(call, &operation, &result);
        }
    }

    /// Compares the cache with the client's verified copy, and makes the node add a page to it.
    async fn use_shared_cache(
        &self,
        connection: &mut Connection,
        shared: &Shared,
    ) -> Result<(), ClientError> {
        let (state, copy) = (connection.state, &connection.image);
        let (cache, mut image) = (shared.cache.contents().clone(), vec![0; copy.page_bytes]);
        for (number, expected) in (1..).zip(copy.bytes.chunks(copy.page_bytes)) {
            let words = (CACHE_BYTES, |offset| word(&cache, offset));
            if shared_pages::read(words, &state, number, &mut image) {
                self.world.count(COUNTERS[1]);
                if image != expected {
                    let what = format!("the shared cache has a wrong page {number} for {state:?}");
                    return Err(ClientError::Violation(what));
                }
            }
        }
        // The first pages change most often.
        let first = self.random.below(state.pages.clamp(1, 16).into());
        let request = Request::Read {
            state,
            first: 1 + u32::try_from(first).expect("the number is small"),
            count: 1,
        };
        connection.call(&request).await.map(drop)
    }
}
