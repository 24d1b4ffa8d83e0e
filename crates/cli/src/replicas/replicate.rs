//! `sqlrep replicate`: continuously backs up a database that another program writes, as Litestream
//! does.

use super::arguments::ReplicateArguments;
use super::{block_on, report_error, resolve};
use crate::exit::Exit;
use crate::logging::{self, LogFormat};
use crate::signals::Signals;
use crate::terminal;
use sqlrep_backup::{
    BackupError, Config, Database, Destination, Levels, ReplicateControl, ReplicateOptions,
    replicate_with,
};
use sqlrep_env::Env;
use std::io;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::watch;

/// The default of `--sync-interval`, as in Litestream.
const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum size to which a database's WAL may grow while the destination is unreachable.
const LOG_BYTES_MAX: u64 = 1 << 30;

/// Interval at which the end of a database's backup is logged again while the command is running.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// The databases to back up, and the command to run meanwhile.
struct Job {
    databases: Vec<Database>,
    exec: Option<String>,
}

/// Replicates until the process receives a signal or the `--exec` command exits.
pub(crate) fn run(arguments: &ReplicateArguments) -> Exit {
    if let Err(error) = logging::start(LogFormat::Text, &arguments.log_level) {
        terminal::error(error);
        return Exit::Usage;
    }
    match job(arguments) {
        Ok(job) => block_on(run_job(arguments, job)).unwrap_or_else(|exit| exit),
        Err(error) => report_error(&error),
    }
}

fn job(arguments: &ReplicateArguments) -> Result<Job, BackupError> {
    if let (Some(path), Some(url)) = (&arguments.database, &arguments.replica) {
        if Destination::is_url(&path.to_string_lossy()) {
            let what =
                "the database must be a file, not a URL: specify FILE first, then URL".into();
            return Err(BackupError::Settings { what });
        }
        let database = Database {
            path: path.clone(),
            place: Destination::parse(&url.0, &resolve::variable)?,
            sync_interval: None,
            levels: Levels::default(),
        };
        let (databases, exec) = (vec![database], arguments.exec.clone());
        return Ok(Job { databases, exec });
    }
    let config: Option<Config> = resolve::config(arguments.config.as_deref())?;
    let Some(config) = config.filter(|config| !config.databases.is_empty()) else {
        let what =
            "nothing to replicate: specify FILE URL, or a --config file that lists databases"
                .to_owned();
        return Err(BackupError::Settings { what });
    };
    config.check()?;
    Ok(Job {
        exec: arguments.exec.clone().or(config.exec),
        databases: config.databases,
    })
}

async fn run_job(arguments: &ReplicateArguments, job: Job) -> Result<Exit, BackupError> {
    let os_error = |source: io::Error| BackupError::Source {
        source: source.into(),
    };
    let mut signals = Signals::listen().map_err(os_error)?;
    let (stop, stops) = watch::channel(false);
    // Invalid settings are reported before the command starts.
    let stores = job.databases.iter().map(|database| database.place.open());
    let stores = stores.collect::<Result<Vec<_>, _>>()?;
    let all = job
        .databases
        .iter()
        .zip(stores)
        .map(|(database, store)| async {
            let settings = ReplicateOptions {
                interval: arguments
                    .sync_interval
                    .map(|delay| delay.0)
                    .or(database.sync_interval)
                    .unwrap_or(INTERVAL),
                levels: database.levels.clone(),
                once: arguments.once,
                log_bytes_max: LOG_BYTES_MAX,
            };
            let mut control = ReplicateControl::default();
            control.keep_trying = job.exec.is_some();
            let (path, env) = (&database.path, Env::real());
            let done = replicate_with(path, store, settings, control, env, stops.clone()).await;
            match &done {
                Ok(()) => {}
                // The application matters more than its backup, so it keeps running.
                Err(error) if job.exec.is_some() => remind(path, error, stops.clone()).await,
                // A failure for one database stops all of them, so that the supervisor notices it.
                Err(_) => {
                    stop.send_replace(true);
                }
            }
            done
        });
    let mut child = job
        .exec
        .as_deref()
        .map(start)
        .transpose()
        .map_err(os_error)?;
    let supervise = async {
        let exited = tokio::select! {
            () = signals.stop() => None,
            exited = wait_for_exit(&mut child) => Some(exited),
            () = wait_for_stop(stops.clone()) => None,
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
    let all = async {
        let done = futures_util::future::join_all(all).await;
        stop.send_replace(true);
        done
    };
    let (done, exited) = tokio::join!(all, supervise);
    done.into_iter().collect::<Result<(), BackupError>>()?;
    match exited.transpose().map_err(os_error)? {
        Some(status) if !status.success() => {
            terminal::error(format!("the --exec command failed: {status}"));
            Ok(Exit::Failed)
        }
        _ => Ok(Exit::Ok),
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
    // The wait can't fail, because the sender outlives this future.
    stops.wait_for(|stop| *stop).await.ok();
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
        format!("exec {line}")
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
