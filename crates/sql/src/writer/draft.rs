//! A session that keeps nobody waiting, while it is open: its transaction on a private writer over a pinned version.
//!
//! ```text
//!   run ─► on the private writer; text, scene and digest of the outcome are kept
//!   commit ─► the private writer commits, for nobody to see ─► a Request with all of it, for the log
//! ```
//!
//! A text that only read and was refused by a bound of ours isn't kept: its replay would show nothing.
//!
//! Invariant: what is kept, replayed on the pinned version, gives the digest.

use super::replay::Text;
use super::{Counters, Drafted, Held, Scene, Writer};
use crate::budget::Stop;
use crate::pragma::Role;
use crate::replay::{Digest, Replay};
use crate::{Functions, Request, Shape, SqlError, SqlFailure, SqlSettings, Statement, memory};
use rusqlite::InterruptHandle;
use sqlrep_env::Env;
use sqlrep_store::{Pin, Store};
use sqlrep_vfs::{Kind, MemoryPool};
use std::fmt;
use std::sync::Arc;

/// A transaction that isn't in the log yet.
pub struct Draft {
    writer: Writer,
    held: Held,
    kept: Kept,
}

/// What the log has to be told.
#[derive(Default)]
struct Kept {
    request: Request,
    replay: Replay,
    digest: Digest,
    bytes: usize,
    wrote: bool,
}

impl Kept {
    fn keep(&mut self, statement: &Statement, scene: Scene, text: &Text) {
        self.digest.add(text.shown());
        self.bytes += statement.size_bytes();
        self.request.statements.push(statement.clone());
        self.replay.scenes.push(scene.into());
        self.wrote |= text.marked.lasting;
    }
}

impl Draft {
    /// Begins on `pin`, for a log that every node executes. The settings are the cluster's.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`], or settings that make no sense.
    pub fn begin(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        pin: Arc<Pin>,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let private = (Kind::Private(pin), Role::Writer);
        let writer = Writer::open_kind(store, env, settings, private, Stop::default())?;
        Self::of(writer)
    }

    /// The same where the leader alone executes, with the program's own functions.
    ///
    /// # Errors
    ///
    /// As [`begin`](Self::begin).
    pub fn lead(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        pin: Arc<Pin>,
        functions: &Functions,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let private = (Kind::Private(pin), Role::Leader);
        let writer = Writer::open_kind(store, env, settings, private, Stop::default())?;
        Self::of(writer.with_functions(functions)?)
    }

    fn of(mut writer: Writer) -> Result<Self, SqlFailure> {
        let held = Held::begin(&mut writer, Stop::default())?;
        let request = Request {
            transaction: true,
            shape: Shape::Request,
            ..Request::default()
        };
        let kept = Kept {
            request,
            ..Kept::default()
        };
        Ok(Self { writer, held, kept })
    }

    /// Limits the transaction to `bytes_max`, as its replay will be, and reserves its memory from
    /// `pool`.
    #[must_use]
    pub fn with_memory(mut self, bytes_max: u64, pool: &Arc<MemoryPool>) -> Self {
        self.writer.set_memory_limit(bytes_max);
        self.writer.connection.join_pool(pool);
        self
    }

    /// Stops what runs, from any thread. The transaction is over then, if what ran could write.
    #[must_use]
    pub fn interrupt_handle(&self) -> InterruptHandle {
        self.writer.connection.interrupt_handle()
    }

    /// Texts kept for the COMMIT.
    #[must_use]
    pub fn texts(&self) -> usize {
        self.kept.request.statements.len()
    }

    /// Bytes of them, as [`Request::size_bytes`] counts.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.kept.bytes
    }

    /// Runs the statements of `request`, each with a scene of its own. Rows are answered wherever there are columns; the
    /// rows of all together are bounded as those of a request, the steps of the whole transaction are.
    ///
    /// # Errors
    ///
    /// A failure of this node: the transaction is over.
    pub fn run(
        &mut self,
        request: &Request,
        scene: impl FnMut() -> Scene,
    ) -> Result<Drafted, SqlFailure> {
        let Self { writer, held, kept } = self;
        let drafted = held.texts(writer, request, scene, |statement, scene, text| {
            kept.keep(statement, scene, text);
        })?;
        memory::release(&writer.connection)?;
        Ok(drafted)
    }

    /// Commits privately and answers what has to be replicated: none if nothing of it could write, but for TEMP objects. An error of SQLite's
    /// leaves the transaction open where SQLite does, a deferred constraint perhaps; [`is_open`](Self::is_open) tells.
    ///
    /// # Errors
    ///
    /// A failure of this node: the transaction is over.
    pub fn commit(&mut self) -> Result<Result<Option<Request>, SqlError>, SqlFailure> {
        // What is private has no say in what the database repeats.
        let mut unheard = Counters::default();
        if let Err(error) = self.held.commit(&mut self.writer, &mut unheard)? {
            return Ok(Err(error));
        }
        if !self.kept.wrote {
            return Ok(Ok(None));
        }
        let Kept {
            mut request,
            mut replay,
            digest,
            ..
        } = std::mem::take(&mut self.kept);
        replay.digest = digest.finish();
        request.replay = Some(Box::new(replay));
        Ok(Ok(Some(request)))
    }

    /// Whether it can still be committed.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.held.is_open()
    }
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft")
            .field("texts", &self.texts())
            .field("open", &self.is_open())
            .finish_non_exhaustive()
    }
}
