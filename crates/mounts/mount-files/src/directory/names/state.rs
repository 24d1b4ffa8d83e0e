//! Keeps the state and the placeholder of each name in line with the catalog.

use crate::directory::arrivals::Arrivals;
use crate::directory::decision::{Action, Files, Link, Row, Trigger, decide, needs_files};
use crate::directory::imports::History;
use crate::directory::kept;
use crate::directory::placeholders::{Found, Placeholders, unsuitable};
use crate::files::MountFiles;
use sqlrep_core::{Catalog, DatabaseId};
use sqlrep_pages_wire::Failure;
use sqlrep_service::catalog::is_reservation;
use sqlrep_user_file::paths::{remove_if_exists, sync_parent};
use sqlrep_user_file::{Version, has_log, version};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Time for which a file that takes the name of a database is imported without being opened.
const FREED_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Time that another machine gets to import a file in place of a database that it has removed.
const IMPORT_GRACE: Duration = Duration::from_secs(3);

/// The difference that is allowed for between a file's times and another machine's clock.
const CLOCK_ERROR_MS: i128 = 250;

/// Maximum number of files that the node's problem names.
const LISTED_MAX: usize = 10;

/// An open that waits for an import, and whether its program has the file open for writing.
pub(super) type Waiter = (oneshot::Sender<Result<(), Failure>>, bool);

/// Everything that this process remembers about one name.
#[derive(Default)]
pub(super) struct Name {
    pub(super) link: Link,
    /// Only this one is released. Another machine's reservation stays although its file isn't here.
    pub(super) reservation: Option<DatabaseId>,
    /// Whether a job that changes the reservation is queued or running.
    pub(super) is_reserving: bool,
    /// The opens that wait for the queued import, if there is one.
    pub(super) queued: Option<Vec<Waiter>>,
    /// Whether the result of that import becomes the name's problem.
    pub(super) reports_import: bool,
    pub(super) history: History,
    /// The last pause of an examination that is being retried.
    pub(super) pause: Option<Duration>,
}

impl Name {
    fn is_blank(&self) -> bool {
        (self.link, self.reservation, self.pause) == (Link::Absent, None, None)
            && !(self.is_reserving || self.reports_import)
            && self.queued.is_none()
            && self.history.is_empty()
    }
}

pub(in super::super) struct Names {
    pub(in super::super) placeholders: Placeholders,
    pub(super) arrivals: Arrivals,
    states: BTreeMap<String, Name>,
    /// The names whose import is queued. Each appears once.
    pub(super) imports: VecDeque<String>,
    /// The name that is being imported, and the opens that wait for it.
    pub(super) importing: Option<(String, Vec<Waiter>)>,
    /// Number of running jobs that change a reservation.
    pub(super) reserving: usize,
    /// What is wrong with each file. The empty name stands for the whole directory.
    problems: BTreeMap<String, String>,
    /// Whether the placeholders that an earlier process has left are gone or known.
    has_scanned: bool,
    /// Whether the modification times include the changes from before the start.
    pub(in super::super) has_touched: bool,
    /// The databases that have got an [original](kept) since those were last checked.
    pub(in super::super) imported: BTreeSet<DatabaseId>,
}

/// Returns whether a file was last written to or renamed before the last deletion of `name`.
pub(super) fn is_older_than_deletion(file: Version, catalog: &Catalog, name: &str) -> bool {
    let (.., seconds, nanoseconds) = file;
    let changed_ms = i128::from(seconds) * 1000 + i128::from(nanoseconds / 1_000_000);
    let rows = (catalog.deleted()).filter(|row| row.name == name && !is_reservation(row));
    rows.filter_map(|row| row.deleted_ms)
        .any(|deleted_ms| changed_ms + CLOCK_ERROR_MS < i128::from(deleted_ms))
}

fn row(catalog: &Catalog, name: &str) -> Row {
    match catalog.find(name) {
        Some(row) if is_reservation(row) => Row::Reserved(row.binding.id),
        Some(row) => Row::Live(row.binding.id),
        None if catalog.deleted().any(|row| row.name == name) => Row::Deleted,
        None => Row::Absent,
    }
}

impl Names {
    pub(in super::super) fn new(files: MountFiles) -> Self {
        Self {
            arrivals: Arrivals::new(files.marker_path().with_file_name("")),
            placeholders: Placeholders { files },
            states: BTreeMap::new(),
            imports: VecDeque::new(),
            importing: None,
            reserving: 0,
            problems: BTreeMap::new(),
            has_scanned: false,
            has_touched: false,
            imported: BTreeSet::new(),
        }
    }

    /// Gives access to the state of a name, which takes no memory while it is blank.
    pub(super) fn with<T>(&mut self, name: &str, access: impl FnOnce(&mut Name) -> T) -> T {
        let state = self.states.entry(name.to_owned()).or_default();
        let result = access(state);
        if state.is_blank() {
            self.states.remove(name);
        }
        result
    }

    fn link(&self, name: &str) -> Link {
        match self.states.get(name).map_or(Link::Absent, |it| it.link) {
            Link::Absent if !self.has_scanned => Link::Unscanned,
            link => link,
        }
    }

    /// Returns the database whose placeholder this process last saw under `name`.
    pub(super) fn linked(&self, name: &str) -> Option<DatabaseId> {
        match self.link(name) {
            Link::Linked(id) => Some(id),
            _ => None,
        }
    }

    /// Returns whether the files have been compared with a current catalog.
    pub(in super::super) const fn has_scanned(&self) -> bool {
        self.has_scanned
    }

    pub(in super::super) fn find(&mut self, name: &str) -> io::Result<Found> {
        // The events of thousands of placeholders would overflow the queue.
        self.arrivals.update()?;
        self.placeholders.find(name)
    }

    pub(in super::super) fn touch(&mut self, name: &str) -> io::Result<()> {
        self.arrivals.update()?;
        self.placeholders.touch(name)
    }

    /// Decides about a name, and updates its placeholder. The caller carries out the action.
    pub(in super::super) fn examine(
        &mut self,
        catalog: &Catalog,
        name: &str,
        trigger: Trigger,
    ) -> io::Result<Action> {
        let (row, link, mut files) = (row(catalog, name), self.link(name), Files::default());
        if needs_files(row, link, trigger) {
            let (found, path) = (self.find(name)?, self.placeholders.path(name));
            let is_older = |file| is_older_than_deletion(version(file), catalog, name);
            files = Files {
                found,
                is_unfinished: self.arrivals.is_unfinished(name),
                has_unfinished_side_file: self.arrivals.has_unfinished_side_file(name),
                has_log: found != Found::Other && trigger != Trigger::Changed && has_log(&path)?,
                is_older_than_deletion: found == Found::Other
                    && fs::symlink_metadata(&path).is_ok_and(is_older),
            };
        }
        let action = decide(row, link, files, trigger);
        if action.updates_placeholder() {
            self.follow_name(catalog, name)?;
        }
        Ok(action)
    }

    /// Returns whether a user other than `uid` is still writing a new file. The library sees only
    /// the processes of its own user.
    pub(in super::super) fn is_written_by_other(&self, name: &str, uid: u32) -> bool {
        self.arrivals.is_unfinished(name)
            && fs::symlink_metadata(self.placeholders.path(name)).is_ok_and(|it| it.uid() != uid)
    }

    /// Returns whether another machine may be about to import a file under `name`.
    pub(in super::super) fn may_be_imported_elsewhere(&self, name: &str) -> bool {
        let link = self.link(name);
        matches!(link, Link::Freed { at, is_local: false } if at.elapsed() < IMPORT_GRACE)
    }

    fn set_freed(&mut self, name: &str, is_local: bool) {
        let at = Instant::now();
        self.with(name, |state| state.link = Link::Freed { at, is_local });
    }

    /// Follows a deletion or renaming by a program on this machine.
    pub(in super::super) fn free(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        self.follow_name(catalog, name)?;
        if self.linked(name).is_none() {
            self.set_freed(name, true);
        }
        Ok(())
    }

    /// Forgets the database that had `name`, so that the next one doesn't inherit its WAL mode.
    pub(super) fn forget(&mut self, name: &str) -> io::Result<()> {
        if self.linked(name).is_some() {
            self.set_freed(name, false);
            self.arrivals.note(name);
        }
        remove_if_exists(&self.placeholders.wal_mode_path(name))
    }

    /// Keeps a file as an original, and writes the placeholder in its place.
    pub(super) fn replace(
        &mut self,
        catalog: &Catalog,
        (name, id): (&str, DatabaseId),
        stamp: i128,
    ) -> io::Result<()> {
        let path = self.placeholders.path(name);
        self.imported.insert(id);
        kept::set_aside(&path, (name, id), stamp)?;
        // Programs find no file until this is done, so the sync comes afterwards.
        self.follow_name(catalog, name)?;
        sync_parent(&path)
    }

    /// Like [`follow_name`](Self::follow_name), but also replaces an empty file that stays empty
    /// there. The library has checked that no program of its user has that file open.
    pub(in super::super) fn claim(&mut self, catalog: &Catalog, name: &str) -> io::Result<()> {
        self.follow_name(catalog, name)?;
        if let Some(row) = catalog.find(name)
            && self.linked(name).is_none()
            && self.find(name)? == Found::Empty
        {
            self.replace(catalog, (name, row.binding.id), kept::EMPTY)?;
        }
        Ok(())
    }

    /// Brings the placeholder of one name in line with the catalog.
    pub(in super::super) fn follow_name(
        &mut self,
        catalog: &Catalog,
        name: &str,
    ) -> io::Result<()> {
        self.arrivals.update()?;
        let linked = self.linked(name);
        let Some(id) = catalog.find(name).map(|row| row.binding.id) else {
            if self
                .placeholders
                .remove(name, linked.unwrap_or(DatabaseId::DEFAULT))?
            {
                self.imported.extend(linked);
            }
            return self.forget(name);
        };
        match linked {
            Some(linked) if linked == id => return Ok(()),
            Some(_) => self.forget(name)?,
            None => {}
        }
        if self.placeholders.write(name)? {
            self.with(name, |state| state.link = Link::Linked(id));
        }
        Ok(())
    }

    /// Brings all placeholders in line with the catalog, and returns the first failure.
    pub(in super::super) fn follow(&mut self, catalog: &Catalog) -> io::Result<()> {
        let mut names = match self.has_scanned {
            true => Vec::new(),
            false => self.arrivals.list()?,
        };
        self.states.retain(|name, state| {
            match state.link {
                Link::Linked(_) if catalog.find(name).is_none() => names.push(name.clone()),
                Link::Freed { at, .. } if at.elapsed() >= FREED_MAX => state.link = Link::Absent,
                _ => {}
            }
            !state.is_blank()
        });
        let new = catalog
            .live()
            .filter(|row| self.linked(&row.name) != Some(row.binding.id));
        names.extend(new.map(|row| row.name.clone()));
        names.retain(|name| unsuitable(name).is_none());
        let results = names.iter().map(|name| self.follow_name(catalog, name));
        let errors: Vec<_> = results.filter_map(Result::err).collect();
        names.retain(|name| self.linked(name).is_none());
        names.iter().for_each(|name| self.arrivals.note(name));
        self.has_scanned |= errors.is_empty();
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    /// Sets or clears the problem of a file.
    pub(in super::super) fn report(&mut self, name: &str, problem: Option<String>) {
        match problem {
            Some(problem) => self.problems.insert(name.to_owned(), problem),
            None => self.problems.remove(name),
        };
    }

    pub(in super::super) fn has_problem(&self, name: &str) -> bool {
        self.problems.contains_key(name)
    }

    /// Describes the problems of all files.
    pub(in super::super) fn problem(&self) -> Option<String> {
        let listed = self.problems.iter().take(LISTED_MAX);
        let mut parts = Vec::from_iter(listed.map(|(name, why)| match &**name {
            "" => why.clone(),
            _ => format!("{name:?} in the mounted directory: {why}"),
        }));
        let others = self.problems.len() - parts.len();
        parts.extend((others > 0).then(|| format!("{others} more files have problems")));
        (!parts.is_empty()).then(|| parts.join(". "))
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::Mount;
    use rustix::process::{Uid, geteuid};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn an_unreadable_file_does_not_stop_the_scan() {
        let unprivileged = || {
            if geteuid().is_root() {
                rustix::thread::set_thread_uid(Uid::from_raw(65534)).unwrap();
            }
            let directory = tempfile::tempdir_in("/tmp").unwrap();
            let path = directory.path().join("secret");
            fs::write(&path, "text").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o200)).unwrap();
            let files = MountFiles::of(&Mount::of_directory(directory.path())).unwrap();
            let mut files = Names::new(files);
            files.follow(&Catalog::default()).unwrap();
            (files.has_scanned(), files.find("secret").unwrap())
        };
        let scanned = std::thread::scope(|scope| scope.spawn(unprivileged).join());
        assert_eq!(scanned.unwrap(), (true, Found::Other));
    }
}
