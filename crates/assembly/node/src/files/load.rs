//! Loads an upload. It is buffered in a scratch file until it is complete, and then handled
//! according to its content:
//!
//! | content | handling |
//! | --- | --- |
//! | a SQLite file, optionally gzipped | replaces the database |
//! | SQL text that fits in a request (see `request`) | runs as one ordinary transaction |
//! | other SQL text | runs on a copy, which replaces the database if that has not changed |
//!
//! # Invariants
//!
//! 1. Running a script on a copy defines its semantics. A request is used only if its success has
//!    the same result. If the request fails, the script is run on a copy, which reports the error.
//! 2. A script is run on a copy only if its request certainly changed nothing.

mod replace;

pub(crate) use replace::Prepared;

use super::missing::log_missing_parts;
use super::replicate::Replicator;
use super::scratch::{Scratch, ScratchSpace};
use super::turns::LoadTurns;
use super::{failed, replica_error, request, schema, store_error, validate};
use crate::WRITE_WAIT_MAX;
use flate2::read::MultiGzDecoder;
use futures_util::future::BoxFuture;
use sqlrep_core::{EntryId, LogIndex, ReadBound, ReadLevel, WriteError};
use sqlrep_engine::activity::Tracker;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::requests::{InitialDataGate, Writes};
use sqlrep_engine::storage::Storage;
use sqlrep_env::{Actor, Executor};
use sqlrep_file_format::header::MAGIC;
use sqlrep_service::monitor::Caller;
use sqlrep_service::{ByteStream, FileError, LoadOptions, Loaded, Response, WriteOptions};
use sqlrep_sql::{Counters, Outcome};
use sqlrep_state_machine::{DatabaseChunks, Replica};
use sqlrep_store::{PageCount, ScratchFile};
use sqlrep_vfs::Meter;
use std::io::{self, BufReader, Read, Write};
use std::sync::Arc;
use tokio::sync::{Mutex, oneshot};

/// Maximum size of SQL text that is loaded as a request. Every node holds the request in memory.
const REQUEST_BYTES_MAX: u64 = 16 << 20;

/// Number of bytes of an upload that are buffered for one write. A client's chunks may be too small
/// to justify a thread switch.
const WRITE_BYTES: usize = 1 << 20;

/// The data received so far.
struct Upload {
    file: Scratch,
    bytes: u64,
    scratch: ScratchSpace,
}

/// A database that is ready to replace the cluster's database.
struct Replacement {
    chunks: DatabaseChunks,
    /// The checksum of the state that this database was derived from, or `None` for an uploaded
    /// SQLite file.
    base: Option<u64>,
    statements: Option<u64>,
    /// The counters after the last statement.
    counters: Counters,
    /// The reason why earlier releases can't open this database.
    upgrade_reason: Option<String>,
}

/// Receives the checksum of a database before that database is replicated. An error ends the load.
pub(crate) type Announce<'a> =
    Box<dyn FnOnce(u64) -> BoxFuture<'a, Result<(), FileError>> + Send + 'a>;

/// Loads uploads into the database.
pub(crate) struct Loads {
    peers: Peers,
    storage: Storage,
    gate: Arc<InitialDataGate>,
    writes: Arc<Writes>,
    tracker: Arc<Tracker>,
    pub(super) scratch: ScratchSpace,
    pub(crate) replicator: Replicator,
    /// Serializes the loads and compactions through this node.
    pub(super) lock: Mutex<()>,
}

impl Loads {
    pub(crate) fn new(
        peers: Peers,
        storage: Storage,
        gate: Arc<InitialDataGate>,
        writes: Arc<Writes>,
        tracker: Arc<Tracker>,
        (scratch, turns): (ScratchSpace, Arc<LoadTurns>),
    ) -> Self {
        Self {
            peers: peers.clone(),
            replicator: Replicator::new(
                peers,
                storage.settings.clone(),
                storage.env().clone(),
                turns,
            ),
            storage,
            gate,
            writes,
            tracker,
            scratch,
            lock: Mutex::default(),
        }
    }

    /// Loads a client's upload.
    pub(crate) async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError> {
        self.gate.admit_load(WRITE_WAIT_MAX).await?;
        let loaded = Box::pin(self.load_upload(file, options, None)).await?;
        self.inspect(loaded.0.index).await;
        Ok(loaded)
    }

    /// Loads the initial data, which the gate is waiting for, into an empty database.
    pub(crate) async fn load_initial(
        &self,
        file: Box<dyn ByteStream>,
        announce: Announce<'_>,
    ) -> Result<(), FileError> {
        let options = LoadOptions {
            only_if_empty: true,
            ..LoadOptions::default()
        };
        let (loaded, _) = Box::pin(self.load_upload(file, options, Some(announce))).await?;
        self.inspect(loaded.index).await;
        Ok(())
    }

    /// Looks for what doesn't work in the database that was loaded at `index`.
    async fn inspect(&self, index: LogIndex) {
        self.storage.note_load(self.peers.member.binding().id);
        log_missing_parts(&self.peers.member, &self.storage.replica, index).await;
    }

    async fn load_upload(
        &self,
        mut pieces: Box<dyn ByteStream>,
        options: LoadOptions,
        announce: Option<Announce<'_>>,
    ) -> Result<(Loaded, Counters), FileError> {
        let _guard = self.lock.try_lock().map_err(|_| FileError::Busy)?;
        let _upload = self.replicator.turns.admit_upload().await;
        let scratch = self.scratch.clone();
        let upload = Upload {
            file: scratch.file()?,
            bytes: 0,
            scratch,
        };
        let worker = Worker::start(&*self.storage.env().executor, upload);
        let mut buffer = Vec::new();
        while let Some(chunk) = pieces.next().await.map_err(FileError::Input)? {
            buffer.extend_from_slice(&chunk);
            if buffer.len() >= WRITE_BYTES {
                let rest = buffer.split_off(buffer.len() / WRITE_BYTES * WRITE_BYTES);
                let whole = std::mem::replace(&mut buffer, rest);
                worker.call(move |upload| upload.take(&whole)).await?;
            }
        }
        worker.call(move |upload| upload.take(&buffer)).await?;
        let is_file = worker.call(|upload| upload.is_file()).await?;
        if !is_file && options.only_file {
            return Err(FileError::Input("invalid SQLite data".to_owned()));
        }
        // An empty file is a valid SQLite database, but more often the result of a failed download.
        // As initial data, it can't destroy anything.
        if !options.only_if_empty && worker.call(|upload| Ok(upload.is_empty())).await? {
            let what = "the file is empty: expected a SQLite database or SQL text";
            return Err(FileError::Input(what.to_owned()));
        }
        if !is_file
            && !options.only_if_empty
            && let Some(loaded) = self.as_request(&worker, options.caller.clone()).await?
        {
            return Ok(loaded);
        }
        if !is_file {
            self.catch_up().await?;
        }
        let storage = self.storage.clone();
        let ready = worker.end(move |upload| match is_file {
            true => upload.into_file(&storage),
            false => upload.into_text(&storage, options.only_if_empty),
        });
        let Replacement {
            chunks,
            base,
            statements,
            counters,
            upgrade_reason,
        } = ready.await?;
        Box::pin(self.check_releases(upgrade_reason.as_deref())).await?;
        self.check_size(&chunks)?;
        if let Some(announce) = announce {
            announce(chunks.checksum()).await?;
        }
        let base = base.or(options.only_if_empty.then_some(EMPTY));
        let index = Box::pin(self.replicator.replicate(chunks, base))
            .await?
            .index;
        Ok((Loaded { index, statements }, counters))
    }

    /// Fails if a member may be unable to open a replacement for this reason.
    async fn check_releases(&self, upgrade_reason: Option<&str>) -> Result<(), FileError> {
        let Some(reason) = upgrade_reason else {
            return Ok(());
        };
        let checked = self.peers.check_members_support_schema(reason).await;
        checked.map_err(failed)
    }

    /// Applies the database's size limit to its replacement.
    pub(crate) fn check_size(&self, chunks: &DatabaseChunks) -> Result<(), FileError> {
        let (store, after) = (self.storage.store(), PageCount(chunks.progress().0));
        match store.exceeded_limit(store.committed().pages, after) {
            Some(bytes_max) => Err(FileError::Input(format!(
                "the result would exceed the size limit of this database, {bytes_max} bytes"
            ))),
            None => Ok(()),
        }
    }

    /// Replaces the database with a compacted copy of itself. Fails if the database is modified in
    /// the meantime. The caller holds the lock for loads.
    pub(super) async fn replace_with_compacted_copy(&self) -> Result<EntryId, FileError> {
        let _upload = self.replicator.turns.admit_upload().await;
        let (scratch, replica) = (self.scratch.clone(), self.storage.replica.clone());
        let upload = Upload {
            file: scratch.file()?,
            bytes: 0,
            scratch,
        };
        let worker = Worker::start(&*self.storage.env().executor, upload);
        let ready = worker.end(move |Upload { file, scratch, .. }| {
            let base = copy_database(&replica, &file)?;
            let compact = validate::compact(file, &scratch, replica.functions())?;
            Replacement::of(compact.file, &scratch, Some(base))
        });
        let Replacement { chunks, base, .. } = ready.await?;
        Box::pin(self.replicator.replicate(chunks, base)).await
    }

    /// Waits until this node has applied all acknowledged writes, because a script runs on a copy
    /// of its local state.
    pub(crate) async fn catch_up(&self) -> Result<(), FileError> {
        let bound = ReadBound {
            wait_max: Some(crate::QUERY_WAIT_MAX),
            ..ReadBound::default()
        };
        let permitted = self
            .peers
            .member
            .permit(ReadLevel::Linearizable, bound)
            .await;
        permitted.map(drop).map_err(|_| FileError::NoLeader)
    }

    /// Loads text as one request. Returns `None` if the text has to be run on a copy instead.
    async fn as_request(
        &self,
        worker: &Worker,
        caller: Caller,
    ) -> Result<Option<(Loaded, Counters)>, FileError> {
        let settings = self.storage.settings.get();
        let bytes_max = settings.request_bytes_max.min(REQUEST_BYTES_MAX);
        let converted = worker.call(move |upload| {
            let text = upload.file.cursor();
            Ok(request::convert(text, settings.sql.foreign_keys, bytes_max))
        });
        let Some((request, statements)) = converted.await? else {
            return Ok(None);
        };
        let result = match self.gate.admit_load(WRITE_WAIT_MAX).await {
            Ok(_) => {
                let options = WriteOptions::default();
                let run = |request, cancellation| self.writes.write(request, options, cancellation);
                let (result, is_canceled) =
                    Box::pin(self.tracker.track_write(request, caller, run)).await;
                // Any other failure makes the script run again on a copy.
                if is_canceled {
                    return Err(failed("the load was canceled, and has changed nothing"));
                }
                result
            }
            Err(closed) => Err(closed.into()),
        };
        let counters = result.as_ref().map(last_counters).unwrap_or_default();
        let statements = Some(statements);
        let loaded = |EntryId { index, .. }| (Loaded { index, statements }, counters);
        Ok(committed_at(result)?.map(loaded))
    }
}

fn last_counters(response: &Response) -> Counters {
    let mut outcomes = response.reply.outcomes.iter().rev();
    let counters = outcomes.find_map(|outcome| match outcome {
        Outcome::Written(written) => Some(Counters {
            last_insert_id: written.last_insert_id,
            rows_affected: written.rows_affected,
        }),
        _ => None,
    });
    counters.unwrap_or_default()
}

/// Returns the entry that committed the script's request, or `None` if the request certainly
/// changed nothing (invariant 2).
fn committed_at(result: Result<Response, WriteError>) -> Result<Option<EntryId>, FileError> {
    match result {
        Ok(Response { reply, entry, .. }) => {
            let is_failure = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
            if reply.outcomes.iter().any(is_failure) {
                return Ok(None);
            }
            let missing = || FileError::Unknown("the response contains no log index".to_owned());
            entry.map(Some).ok_or_else(missing)
        }
        // The limits of a request don't apply to a copy.
        Err(
            WriteError::TooLarge { .. }
            | WriteError::Unsupported { .. }
            | WriteError::Failed { .. },
        ) => Ok(None),
        Err(WriteError::NotLeader { .. }) => Err(FileError::NoLeader),
        Err(error) if error.retry() == sqlrep_core::Retry::Safe => Err(failed(error)),
        // This includes `ReplyNotKept`: the request ran, but it may have been rolled back.
        Err(error) => Err(FileError::Unknown(error.to_string())),
    }
}

/// Runs SQL text on a copy, subject to the memory limit for writes.
fn within_memory<T>(
    limit: u64,
    run: impl FnOnce() -> Result<T, FileError>,
) -> Result<T, FileError> {
    let meter = Meter::default();
    meter.set_request_limit(limit);
    let (result, None) = meter.enforce(run) else {
        return Err(FileError::Input(format!(
            "a statement needs more than {limit} bytes of memory (write_memory_bytes_max)"
        )));
    };
    result
}

/// Writes this node's current database to an empty file and returns its checksum.
fn copy_database(replica: &Replica, file: &Scratch) -> Result<u64, FileError> {
    let (mut image, mut to) = (replica.image(), file.cursor());
    while let Some(chunk) = image.next_chunk().map_err(replica_error)? {
        to.write_all(&chunk).map_err(failed)?;
    }
    Ok(image.checksum())
}

impl Upload {
    fn take(&mut self, chunk: &[u8]) -> Result<(), FileError> {
        self.file
            .file
            .write_through(self.bytes, chunk)
            .map_err(store_error)?;
        self.bytes += chunk.len() as u64;
        Ok(())
    }

    /// Returns whether the upload has no content, apart from a gzip header.
    fn is_empty(&self) -> bool {
        self.bytes == 0
            || matches!(
                MultiGzDecoder::new(self.file.cursor()).read(&mut [0]),
                Ok(0)
            )
    }

    /// Returns whether the upload is a SQLite file. A gzipped SQLite file is decompressed.
    fn is_file(&mut self) -> Result<bool, FileError> {
        let mut plain = Vec::new();
        let begin = self.file.cursor().take(MAGIC_BYTES).read_to_end(&mut plain);
        begin.map_err(failed)?;
        if plain == MAGIC {
            return Ok(true);
        }
        let mut decompressed = Vec::new();
        let decoder = MultiGzDecoder::new(self.file.cursor());
        let begin = decoder.take(MAGIC_BYTES).read_to_end(&mut decompressed);
        // Anything else is treated as SQL text, and the SQL parser reports any errors.
        if begin.is_err() || decompressed != MAGIC {
            return Ok(false);
        }
        let plain = self.scratch.file()?;
        let from = BufReader::new(self.file.cursor());
        let copied = io::copy(&mut MultiGzDecoder::new(from), &mut plain.cursor());
        copied.map_err(|error| {
            let what = format!("failed to decompress the gzip file: {error}");
            FileError::Input(what)
        })?;
        self.file = plain;
        Ok(true)
    }

    fn into_file(self, storage: &Storage) -> Result<Replacement, FileError> {
        let functions = storage.replica.functions();
        let file = validate::normalize(self.file, &self.scratch, functions)?;
        validate::check_rowids(&*validate::open(&file, functions)?, storage.mode)?;
        Replacement::checked(file, &self.scratch, storage, None)
    }

    fn into_text(self, storage: &Storage, only_if_empty: bool) -> Result<Replacement, FileError> {
        let replica = &*storage.replica;
        let settings = storage.settings.get();
        let copy = self.scratch.file()?;
        let base = match only_if_empty {
            true if replica.image().bytes() > 0 => return Err(FileError::Conflict),
            true => EMPTY,
            false => copy_database(replica, &copy)?,
        };
        let mut sqlite = validate::open(&copy, replica.functions())?;
        validate::fix_format(&sqlite, &self.scratch)?;
        let limit = replica.sql_memory().write_limit();
        let statements = within_memory(limit, || {
            // SQLite copies a statement, so a longer one could never run.
            validate::run(&mut sqlite, &self.file, &settings.sql, limit)
        })?;
        let counters = Counters {
            last_insert_id: sqlite.last_insert_rowid(),
            rows_affected: sqlite.changes(),
        };
        validate::check_rowids(&sqlite, storage.mode)?;
        drop(sqlite);
        let replacement = Replacement::checked(copy, &self.scratch, storage, Some(base))?;
        Ok(Replacement {
            statements: Some(statements),
            counters,
            ..replacement
        })
    }
}

impl Replacement {
    /// Prepares a database with a new schema.
    fn checked(
        file: Scratch,
        scratch: &ScratchSpace,
        storage: &Storage,
        base: Option<u64>,
    ) -> Result<Self, FileError> {
        let checked = schema::check(file, storage)?;
        Ok(Self {
            upgrade_reason: checked.upgrade_reason,
            ..Self::of(checked.file, scratch, base)?
        })
    }

    fn of(file: ScratchFile, scratch: &ScratchSpace, base: Option<u64>) -> Result<Self, FileError> {
        let bytes = file.bytes().map_err(store_error)?;
        let chunks = DatabaseChunks::of(file, bytes, scratch.store.page_size());
        Ok(Self {
            chunks: chunks.map_err(replica_error)?,
            base,
            statements: None,
            counters: Counters::default(),
            upgrade_reason: None,
        })
    }
}

/// The checksum of a database without pages.
pub(crate) const EMPTY: u64 = 0;

/// Number of bytes needed to recognize a SQLite file.
const MAGIC_BYTES: u64 = MAGIC.len() as u64;

/// The worker thread that owns an upload.
struct Worker(Actor<Option<Upload>>);

impl Worker {
    fn start(executor: &dyn Executor, upload: Upload) -> Self {
        Self(Actor::start(executor, "upload", 1, Some(upload)))
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Upload) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, FileError> {
        self.on(|upload| {
            job(upload
                .as_mut()
                .expect("the upload exists until the final call"))
        })
        .await
    }

    /// Runs a final job that consumes the upload.
    async fn end<T: Send + 'static>(
        self,
        job: impl FnOnce(Upload) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, FileError> {
        self.on(|upload| {
            job(upload
                .take()
                .expect("the upload exists until the final call"))
        })
        .await
    }

    async fn on<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Option<Upload>) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, FileError> {
        let (sender, receiver) = oneshot::channel();
        let queued = self.0.send(move |upload| {
            // The send fails only if the caller has stopped waiting.
            sender.send(job(upload)).ok();
        });
        queued.map_err(|_| failed("the upload worker is busy"))?;
        let done = receiver.await;
        done.unwrap_or_else(|_| Err(failed("the node is stopping")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::Retry;

    #[test]
    fn a_request_that_may_have_committed_is_not_run_again() {
        let cause = "the leader died".to_owned();
        for error in [
            WriteError::ReplyNotKept {
                at: EntryId::default(),
            },
            WriteError::Unknown { cause },
            WriteError::KeyExpired,
            WriteError::KeyReused,
        ] {
            let outcome = committed_at(Err(error.clone()));
            assert_eq!(
                outcome.map_err(|error| error.retry()),
                Err(Retry::Ambiguous),
                "{error}"
            );
        }
    }

    #[test]
    fn a_rejected_request_is_a_definite_outcome() {
        let (bytes, limit_bytes) = (2, 1);
        assert_eq!(
            committed_at(Err(WriteError::TooLarge { bytes, limit_bytes })),
            Ok(None)
        );
        let overloaded = committed_at(Err(WriteError::Overloaded));
        assert_eq!(overloaded.unwrap_err().retry(), Retry::Safe);
    }
}
