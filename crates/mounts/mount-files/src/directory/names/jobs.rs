//! Turns decisions into jobs, and takes in their results.
//!
//! A file is imported when an application opens it. If it has taken the place of a database, its
//! name is reserved at once and it is imported without that, because the other machines would
//! otherwise create an empty database. The reservation stays while the file does, even if that is
//! damaged or the node has stopped.

use super::state::{Names, Waiter, is_older_than_deletion};
use crate::directory::decision::{Action, Link, Trigger};
use crate::directory::failures::{is_temporary, rejected, unavailable};
use crate::directory::imports::{History, Import, Outcome, check_unchanged};
use crate::directory::placeholders::unsuitable;
use sqlrep_core::{Catalog, DatabaseId, Retry};
use sqlrep_pages_wire::Failure;
use sqlrep_service::catalog::{DatabaseError, reservation};
use sqlrep_user_file::UserFile;
use std::io;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

/// Number of reservations that change at once, to keep up with the extraction of an archive.
const RESERVING_MAX: usize = 16;

/// The first and the longest pause after a temporary failure. An attempt may copy the whole file.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Work that waits for the cluster, and so runs outside the directory's task.
pub(in super::super) enum Job {
    Reserve(String),
    Release(String, DatabaseId),
    Import(Box<Import>),
}

impl Names {
    /// Returns the jobs that keep the reservations in step with the files that have changed.
    pub(in super::super) fn examine_changed(&mut self, catalog: &Catalog) -> Vec<Job> {
        let (mut jobs, mut again) = (Vec::new(), Vec::new());
        // Events arrive meanwhile, and must not keep the task here.
        for _ in 0..self.arrivals.unseen.len() {
            let has_room = self.reserving < RESERVING_MAX;
            let Some(name) = has_room.then(|| self.arrivals.unseen.pop_first()).flatten() else {
                break;
            };
            let (is_reserving, held) = self.with(&name, |it| (it.is_reserving, it.reservation));
            let action = match is_reserving {
                true => Ok(Action::LookAgain),
                false if unsuitable(&name).is_some() => continue,
                false => self.examine(catalog, &name, Trigger::Changed),
            };
            // A failure is reported when the name has settled.
            let job = match (action, held.filter(|_| held == reservation(catalog, &name))) {
                (Ok(Action::LookAgain), _) => {
                    again.push(name);
                    continue;
                }
                (Ok(Action::Reserve), _) => Job::Reserve(name.clone()),
                (_, Some(id)) => Job::Release(name.clone(), id),
                (_, None) => {
                    self.with(&name, |it| it.reservation = None);
                    continue;
                }
            };
            self.with(&name, |it| it.is_reserving = true);
            self.reserving += 1;
            jobs.push(job);
        }
        self.arrivals.unseen.extend(again);
        jobs
    }

    /// Takes in the reservation that this process has after a job, and returns the next jobs.
    pub(in super::super) fn finish_reserving(
        &mut self,
        catalog: &Catalog,
        name: String,
        result: Result<Option<DatabaseId>, DatabaseError>,
    ) -> Vec<Job> {
        self.reserving -= 1;
        self.with(&name, |it| it.is_reserving = false);
        match result {
            Ok(held) => {
                self.with(&name, |it| it.reservation = held);
                return self.examine_changed(catalog);
            }
            Err(error) if error.retry() != Retry::Useless => {
                self.arrivals.unseen.insert(name);
            }
            Err(error) => tracing::warn!(name, %error, "failed to reserve or release a name"),
        }
        Vec::new()
    }

    /// Queues the files that have taken the place of a database, and reports what an open of a name
    /// that is or was a database's would fail with.
    pub(in super::super) fn examine_settled(&mut self, catalog: &Catalog) -> io::Result<()> {
        let names = self.arrivals.take_settled()?.into_iter();
        // The problems of the hidden files are reported elsewhere.
        for name in names.filter(|it| unsuitable(it).is_none()) {
            if self.importing.as_ref().is_some_and(|it| it.0 == name) {
                self.arrivals.note(&name);
                continue;
            }
            let result = match self.examine(catalog, &name, Trigger::Settled) {
                Ok(Action::Import) => {
                    self.queue_import(&name, None);
                    continue;
                }
                Ok(Action::Wait(why)) => Err(unavailable(why)),
                Ok(Action::Reject(why)) => Err(rejected(why)),
                other => other.map(drop).map_err(rejected),
            };
            self.with(&name, |it| match result {
                Ok(()) => it.history = History::default(),
                Err(_) => it.history.forget_rejection(),
            });
            self.conclude(&name, result.err());
        }
        Ok(())
    }

    /// Reports the problem of a settled name, and looks at it again later if that may pass.
    fn conclude(&mut self, name: &str, problem: Option<Failure>) {
        let pause = self.with(name, |it| {
            let next = it.pause.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(last * 2));
            it.pause = problem.as_ref().is_some_and(is_temporary).then_some(next);
            it.pause
        });
        if let Some(pause) = pause {
            self.arrivals.postpone(name, pause);
        }
        self.report(name, problem.map(|it| it.message));
    }

    /// Imports a file, unless it has been imported or removed by its turn.
    pub(in super::super) fn queue_import(&mut self, name: &str, waiter: Option<Waiter>) {
        let is_new = self.with(name, |it| {
            it.reports_import |= waiter.is_none();
            let is_new = it.queued.is_none();
            let waiters = it.queued.get_or_insert_default();
            waiters.retain(|(reply, _)| !reply.is_closed());
            waiters.extend(waiter);
            is_new
        });
        self.imports.extend(is_new.then(|| name.to_owned()));
    }

    /// Returns the next import, unless one is running.
    pub(in super::super) fn next_import(&mut self, catalog: &Catalog) -> Option<Job> {
        while self.importing.is_none() {
            let name = self.imports.pop_front()?;
            let waiters = self.with(&name, |it| it.queued.take()).unwrap_or_default();
            let prepared = self.prepare_import(catalog, &name, &waiters);
            self.importing = Some((name, waiters));
            match prepared {
                Ok(Some(import)) => return Some(Job::Import(Box::new(import))),
                other => self.end_import(other.map(drop)),
            }
        }
        None
    }

    fn prepare_import(
        &mut self,
        catalog: &Catalog,
        name: &str,
        waiters: &[Waiter],
    ) -> Result<Option<Import>, Failure> {
        if self
            .examine(catalog, name, Trigger::Open)
            .map_err(rejected)?
            != Action::Import
        {
            return Ok(None);
        }
        let (path, is_requested) = (self.placeholders.path(name), !waiters.is_empty());
        let Some(mut file) = UserFile::open(&path).map_err(rejected)? else {
            return match is_requested || catalog.find(name).is_some() {
                true => Err(rejected(
                    "the file isn't a SQLite database, or it is encrypted",
                )),
                false => Ok(None),
            };
        };
        // The kernel isn't asked for writers if a program that opens the file is one.
        file.allows_writers = waiters.iter().any(|(_, is_writer)| *is_writer);
        Ok(Some(Import {
            name: name.to_owned(),
            path,
            is_older_than_deletion: is_older_than_deletion(file.version(), catalog, name),
            file: Arc::new(file),
            history: self.with(name, |it| take(&mut it.history)),
            is_requested,
            is_in_the_way: false,
        }))
    }

    pub(in super::super) fn finish_import(
        &mut self,
        catalog: &Catalog,
        import: Import,
        outcome: Outcome,
    ) {
        let name = &*import.name;
        self.with(name, |it| it.history = import.history);
        // The placeholder returns once the file that has overwritten it is gone.
        if import.is_in_the_way && self.linked(name).is_some() {
            self.with(name, |it| it.link = Link::Absent);
        }
        let adopted = outcome.and_then(|(id, stamp)| {
            check_unchanged(&import.file)?;
            self.adopt(catalog, (name, id), &import.file, stamp)
                .map_err(rejected)
        });
        self.end_import(adopted);
    }

    /// Puts a placeholder in place of a file that has been imported.
    fn adopt(
        &mut self,
        catalog: &Catalog,
        (name, id): (&str, DatabaseId),
        file: &UserFile,
        stamp: i128,
    ) -> io::Result<()> {
        let is_wal = file.is_wal()?;
        self.forget(name)?;
        self.replace(catalog, (name, id), stamp)?;
        if is_wal {
            self.placeholders.set_wal_mode(name)?;
        }
        tracing::info!(name, "imported a file from the mounted directory");
        Ok(())
    }

    fn end_import(&mut self, result: Result<(), Failure>) {
        let (name, waiters) = self.importing.take().expect("an import is running");
        for (reply, _) in waiters {
            // The send fails only if the open has stopped waiting.
            reply.send(result.clone()).ok();
        }
        if self.with(&name, |it| take(&mut it.reports_import)) {
            self.conclude(&name, result.err());
        }
    }
}
