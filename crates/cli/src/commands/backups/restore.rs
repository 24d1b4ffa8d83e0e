//! `sqlrep restore`: restores a database file from a continuous backup.

use super::arguments::RestoreArguments;
use super::followed::Followed;
use super::integrity::check;
use super::time::time;
use super::{
    block_on, follow, list, local_error, named, os_error, overwrite, report_error, resolve,
};
use crate::client::profile::SYSTEM_DIRECTORY;
use crate::commands::files;
use crate::exit::Exit;
use crate::output::logging::{self, LogFormat};
use crate::output::readable::Units;
use crate::output::terminal::{self, escape_control};
use crate::output::waiting;
use crate::services::Records;
use clap::ValueEnum;
use jiff::Timestamp;
use serde_json::json;
use sqlrep_backup::{
    BackupError, Database, Destination, Goal, Owner, Plan, Provenance, Restored, Store, Txid,
    link_target, log_index_warning, record_empty_restore, record_restore, redact_url, restore_goal,
};
use sqlrep_env::Env;
use sqlrep_server::{Mount, Signals};
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Runs `sqlrep restore`, and prints which state was restored.
pub(crate) fn run(arguments: &RestoreArguments) -> Exit {
    let restored = match arguments.follow {
        true => run_restore(arguments),
        false => waiting::show("restoring", || match &arguments.service {
            Some(service) => restore_service(arguments, service),
            None => run_restore(arguments),
        }),
    };
    match restored {
        Ok(text) => terminal::print_result(Ok::<_, String>(text)),
        Err(exit) => exit,
    }
}

/// Restores each database of a service to a file with the name that it has for the application.
fn restore_service(arguments: &RestoreArguments, service: &str) -> Result<String, Exit> {
    let directory = arguments.address.dir.as_deref();
    let found = Records::read(directory.unwrap_or(Path::new(SYSTEM_DIRECTORY)))
        .and_then(|records| Ok(records.require(service)?.application.clone()));
    let application = found.map_err(|why| {
        terminal::error(why);
        Exit::Failed
    })?;
    let into = arguments.output.clone().unwrap_or_default();
    let mut text = String::new();
    for file in &application.files {
        let mut one = arguments.clone();
        let database = application.database(file);
        one.address.database = Some(database.unwrap_or_else(|| DEFAULT_DATABASE.to_owned()));
        one.output = file.file_name().map(|name| into.join(name));
        // The operator must learn which files exist, although a later one fails.
        text += &run_restore(&one).inspect_err(|_| terminal::note(&text))?;
    }
    Ok(text)
}

fn run_restore(arguments: &RestoreArguments) -> Result<String, Exit> {
    let location = resolve::replica(&arguments.address).map_err(|error| report_error(&error))?;
    let Some(to) = arguments.output.clone().or(location.database.clone()) else {
        terminal::error(
            "the output file is missing; specify it with -o FILE, or restore a running cluster \
             with sqlrep rewind, or a new one with sqlrep node --restore-from",
        );
        return Err(Exit::Usage);
    };
    if to == Path::new("-") {
        terminal::error("a restore can't write to standard output; for a file named -, use ./-");
        return Err(Exit::Usage);
    }
    if !arguments.dry_run {
        let name = escape_control(&to.display().to_string());
        if to.exists() && arguments.if_db_not_exists {
            record_empty_start(&to);
            return Ok(skipped(arguments, format!("{name} already exists\n")));
        }
        let checked = files::check_restorable(&to, arguments.force);
        checked.map_err(|error| report_error(&local_error(&to)(error)))?;
        if to.exists() && !arguments.force && !arguments.follow {
            terminal::error(format!(
                "{name} already exists; use --force to overwrite it"
            ));
            return Err(Exit::Failed);
        }
    }
    block_on(async {
        let done = if arguments.follow {
            let followed = follow_until_signal(&location.place, &to, arguments).await;
            followed.map(|()| String::new())
        } else {
            restore_once(&location, &to, arguments).await
        };
        match done {
            Err(BackupError::Empty { place }) if arguments.if_replica_exists => {
                // With both flags, this is the start of an application that is replicated next.
                if arguments.if_db_not_exists && !arguments.dry_run && !arguments.follow {
                    record_empty_start(&to);
                }
                let place = escape_control(&place);
                Ok(skipped(arguments, format!("{place} has no backup\n")))
            }
            done => done,
        }
    })
}

/// Returns the output of a restore that had nothing to do. With `--json`, the reason goes to
/// standard error.
fn skipped(arguments: &RestoreArguments, reason: String) -> String {
    if !arguments.json {
        return reason;
    }
    terminal::note(&reason);
    String::new()
}

async fn follow_until_signal(
    place: &Destination,
    to: &Path,
    arguments: &RestoreArguments,
) -> Result<(), BackupError> {
    let started = logging::start(LogFormat::Text, logging::LEVEL_QUIET);
    started.map_err(|what| BackupError::Settings { what })?;
    let to = &link_target(to)?;
    let followed = Followed::open(place, &arguments.address, to).await?;
    let mut signals = Signals::listen().map_err(os_error)?;
    create_parent(to)?;
    tokio::select! {
        () = signals.stop() => Ok(()),
        done = follow::run(followed, to, arguments) => done,
    }
}

/// Restores the requested state, and returns the text to print. The JSON has Litestream's keys.
async fn restore_once(
    location: &resolve::BackupLocation,
    to: &Path,
    arguments: &RestoreArguments,
) -> Result<String, BackupError> {
    let (clock, before_ms) = (
        Env::real().clock,
        arguments.timestamp.map(Timestamp::as_millisecond),
    );
    let started = clock.now();
    let place = &location.place;
    let selected = named::select(place, &arguments.address, before_ms).await?;
    let store = selected.store.clone();
    let goal = match (arguments.raft_index, arguments.txid, arguments.timestamp) {
        (Some(_), ..) if !selected.is_default() => {
            let what = "the backup doesn't record which database had a name at a log index; use \
                        --timestamp, or replace --database by appending the path that `sqlrep \
                        backups --list-databases` shows to the URL";
            return Err(BackupError::Settings { what: what.into() });
        }
        (Some(index), ..) => Goal::at_log_index(&*store, index).await?,
        (_, Some(txid), _) => Goal::Txid(txid),
        (.., Some(time)) => Goal::Before(time.as_millisecond()),
        (None, None, None) => Goal::Newest,
    };
    let Some(plan) = selected.plan(goal).await? else {
        return restore_empty(to, arguments);
    };
    if matches!(goal, Goal::Before(_))
        && let Some(warning) = plan.clock_warning(&*store, clock.wall().0).await?
    {
        terminal::note(&format!("warning: {warning}\n"));
    }
    let (name, place) = (to.display().to_string(), place.to_string());
    let kind = place.split_once("://").map_or("file", |(scheme, _)| scheme);
    if arguments.dry_run {
        warn_if_before_index(&*store, arguments, plan.txid).await?;
    }
    if arguments.dry_run && arguments.json {
        let summary = json!({
            "source": redact_url(&location.name),
            "target_path": name,
            "replica": kind,
            "min_txid": plan.files.first().map(|file| file.id.min.to_string()),
            "max_txid": plan.txid.to_string(),
            "files": list::objects(&plan.files),
        });
        return Ok(format!("{summary:#}\n"));
    }
    if arguments.dry_run {
        return Ok(list::table(&plan.files));
    }
    create_parent(to)?;
    overwrite::check(to)?;
    let restored = restore_goal(store.clone(), plan, goal, to.to_owned()).await?;
    warn_if_before_index(&*store, arguments, restored.txid).await?;
    check(restored.path(), arguments.integrity_check)?;
    let (txid, bytes, time) = (restored.txid, restored.bytes, time(restored.unix_ms));
    record_restore(&restored, to)?;
    // The file is complete, so a failed request only leaves its origin unknown.
    if selected.is_default()
        && let Ok(Some(Owner::Cluster(cluster))) = Provenance::read(&store).await.map(|it| it.owner)
    {
        Mount::record_origin(restored.path(), cluster);
    }
    overwrite::prepare(&restored, to)?;
    restored.persist(arguments.force)?;
    selected.mention_others(&arguments.address).await;
    if arguments.json {
        let check = arguments.integrity_check.to_possible_value();
        let summary = json!({
            "db_path": name,
            "replica": kind,
            "txid": txid.to_string(),
            "duration_ms": clock.now().since(started).as_millis(),
            "integrity_check": check.as_ref().map(|check| check.get_name()),
        });
        return Ok(format!("{summary:#}\n"));
    }
    let (name, size) = (escape_control(&name), Units::of_stdout().size(bytes));
    Ok(format!("{name}: {size}, transaction {txid} from {time}\n"))
}

/// Restores a database that was never written to, which SQLite represents as an empty file.
fn restore_empty(to: &Path, arguments: &RestoreArguments) -> Result<String, BackupError> {
    if !arguments.dry_run {
        create_parent(to)?;
        let restored = Restored::empty(to.to_owned())?;
        overwrite::prepare(&restored, to)?;
        restored.persist(arguments.force)?;
    }
    let name = escape_control(&to.display().to_string());
    Ok(skipped(
        arguments,
        format!("{name}: the database is empty\n"),
    ))
}

/// Prints a warning if the state at `txid` precedes the log entry that `--raft-index` requested.
async fn warn_if_before_index(
    store: &dyn Store,
    arguments: &RestoreArguments,
    txid: Txid,
) -> Result<(), BackupError> {
    if let Some(index) = arguments.raft_index
        && let Some(warning) = log_index_warning(store, index, txid).await?
    {
        terminal::note(&format!("warning: {warning}\n"));
    }
    Ok(())
}

/// Restores the newest state of `database` unless its file exists or its backup is empty.
pub(super) async fn restore_if_missing(database: &Database) -> Result<(), BackupError> {
    let to = &database.path;
    if to.try_exists().map_err(local_error(to))? {
        record_empty_start(to);
        return Ok(());
    }
    let (store, path) = (database.place.open()?, to.display());
    let plan = match Plan::find(&store, Goal::Newest).await {
        Err(BackupError::Empty { .. }) => {
            tracing::info!(%path, "there is no backup to restore");
            record_empty_start(to);
            return Ok(());
        }
        plan => plan?,
    };
    create_parent(to)?;
    let restored = restore_goal(store, plan, Goal::Newest, to.clone()).await?;
    let txid = restored.txid;
    record_restore(&restored, to)?;
    restored.persist(false)?;
    tracing::info!(%path, %txid, "restored the database");
    Ok(())
}

/// Keeps a database that starts empty, although a restore was requested, from replacing another
/// writer's backup. A file of zero bytes, as from `touch`, prevents the restore.
fn record_empty_start(database: &Path) {
    if database.metadata().is_ok_and(|file| file.len() > 0) {
        return;
    }
    let recorded =
        create_parent(database).and_then(|()| record_empty_restore(database, &Env::real()));
    if let Err(error) = recorded {
        let error = escape_control(&error.to_string());
        terminal::note(&format!(
            "warning: failed to store the id of the backup's writer: {error}\n"
        ));
    }
}

/// Creates the missing directories above `file`. Like the database, they are private.
fn create_parent(file: &Path) -> Result<(), BackupError> {
    let file = link_target(file)?;
    let Some(parent) = file.parent() else {
        return Ok(());
    };
    let created = DirBuilder::new().recursive(true).mode(0o700).create(parent);
    created.map_err(local_error(parent))
}
