//! Imports the SQLite files that programs put into a mounted directory, one at a time.
//!
//! A file is imported when an application opens it. If it has taken the place of a database, it is
//! imported without that, because the other machines would otherwise create an empty database.
//!
//! Invariant: an import never replaces data, and its file stays until the cluster has the contents.
//!
//! An import waits while a program is known to have the file open for writing. The node knows that
//! if it owns the file or has `CAP_LEASE`, on a local file system. The library also finds the
//! programs of the application's user.

use super::arrivals::INTERVAL;
use super::contents::{Contents, failure, rejected, unavailable};
use super::original::{Original, remove_draft};
use super::placeholders::{Placeholders, unsuitable};
use super::reads::Version;
use super::verdict::{self, Verdict};
use sqlrep_core::{CatalogError, DatabaseId};
use sqlrep_pages_wire::{Failure, FailureKind};
use sqlrep_service::FileError;
use sqlrep_service::catalog::{DatabaseError, Imported};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};

/// Time after which an open is told to ask again. The library waits 5 seconds for any response.
const WAIT_MAX: Duration = Duration::from_secs(3);

const QUEUE_MAX: usize = 64;

/// The first and the longest pause after a temporary failure. An attempt may copy the whole file.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

const NOT_SQLITE: &str = "the file isn't a SQLite database, or it is encrypted";

struct Request {
    name: String,
    is_opener_writer: bool,
    reply: oneshot::Sender<Result<(), Failure>>,
}

/// The handle with which an open asks for an import.
pub(super) struct Imports(mpsc::Sender<Request>);

impl Imports {
    /// Returns the handle, and the task that runs the imports.
    pub(super) fn start(
        contents: Arc<Contents>,
        directory: PathBuf,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (sender, requests) = mpsc::channel(QUEUE_MAX);
        let importer = Importer {
            contents,
            refused: BTreeMap::new(),
            pauses: BTreeMap::new(),
            unfinished: BTreeMap::new(),
        };
        (Self(sender), importer.run(requests, directory))
    }

    /// Imports the file, unless it has been imported or removed by its turn. The kernel isn't asked
    /// for writers if the program that opens the file is one.
    pub(super) async fn request(&self, name: &str, is_opener_writer: bool) -> Result<(), Failure> {
        let (reply, result) = oneshot::channel();
        let request = Request {
            name: name.to_owned(),
            is_opener_writer,
            reply,
        };
        let done = async {
            self.0.send(request).await.ok()?;
            result.await.ok()
        };
        let done = timeout(WAIT_MAX, done).await.ok().flatten();
        done.unwrap_or_else(|| Err(unavailable("the import of the file hasn't finished yet")))
    }
}

/// A failed import, which is remembered because each attempt reads the whole file.
struct Refusal {
    versions: Vec<Version>,
    /// The database that had the name, and its size limit.
    database: Option<(DatabaseId, u64)>,
    failure: Failure,
}

struct Importer {
    contents: Arc<Contents>,
    refused: BTreeMap<String, Refusal>,
    /// The last pause of each import that is being retried.
    pauses: BTreeMap<String, Duration>,
    /// The imports whose files have changed before they were set aside.
    unfinished: BTreeMap<String, Imported>,
}

impl Importer {
    async fn run(mut self, mut requests: mpsc::Receiver<Request>, directory: PathBuf) {
        let removed = self
            .contents
            .with_files(move |_, _| remove_draft(&directory));
        if let Err(error) = removed.await {
            tracing::warn!(%error, "failed to delete the copy of an interrupted import");
        }
        let mut turns = interval(INTERVAL);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(Request { name, is_opener_writer, reply }) = requests.recv() => {
                    // The send fails only if the open has stopped waiting.
                    reply.send(self.import_on_request(&name, is_opener_writer).await).ok();
                }
                _ = turns.tick() => {
                    if let Err(error) = self.settle().await {
                        tracing::warn!(%error, "failed to follow the files of a mounted directory");
                    }
                }
            }
        }
    }

    async fn import_on_request(
        &mut self,
        name: &str,
        is_opener_writer: bool,
    ) -> Result<(), Failure> {
        if self.contents.with_name(name, verdict::check).await? != Verdict::Import {
            return Ok(());
        }
        match self.open(name).await? {
            Some(mut original) => {
                original.allows_writers = is_opener_writer;
                self.import(name, original).await
            }
            None => Err(rejected(NOT_SQLITE)),
        }
    }

    /// Imports the files that have taken the place of a database, and reports what an open of a
    /// name that is or was a database's would fail with.
    async fn settle(&mut self) -> io::Result<()> {
        let check = |files: &mut Placeholders, catalog: &sqlrep_core::Catalog| {
            if !files.has_scanned() {
                return Ok(Vec::new());
            }
            let names = files.arrivals.take_settled()?.into_iter();
            // The problems of the hidden files are reported elsewhere.
            let verdicts = names.filter(|it| unsuitable(it).is_none()).map(|name| {
                let is_expected = verdict::is_expected(files, catalog, &name);
                let verdict = is_expected.then(|| verdict::check(files, catalog, &name));
                (catalog.find(&name).is_some(), name, verdict)
            });
            Ok(verdicts.collect::<Vec<_>>())
        };
        for (is_live, name, verdict) in self.contents.with_files(check).await? {
            let problem = match verdict {
                Some(Ok(Verdict::Import)) => self.import_unasked(&name, is_live).await.err(),
                other => {
                    self.refused.remove(&name);
                    match other {
                        Some(Ok(Verdict::Wait(why))) => Some(unavailable(why)),
                        Some(Ok(Verdict::Refuse(why))) => Some(rejected(why)),
                        Some(Err(error)) => Some(rejected(error)),
                        _ => {
                            self.unfinished.remove(&name);
                            None
                        }
                    }
                }
            };
            let last = self.pauses.remove(&name);
            if problem.as_ref().is_some_and(is_temporary) {
                let pause = last.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(last * 2));
                self.pauses.insert(name.clone(), pause);
                let name = name.clone();
                let again = self.contents.with_files(move |files, _| {
                    files.arrivals.postpone(&name, pause);
                    Ok(())
                });
                again.await?;
            }
            self.contents.report(&name, problem.map(|it| it.message));
        }
        Ok(())
    }

    async fn import_unasked(&mut self, name: &str, is_live: bool) -> Result<(), Failure> {
        let Some(original) = self.open(name).await? else {
            return (!is_live).then_some(()).ok_or_else(|| rejected(NOT_SQLITE));
        };
        let catalog = self.contents.catalog().watch();
        let is_older = verdict::is_older_than_deletion(original.version(), &catalog.borrow(), name);
        match self.refusal(name, &original) {
            // The deletion of a database must not bring back an old file that was in its way.
            Some(refusal) => Err(refusal.failure.clone()),
            None if is_older => Err(rejected(
                "the file is older than the deletion of its database; move it away, or open it to \
                 import it",
            )),
            None => self.import(name, original).await,
        }
    }

    async fn open(&self, name: &str) -> Result<Option<Original>, Failure> {
        let open = |files: &mut Placeholders, _: &sqlrep_core::Catalog, name: &str| {
            Original::open(&files.path(name))
        };
        self.contents.with_name(name, open).await
    }

    fn refusal(&self, name: &str, original: &Original) -> Option<&Refusal> {
        (self.refused.get(name)).filter(|refusal| refusal.versions == original.versions)
    }

    async fn import(&mut self, name: &str, original: Original) -> Result<(), Failure> {
        let database = self.contents.catalog().describe_here(name);
        let database = database.map(|it| (it.id, it.bytes_max));
        if let Some(refusal) = self.refusal(name, &original)
            && refusal.database == database
        {
            return Err(refusal.failure.clone());
        }
        let versions = original.versions.clone();
        let result = self.replicate(name, original, database.is_some()).await;
        match &result {
            Ok(()) => tracing::info!(name, "imported a file from the mounted directory"),
            Err(failure) if is_temporary(failure) => {}
            Err(failure) => {
                let refusal = Refusal {
                    versions,
                    database,
                    failure: failure.clone(),
                };
                self.refused.insert(name.to_owned(), refusal);
            }
        }
        result
    }

    async fn replicate(
        &mut self,
        name: &str,
        original: Original,
        is_taken: bool,
    ) -> Result<(), Failure> {
        if original.is_in_use().map_err(rejected)? {
            return Err(unavailable(
                "the file can't be imported while a program has it locked or open for writing",
            ));
        }
        let read = move || io::Result::Ok((original.stamp()?, original.committed()?, original));
        let read = tokio::task::spawn_blocking(read);
        let (stamp, file, original) =
            read.await
                .map_err(unavailable)?
                .map_err(|error| match error.kind() {
                    io::ErrorKind::InvalidData => rejected(error),
                    _ => unavailable(error),
                })?;
        let (catalog, earlier) = (self.contents.catalog(), self.unfinished.get(name).copied());
        let imported = match catalog.import(name, Box::new(file), earlier).await {
            Err(DatabaseError::Change(CatalogError::Exists)) if is_taken => {
                let expect = |files: &mut Placeholders, _: &sqlrep_core::Catalog, name: &str| {
                    files.expect_removal(name);
                    Ok(())
                };
                self.contents.with_name(name, expect).await?;
                return Err(rejected(
                    "the cluster has another database of this name; move the file out of the \
                     mounted directory, and use `sqlrep load --database` if it is to replace that",
                ));
            }
            Err(DatabaseError::Copy(FileError::Conflict)) => {
                return Err(unavailable("the database was filled during the import"));
            }
            imported => imported.map_err(failure)?,
        };
        self.unfinished.insert(name.to_owned(), imported);
        let id = imported.id;
        let changed = || unavailable("the file has changed during its import");
        let check = move |_: &mut Placeholders, _: &sqlrep_core::Catalog, _: &str| {
            Ok(original.is_unchanged()?.then_some(original))
        };
        // Until the reservation ends, a later file can still take this one's place.
        let original = self
            .contents
            .with_name(name, check)
            .await?
            .ok_or_else(changed)?;
        (catalog.end_reservation(name, id).await).map_err(unavailable)?;
        self.unfinished.remove(name);
        let adopt = move |files: &mut Placeholders, catalog: &sqlrep_core::Catalog, name: &str| {
            let is_unchanged = original.is_unchanged()?;
            (is_unchanged.then(|| files.adopt(catalog, (name, id), &original, stamp))).transpose()
        };
        let adopted = self.contents.with_name(name, adopt).await?;
        adopted.ok_or_else(changed)
    }
}

fn is_temporary(failure: &Failure) -> bool {
    failure.kind != FailureKind::Rejected
}
