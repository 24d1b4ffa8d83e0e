//! Streams one committed state of the database as a SQLite file, a vacuumed copy or a SQL dump.

use super::scratch::{Scratch, ScratchSpace};
use super::slots::{Slot, Slots};
use super::{failed, replica_error, script_error, validate};
use async_trait::async_trait;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use sqlrep_core::{LogIndex, ReadBound, ReadLevel};
use sqlrep_engine::machine::Member;
use sqlrep_engine::requests::InitialDataGate;
use sqlrep_env::Actor;
use sqlrep_service::{Backup, BackupFormat, BackupOptions, ByteStream, FileError};
use sqlrep_sql::Functions;
use sqlrep_state_machine::{DatabaseImage, Replica};
use sqlrep_vfs::rusqlite::{self, Connection};
use std::io::{self, Write};
use std::sync::{Arc, LazyLock};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Maximum number of chunks buffered for the consumer.
const CHUNKS_MAX: usize = 4;

/// Size of a chunk in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Maximum number of concurrent exports of a node that need no conversion.
const EXPORTS_MAX: usize = 32;

/// The dumps and vacuumed copies. SQLite keeps files open for each, for as long as its consumer
/// takes, and all nodes of a process share the limit on open files.
static CONVERSIONS: LazyLock<Slots> = LazyLock::new(|| {
    let slots = sqlrep_disk::descriptors::reserve().div_ceil(32);
    Slots::new(usize::try_from(slots).expect("the reserve is small"))
});

type Chunk = Result<Bytes, String>;

/// The stream of chunks that the worker produces. An empty chunk marks the end of the file, so a
/// stream that closes without it is incomplete.
struct ChunkStream(mpsc::Receiver<Chunk>);

#[async_trait]
impl ByteStream for ChunkStream {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        match self.0.recv().await {
            Some(Ok(end)) if end.is_empty() => Ok(None),
            Some(chunk) => chunk.map(Some),
            None => Err("the backup stream ended unexpectedly".to_owned()),
        }
    }
}

/// The worker's end of the stream.
struct ChunkWriter {
    to: mpsc::Sender<Chunk>,
    buffer: Vec<u8>,
}

impl ChunkWriter {
    fn send(&self, chunk: Chunk) -> io::Result<()> {
        let gone = |_| {
            io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the client stopped reading the backup",
            )
        };
        self.to.blocking_send(chunk).map_err(gone)
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.buffer.is_empty() {
            true => Ok(()),
            false => {
                let chunk = std::mem::take(&mut self.buffer);
                self.send(Ok(chunk.into()))
            }
        }
    }
}

/// The state to back up, and the resources and options for doing so.
struct Job {
    image: DatabaseImage,
    scratch: ScratchSpace,
    functions: Functions,
    options: BackupOptions,
    _slot: Slot,
}

/// Streams the database to clients.
pub(crate) struct Downloads {
    pub(crate) member: Member,
    pub(crate) gate: Arc<InitialDataGate>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) scratch: ScratchSpace,
    pub(crate) slots: Slots,
}

impl Downloads {
    /// Creates the slots that all databases of a node share.
    pub(crate) fn slots() -> Slots {
        Slots::new(EXPORTS_MAX)
    }

    pub(crate) async fn stream(&self, options: BackupOptions) -> Result<Backup, FileError> {
        self.gate.admit(options.wait_max).await?;
        if options.vacuum && options.format != BackupFormat::Sqlite {
            return Err(FileError::Input("invalid backup format".to_owned()));
        }
        let (slots, what) = match options.vacuum || options.format == BackupFormat::Sql {
            true => (&*CONVERSIONS, "SQL dumps and vacuumed backups"),
            false => (&self.slots, "exports"),
        };
        let slot = timeout(options.wait_max, slots.acquire(self.member.binding().id)).await;
        let slot =
            slot.map_err(|_| failed(format!("too many {what} are in progress; retry later")))?;
        let level = match options.local {
            true => ReadLevel::None,
            false => ReadLevel::Linearizable,
        };
        let bound = ReadBound {
            wait_max: Some(options.wait_max),
            ..ReadBound::default()
        };
        let permitted = self.member.permit_contents(level, bound).await;
        let permit = permitted.map_err(|_| FileError::NoLeader)?;
        let image = self.replica.image();
        let is_plain =
            options.format == BackupFormat::Sqlite && !options.vacuum && !options.compress;
        let bytes = is_plain.then(|| image.bytes().max(self.scratch.page_bytes().into()));
        // The last entry of a named database may be older than anything in the change feed.
        let index = (image.end().id.max(permit.at)).map_or(LogIndex(0), |id| id.index);
        let job = Job {
            image,
            scratch: self.scratch.clone(),
            functions: self.replica.functions().clone(),
            options,
            _slot: slot,
        };
        let (to, pieces) = mpsc::channel(CHUNKS_MAX);
        let worker = Actor::start(&*self.replica.env().executor, "backup", 1, ());
        let buffer = Vec::with_capacity(CHUNK_BYTES);
        let queued = worker.send(move |()| job.run(ChunkWriter { to, buffer }));
        queued.map_err(|_| failed("failed to start the backup"))?;
        let pieces = Box::new(ChunkStream(pieces));
        Ok(Backup {
            index,
            bytes,
            pieces,
        })
    }
}

impl Job {
    fn run(mut self, mut out: ChunkWriter) {
        let done = match self.options.compress {
            false => self.write(&mut out),
            true => {
                let mut encoder = GzEncoder::new(&mut out, Compression::fast());
                let written = self.write(&mut encoder);
                written.and_then(|()| encoder.finish().map(drop).map_err(failed))
            }
        };
        let done = done.and_then(|()| out.flush().map_err(failed));
        let last = match done {
            Ok(()) => Ok(Bytes::new()),
            Err(error) => {
                tracing::warn!(%error, "failed to stream a backup");
                Err(error.to_string())
            }
        };
        // The send fails only if the consumer has disconnected.
        out.send(last).ok();
    }

    fn write(&mut self, out: &mut impl Write) -> Result<(), FileError> {
        match self.options.format {
            BackupFormat::Sqlite if !self.options.vacuum => self.copy(out),
            BackupFormat::Sqlite => {
                let compact = validate::compact(self.scratch()?, &self.scratch, &self.functions)?;
                io::copy(&mut compact.cursor(), out)
                    .map(drop)
                    .map_err(failed)
            }
            BackupFormat::Sql => {
                let file = self.scratch()?;
                let sqlite = validate::open(&file, &self.functions)?;
                let warn = |warning: &str| tracing::warn!("{warning}");
                let dumped = sqlrep_script::dump_and_warn(&sqlite, &self.options.tables, out, warn);
                dumped.map(drop).map_err(script_error)
            }
        }
    }

    fn copy(&mut self, out: &mut impl Write) -> Result<(), FileError> {
        if self.image.bytes() == 0 {
            let file = empty_database(self.scratch.page_bytes()).map_err(failed)?;
            return out.write_all(&file).map_err(failed);
        }
        while let Some(chunk) = self.image.next_chunk().map_err(replica_error)? {
            out.write_all(&chunk).map_err(failed)?;
        }
        Ok(())
    }

    /// Copies the state to a scratch file, so that a slow consumer does not keep it pinned.
    fn scratch(&mut self) -> Result<Scratch, FileError> {
        let file = self.scratch.file()?;
        self.copy(&mut file.cursor())?;
        Ok(file)
    }
}

/// Returns a SQLite file without tables. Unlike a file of zero bytes, it can't be mistaken for SQL
/// text or a failed download.
pub(super) fn empty_database(page_bytes: u32) -> rusqlite::Result<Vec<u8>> {
    let mut sqlite = Connection::open_in_memory()?;
    sqlite.pragma_update(None, "page_size", page_bytes)?;
    sqlite.pragma_update(None, "user_version", 0)?;
    Ok(sqlite.serialize("main")?.to_vec())
}
