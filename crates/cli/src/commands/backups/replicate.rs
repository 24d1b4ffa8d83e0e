//! `sqlrep replicate`: continuously backs up a database that another program writes, as Litestream
//! does.

use super::arguments::ReplicateArguments;
use super::replications::Replications;
use super::restore::restore_if_missing;
use super::{block_on, health, machine, metrics, os_error, report_error, resolve};
use crate::exit::Exit;
use crate::output::logging::{self, LogFormat, LogOutput};
use crate::output::terminal;
use futures_util::future::OptionFuture;
use sqlrep_backup::{BackupError, Config, ConfigEntry, Database, Destination, Levels, LogSettings};
use sqlrep_server::Signals;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::LocalSet;
use tracing::Level;

/// Replicates until the process receives a signal or the `--exec` command exits.
pub(crate) fn run(arguments: &ReplicateArguments) -> Exit {
    let config = match configuration(arguments).and_then(|config| add_key(config, arguments)) {
        Ok(config) => config,
        Err(error) => return report_error(&error),
    };
    if let Err(error) = start_logging(arguments, &config.logging) {
        terminal::error(error);
        return Exit::Usage;
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let tasks = LocalSet::new();
    block_on(tasks.run_until(run_job(arguments, &config))).unwrap_or_else(|exit| exit)
}

/// Returns the configuration that the command line describes or names.
fn configuration(arguments: &ReplicateArguments) -> Result<Config, BackupError> {
    let invalid = |what: &str| Err(BackupError::Settings { what: what.into() });
    if let (Some(path), Some(url)) = (&arguments.database, &arguments.replica) {
        if Destination::is_url(&path.to_string_lossy()) {
            return invalid("the database must be a file, not a URL: specify FILE first, then URL");
        }
        // The variable may be meant for other commands, but the flag would be ignored.
        let named = &arguments.config.config;
        if named.is_some() && *named != std::env::var_os("LITESTREAM_CONFIG").map(PathBuf::from) {
            return invalid("specify either FILE URL or --config, not both");
        }
        let mut config = Config::default();
        // A file that can't be read is reported when it is opened.
        if let Ok(Some(_)) = sqlrep_server::Mount::database_of_marker(path) {
            let what = "the file is a mount, and has no data; start the nodes with --backup URL";
            config.warnings.push(what.to_owned());
        }
        config.entries.push(ConfigEntry::new(Database {
            path: path.clone(),
            place: Destination::parse(&url.0, &machine::variable)?,
            sync_interval: None,
            levels: Levels::default(),
        }));
        return Ok(config);
    }
    let config = resolve::config(&arguments.config)?.unwrap_or_default();
    if config.entries.is_empty() {
        return invalid(
            "nothing to replicate: specify FILE URL, or a --config file that lists databases",
        );
    }
    config.check().map(|()| config)
}

/// Applies `--backup-key` to the destinations that have no key of their own.
fn add_key(mut config: Config, arguments: &ReplicateArguments) -> Result<Config, BackupError> {
    let key = arguments.key.read()?;
    for ConfigEntry { database, .. } in &mut config.entries {
        database.place = database.place.clone().with_key(key.as_ref());
    }
    Ok(config)
}

fn start_logging(arguments: &ReplicateArguments, settings: &LogSettings) -> Result<(), String> {
    // `LOG_LEVEL` may be meant for the `--exec` command, so an unknown value is not an error.
    let variable = machine::variable("LOG_LEVEL").and_then(|name| LogSettings::parse_level(&name));
    let level = variable.or(settings.level).unwrap_or(Level::WARN);
    // The debug messages of libraries may contain credentials.
    let filter = format!("{},sqlrep={level}", level.min(Level::WARN));
    let format = if settings.json {
        LogFormat::Json
    } else {
        LogFormat::Text
    };
    let output = LogOutput {
        stdout: settings.stdout,
        source: settings.source,
        is_blocking: arguments.once,
    };
    let filter = arguments.log_level.as_ref().unwrap_or(&filter);
    logging::start_with(format, filter, output)
}

async fn run_job(arguments: &ReplicateArguments, config: &Config) -> Result<Exit, BackupError> {
    let mut signals = Signals::listen().map_err(os_error)?;
    // Everything that can fail at the start does so before the command runs.
    let listener = OptionFuture::from(config.metrics_address.as_deref().map(metrics::listen));
    let listener = listener.await.transpose()?;
    tokio::select! {
        () = signals.stop() => return Ok(Exit::Ok),
        restored = restore_missing(arguments, config) => restored?,
    }
    let command = arguments.exec.as_deref().or(config.exec.as_deref());
    let replications = Replications::start(arguments, &config.entries, command.is_some())?;
    let (stop, mut stops) = watch::channel(false);
    let mut child = match command.map(start).transpose() {
        Ok(child) => child,
        Err(error) => {
            // This releases the leases.
            stop.send_replace(true);
            return replications.run(stops).await.and(Err(os_error(error)));
        }
    };

    let health = replications.health();
    let metrics = listener.map(|listener| metrics::serve(listener, health.clone()));
    let heartbeat = config.heartbeat.as_ref();
    let heartbeats = heartbeat.filter(|_| !arguments.once);
    let heartbeats = heartbeats.map(|heartbeat| health::send_heartbeats(heartbeat, health.clone()));
    let replicate = async {
        let done = tokio::select! {
            done = replications.run(stop.subscribe()) => done,
            // These two never complete.
            Some(()) = OptionFuture::from(metrics) => Ok(()),
            Some(()) = OptionFuture::from(heartbeats) => Ok(()),
        };
        stop.send_replace(true);
        done
    };
    let supervise = async {
        let exited = tokio::select! {
            () = signals.stop() => None,
            exited = wait_for_exit(&mut child) => Some(exited),
            _ = stops.changed() => None,
        };
        let exited = match (exited, &mut child) {
            // This process tells the command to stop, so its exit status does not count as an
            // error.
            (None, Some(child)) => terminate(child).await.err().map(Err),
            (exited, _) => exited,
        };
        // Stop only after the command has exited, so that its last writes are uploaded.
        stop.send_replace(true);
        exited
    };
    let (done, exited) = tokio::join!(replicate, supervise);
    done?;
    if let Some(heartbeat) = heartbeat.filter(|_| arguments.once) {
        health::send_heartbeat(heartbeat).await;
    }
    match exited.transpose().map_err(os_error)? {
        Some(status) if !status.success() => {
            terminal::error(format!("the --exec command failed: {status}"));
            Ok(Exit::Failed)
        }
        _ => Ok(Exit::Ok),
    }
}

/// Restores the missing databases for which that is requested. A failure is fatal, because the
/// application would otherwise start with an empty database.
async fn restore_missing(
    arguments: &ReplicateArguments,
    config: &Config,
) -> Result<(), BackupError> {
    let is_requested =
        |entry: &&ConfigEntry| entry.restore_if_missing || arguments.restore_if_db_not_exists;
    for entry in config.entries.iter().filter(is_requested) {
        if entry.directory.is_none() {
            restore_if_missing(&entry.database).await?;
        } else {
            tracing::warn!(
                dir = %entry.database.path.display(),
                "--restore-if-db-not-exists doesn't apply to a directory of databases"
            );
        }
    }
    Ok(())
}

fn start(line: &str) -> io::Result<Child> {
    let (shell, flag) = if cfg!(windows) {
        ("cmd", "/C")
    } else {
        ("sh", "-c")
    };
    let line = if cfg!(windows) {
        line.to_owned()
    } else {
        sqlrep_disk::descriptors::with_inherited_limit(&format!("exec {line}"))
    };
    Command::new(shell)
        .arg(flag)
        .arg(line)
        .kill_on_drop(true)
        .spawn()
}

/// Waits for the command to exit. Never returns if there is no command.
async fn wait_for_exit(child: &mut Option<Child>) -> io::Result<ExitStatus> {
    match child {
        Some(child) => child.wait().await,
        None => std::future::pending().await,
    }
}

/// Asks the command to terminate, and waits for it to exit.
async fn terminate(child: &mut Child) -> io::Result<ExitStatus> {
    #[cfg(unix)]
    if let Some(pid) = child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(rustix::process::Pid::from_raw)
    {
        // An error means that the command has already exited.
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).ok();
    }
    #[cfg(not(unix))]
    child.start_kill()?;
    child.wait().await
}
