//! One upload: kept in a scratch file until all of it is there, then made a database that replaces the cluster's.
//!
//! | what comes | what becomes of it |
//! | --- | --- |
//! | a SQLite file, packed by gzip or not | it replaces the database |
//! | short SQL text | one transaction, as if a client had sent it |
//! | other SQL text | it is run on a copy of the database, which replaces it if nothing was written meanwhile |
//!
//! Short text that a client couldn't send so, a dump with an FTS table for example, goes the other way too: the outcome is the same.

use super::scratch::{Scratch, ScratchRoom};
use super::{failed, fit, of_replica, of_store};
use crate::front::Front;
use flate2::read::MultiGzDecoder;
use sqlrep_core::{ReadBound, ReadLevel};
use sqlrep_env::{Actor, Executor};
use sqlrep_replica::{DatabaseChunks, Replica};
use sqlrep_script::Script;
use sqlrep_service::{Database, FileError, LoadOptions, Loaded, Pieces, WriteOptions};
use sqlrep_sql::{Outcome, Request, Statement};
use std::io::{self, BufReader, Read, Write};
use tokio::sync::oneshot;

/// Text up to this length is first tried as a request.
const SHORT_BYTES_MAX: u64 = 1 << 20;

/// Statements of such a request.
const SHORT_STATEMENTS_MAX: usize = 1000;

/// Bytes of an upload that are written at once: a client's pieces may be too small to be worth a switch of threads.
const WRITE_BYTES: usize = 1 << 20;

/// What has come.
struct Upload {
    file: Scratch,
    bytes: u64,
    scratch: ScratchRoom,
}

/// What replaces the database.
struct Ready {
    chunks: DatabaseChunks,
    /// Checksum of the state that it was made of; none for a file of its own.
    base: Option<u64>,
    statements: Option<u64>,
}

impl Front {
    pub(crate) async fn loaded(
        &self,
        mut pieces: Box<dyn Pieces>,
        options: LoadOptions,
    ) -> Result<Loaded, FileError> {
        let _turn = self.loading.turn.try_lock().map_err(|_| FileError::Busy)?;
        let scratch = self.facts.scratch.clone();
        let upload = Upload {
            file: scratch.file()?,
            bytes: 0,
            scratch,
        };
        let worker = Worker::start(&*self.env.executor, upload);
        let mut gathered = Vec::new();
        while let Some(piece) = pieces.next().await.map_err(FileError::Input)? {
            gathered.extend_from_slice(&piece);
            if gathered.len() >= WRITE_BYTES {
                let rest = gathered.split_off(gathered.len() / WRITE_BYTES * WRITE_BYTES);
                let whole = std::mem::replace(&mut gathered, rest);
                worker.call(move |upload| upload.take(&whole)).await?;
            }
        }
        worker.call(move |upload| upload.take(&gathered)).await?;
        let is_file = worker.call(|upload| upload.is_file()).await?;
        if !is_file && options.only_file {
            return Err(FileError::Input("invalid SQLite data".to_owned()));
        }
        if !is_file
            && !options.only_if_empty
            && let Some(loaded) = self.as_request(&worker).await?
        {
            return Ok(loaded);
        }
        if !is_file {
            self.caught_up().await?;
        }
        let replica = self.facts.replica.clone();
        let ready = worker.end(move |upload| match is_file {
            true => upload.into_file(),
            false => upload.into_text(&replica, options.only_if_empty),
        });
        let Ready {
            chunks,
            base,
            statements,
        } = ready.await?;
        let base = base.or(options.only_if_empty.then_some(EMPTY));
        let at = Box::pin(self.replicate(chunks, base)).await?;
        Ok(Loaded {
            index: at.index,
            statements,
        })
    }

    /// Text is run on what this node has, which has to be what was acknowledged by now.
    async fn caught_up(&self) -> Result<(), FileError> {
        let bound = ReadBound {
            wait_max: Some(crate::QUERY_WAIT_MAX),
            ..ReadBound::default()
        };
        let permitted = self.member.permit(ReadLevel::Linearizable, bound).await;
        permitted.map(drop).map_err(|_| FileError::NoLeader)
    }

    /// Short text as one transaction; none if it has to go the other way.
    async fn as_request(&self, worker: &Worker) -> Result<Option<Loaded>, FileError> {
        let Some(request) = worker.call(|upload| Ok(upload.short())).await? else {
            return Ok(None);
        };
        let statements = request.statements.len() as u64;
        match self.execute(request, WriteOptions::default()).await {
            Ok(answer) => {
                let failed = |outcome: &Outcome| matches!(outcome, Outcome::Failed(_));
                let at = answer
                    .entry
                    .filter(|_| !answer.reply.outcomes.iter().any(failed));
                Ok(at.map(|at| Loaded {
                    index: at.index,
                    statements: Some(statements),
                }))
            }
            Err(error) if error.retry() == sqlrep_core::Retry::Ambiguous => {
                Err(FileError::Unknown(error.to_string()))
            }
            Err(_refused) => Ok(None),
        }
    }
}

impl Upload {
    fn take(&mut self, piece: &[u8]) -> Result<(), FileError> {
        self.file
            .file
            .write_through(self.bytes, piece)
            .map_err(of_store)?;
        self.bytes += piece.len() as u64;
        Ok(())
    }

    /// Whether it is a SQLite file; a packed one is unpacked.
    fn is_file(&mut self) -> Result<bool, FileError> {
        let mut plain = Vec::new();
        let begin = self.file.cursor().take(MAGIC_BYTES).read_to_end(&mut plain);
        begin.map_err(failed)?;
        if plain == fit::MAGIC {
            return Ok(true);
        }
        let mut packed = Vec::new();
        let unpacked = MultiGzDecoder::new(self.file.cursor());
        let begin = unpacked.take(MAGIC_BYTES).read_to_end(&mut packed);
        // What isn't packed is text, whose reader says what is wrong with it.
        if begin.is_err() || packed != fit::MAGIC {
            return Ok(false);
        }
        let plain = self.scratch.file()?;
        let from = BufReader::new(self.file.cursor());
        let copied = io::copy(&mut MultiGzDecoder::new(from), &mut plain.cursor());
        copied.map_err(|error| {
            let what = format!("the file is packed by gzip and can't be unpacked: {error}");
            FileError::Input(what)
        })?;
        self.file = plain;
        Ok(true)
    }

    /// Short text whose statements a client could send, as one transaction.
    fn short(&self) -> Option<Request> {
        if self.bytes > SHORT_BYTES_MAX {
            return None;
        }
        let mut statements = Vec::new();
        for found in Script::new(self.file.cursor()) {
            let sql = found.ok()?.sql;
            if !frames(&sql) {
                statements.push(Statement::text(sql));
            }
            if statements.len() > SHORT_STATEMENTS_MAX {
                return None;
            }
        }
        (!statements.is_empty()).then(|| Request {
            statements,
            transaction: true,
            ..Request::default()
        })
    }

    fn into_file(self) -> Result<Ready, FileError> {
        let file = fit::fit(self.file, &self.scratch)?;
        Ready::of(file, &self.scratch, None, None)
    }

    fn into_text(self, replica: &Replica, only_if_empty: bool) -> Result<Ready, FileError> {
        let copy = self.scratch.file()?;
        let mut image = replica.image();
        if only_if_empty && image.bytes() > 0 {
            return Err(FileError::Conflict);
        }
        let (base, mut to) = (image.checksum(), copy.cursor());
        while let Some(piece) = image.next_piece().map_err(of_replica)? {
            to.write_all(&piece).map_err(failed)?;
        }
        let mut sqlite = match image.bytes() {
            0 => fit::begun(&copy, &self.scratch)?,
            _ => fit::open(&copy.path)?,
        };
        drop(image);
        let statements = fit::run(&mut sqlite, &self.file)?;
        drop(sqlite);
        Ready::of(copy, &self.scratch, Some(base), Some(statements))
    }
}

impl Ready {
    fn of(
        file: Scratch,
        scratch: &ScratchRoom,
        base: Option<u64>,
        statements: Option<u64>,
    ) -> Result<Self, FileError> {
        let bytes = file.file.bytes().map_err(of_store)?;
        let chunks = DatabaseChunks::of(file.file, bytes, scratch.store.page_size());
        Ok(Self {
            chunks: chunks.map_err(of_replica)?,
            base,
            statements,
        })
    }
}

/// Checksum of a database without pages.
const EMPTY: u64 = 0;

/// Bytes that tell a SQLite file.
const MAGIC_BYTES: u64 = fit::MAGIC.len() as u64;

/// Whether it only begins or ends a transaction, which all of the text is.
fn frames(sql: &str) -> bool {
    let sql = sql
        .trim()
        .trim_end_matches(';')
        .trim_end()
        .to_ascii_uppercase();
    let framing = [
        "BEGIN",
        "BEGIN TRANSACTION",
        "COMMIT",
        "COMMIT TRANSACTION",
        "END",
    ];
    framing.contains(&sql.as_str())
}

/// The thread that an upload lives on.
struct Worker(Actor<Option<Upload>>);

impl Worker {
    fn start(executor: &dyn Executor, upload: Upload) -> Self {
        Self(Actor::start(executor, "upload", 1, Some(upload)))
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Upload) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, FileError> {
        self.on(|upload| job(upload.as_mut().expect("it is there until its end")))
            .await
    }

    /// The last call.
    async fn end<T: Send + 'static>(
        self,
        job: impl FnOnce(Upload) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, FileError> {
        self.on(|upload| job(upload.take().expect("it is there until its end")))
            .await
    }

    async fn on<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Option<Upload>) -> Result<T, FileError> + Send + 'static,
    ) -> Result<T, FileError> {
        let (sender, receiver) = oneshot::channel();
        let queued = self.0.send(move |upload| {
            // Whoever asked may be gone.
            sender.send(job(upload)).ok();
        });
        queued.map_err(|_| failed("the upload is busy"))?;
        let done = receiver.await;
        done.unwrap_or_else(|_| Err(failed("the node stops")))
    }
}
