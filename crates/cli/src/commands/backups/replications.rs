//! Runs one replication for each database of `sqlrep replicate`, and starts and stops replications
//! as databases appear in and disappear from watched directories.

use super::arguments::ReplicateArguments;
use super::health::{DatabaseHealth, Health};
use super::{discovery, duplicates};
use sqlrep_backup::{
    BackupError, ConfigEntry, Database, ReplicateControl, ReplicateOptions, Store, replicate_with,
};
use sqlrep_env::Env;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};
use tracing::Instrument;

/// Maximum size to which a database's WAL may grow while the destination is unreachable.
const LOG_BYTES_MAX: u64 = 1 << 30;

/// Interval at which the end of a database's backup is logged again while the process continues.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between two searches of the watched directories.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// A replication that was started.
struct Started {
    path: PathBuf,
    destination: String,
    task: Id,
    stop: watch::Sender<bool>,
    /// Whether the database is in a watched directory.
    is_watched: bool,
    /// Whether the replication was stopped because the database is gone.
    is_removed: bool,
}

/// All replications of the process. They must run in a `LocalSet`, because their futures borrow
/// SQLite connections.
pub(super) struct Replications<'a> {
    arguments: &'a ReplicateArguments,
    entries: &'a [ConfigEntry],
    has_command: bool,
    started: Vec<Started>,
    tasks: JoinSet<Result<(), BackupError>>,
    health: watch::Sender<Health>,
    /// The first error that ended the replication of a database that still exists.
    error: Option<BackupError>,
}

fn is_watched(entry: &ConfigEntry) -> bool {
    entry.directory.as_ref().is_some_and(|rules| rules.watch)
}

impl<'a> Replications<'a> {
    /// Starts replicating the databases of `entries`. `has_command` says whether an application
    /// runs under this process.
    ///
    /// # Errors
    ///
    /// Fails, without starting any replication, if a destination is invalid or a directory can't be
    /// searched.
    pub(super) fn start(
        arguments: &'a ReplicateArguments,
        entries: &'a [ConfigEntry],
        has_command: bool,
    ) -> Result<Self, BackupError> {
        let mut this = Self {
            arguments,
            entries,
            has_command,
            started: Vec::new(),
            tasks: JoinSet::new(),
            health: watch::Sender::default(),
            error: None,
        };
        let found = discovery::find_all(entries)?;
        duplicates::warn(entries, found.iter().flat_map(|(_, databases)| databases))?;
        let mut opened = Vec::new();
        for (entry, databases) in found {
            if let Some(rules) = entry.directory.as_ref().filter(|_| databases.is_empty()) {
                let (path, pattern) = (entry.database.path.display(), rules.pattern());
                if !rules.watch {
                    let what = format!(
                        "{path} has no SQLite database that matches {pattern} and belongs to no \
                         other entry; set watch: true to wait for one"
                    );
                    return Err(BackupError::Settings { what });
                }
                entry.database.place.open()?;
            }
            for database in databases {
                let store = database.database.place.open()?;
                opened.push((database, store, is_watched(entry)));
            }
        }
        for (database, store, is_watched) in opened {
            this.spawn(database, store, is_watched);
        }
        Ok(this)
    }

    pub(super) fn health(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    fn spawn(&mut self, entry: ConfigEntry, store: Arc<dyn Store>, is_watched: bool) {
        let (arguments, path) = (self.arguments, entry.database.path);
        let interval = arguments.sync_interval.map(|delay| delay.0);
        let interval = interval.or(entry.database.sync_interval);
        let options = ReplicateOptions {
            interval: interval.unwrap_or(Database::SYNC_INTERVAL),
            levels: entry.database.levels,
            once: arguments.once,
            log_bytes_max: LOG_BYTES_MAX,
        };
        // The application matters more than its backup, and the backups of a watched directory
        // matter more than one of them. Otherwise a failure stops all databases, so that the
        // supervisor of this process notices it.
        let outlives_failure = (self.has_command || is_watched) && !arguments.once;
        let mut control = ReplicateControl::default();
        control.keep_trying = outlives_failure;
        control.force_snapshot = arguments.force_snapshot;
        control.enforce_retention = arguments.enforce_retention;
        control.takeover.clone_from(&arguments.backup_takeover);
        control.tuning = entry.tuning;
        let health = DatabaseHealth {
            status: control.status.subscribe(),
            sync_interval: options.interval,
        };
        self.health
            .send_modify(|all| drop(all.databases.insert((path.clone(), store.name()), health)));
        let span = entry.name.map_or_else(tracing::Span::none, |name| {
            tracing::error_span!("replica", name)
        });
        let (stop, stops) = watch::channel(false);
        let (file, destination) = (path.clone(), store.name());
        let replicate = async move {
            tracing::info!(path = %file.display(), destination = store.name(), "replicating");
            let done = replicate_with(&file, store, options, control, Env::real(), stops.clone());
            let done = done.await;
            if let (Err(error), true) = (&done, outlives_failure) {
                remind(&file, error, stops).await;
            }
            done
        };
        self.started.push(Started {
            path,
            destination,
            task: self.tasks.spawn_local(replicate.instrument(span)).id(),
            stop,
            is_watched,
            is_removed: false,
        });
    }

    /// Replicates until `stop` is true, a failure stops all databases, or a single run is complete.
    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) -> Result<(), BackupError> {
        let watches = self.entries.iter().any(is_watched) && !self.arguments.once;
        while self.error.is_none() && (watches || !self.tasks.is_empty()) {
            tokio::select! {
                () = wait_for_stop(stop.clone()) => break,
                Some(ended) = self.tasks.join_next_with_id() => self.record_end(ended),
                () = tokio::time::sleep(SEARCH_INTERVAL), if watches => self.search(),
            }
        }
        self.stop_all().await;
        if watches {
            // The application may have created a database just before it exited.
            if let Err(error) = self.start_new() {
                self.error.get_or_insert(error);
            }
            self.stop_all().await;
        }
        self.error.map_or(Ok(()), Err)
    }

    async fn stop_all(&mut self) {
        for started in &self.started {
            started.stop.send_replace(true);
        }
        while let Some(ended) = self.tasks.join_next_with_id().await {
            self.record_end(ended);
        }
    }

    fn record_end(&mut self, ended: Result<(Id, Result<(), BackupError>), JoinError>) {
        let (task, done) = ended.unwrap_or_else(|error| {
            let (task, source) = (error.id(), error.into());
            (task, Err(BackupError::Source { source }))
        });
        let position = self.started.iter().position(|one| one.task == task);
        let Some(position) = position else {
            return;
        };
        let Started {
            path,
            destination,
            is_removed,
            ..
        } = &self.started[position];
        match done {
            Ok(()) => {}
            Err(error) if *is_removed || self.error.is_some() => {
                tracing::warn!(path = %path.display(), %error, "backup failed");
            }
            Err(error) => self.error = Some(error),
        }
        if *is_removed {
            self.health.send_modify(|all| {
                drop(all.databases.remove(&(path.clone(), destination.clone())))
            });
            self.started.swap_remove(position);
        }
    }

    /// Stops the replication of removed databases, and starts that of new ones.
    fn search(&mut self) {
        for started in &mut self.started {
            if started.is_watched && matches!(started.path.try_exists(), Ok(false)) {
                started.is_removed = true;
                started.stop.send_replace(true);
            }
        }
        // A removed database may have been renamed, and must be closed before it is opened again.
        if self.started.iter().any(|started| started.is_removed) {
            return;
        }
        let error = self.start_new().err().map(|error| error.to_string());
        self.health.send_modify(|health| {
            if let Some(error) = error.as_ref().filter(|_| error != health.search_error) {
                tracing::error!(error, "failed to search for new databases; retrying");
            }
            health.search_error = error;
        });
    }

    /// Starts replicating the new databases in the watched directories. Returns the first error.
    fn start_new(&mut self) -> Result<(), BackupError> {
        let mut first_error = None;
        for entry in self.entries.iter().filter(|entry| is_watched(entry)) {
            let known: BTreeSet<&Path> = self.started.iter().map(|one| &*one.path).collect();
            let found = discovery::find_new(entry, &known);
            first_error = first_error.or(found.error);
            for database in found.databases {
                match database.database.place.open() {
                    Ok(store) => self.spawn(database, store, true),
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
        }
        first_error.map_or(Ok(()), Err)
    }
}

/// Logs the error that ended the backup of the database at `path` until shutdown is requested.
async fn remind(path: &Path, error: &BackupError, stops: watch::Receiver<bool>) {
    while !*stops.borrow() {
        let path = path.display();
        tracing::error!(%path, %error, "the database is no longer backed up; restart to resume");
        let stopped = wait_for_stop(stops.clone());
        // The loop's condition distinguishes a timeout from a shutdown.
        tokio::time::timeout(REMINDER_INTERVAL, stopped).await.ok();
    }
}

async fn wait_for_stop(mut stops: watch::Receiver<bool>) {
    if stops.wait_for(|stop| *stop).await.is_err() {
        // The sender was dropped, so shutdown can no longer be requested.
        std::future::pending::<()>().await;
    }
}
