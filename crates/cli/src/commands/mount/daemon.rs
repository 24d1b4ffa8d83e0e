//! Keeps the file systems mounted for as long as their command runs, or until a signal arrives.

use super::arguments::MountArguments;
use crate::supervisor::{
    Ending, Lease, Outcome, Processes, Reporter, Subject, Supervisor, check_program,
};
use futures_util::future::LocalBoxFuture;
use sqlrep_fuse::{Mount, MountOptions};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use tokio::task::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Daemon<'a> {
    arguments: &'a MountArguments,
    /// The marker and the application's path of each mount.
    pairs: &'a [[PathBuf; 2]],
    mounts: Arc<Vec<Mount>>,
    reporter: Option<&'a Reporter>,
}

pub(super) fn run(arguments: &MountArguments, pairs: &[[PathBuf; 2]]) -> Outcome {
    let markers = Vec::from_iter(pairs.iter().map(|[marker, _]| marker.clone()));
    if arguments.create_databases {
        super::create_databases(&markers)?;
    }
    if arguments.user.is_some() && !rustix::process::geteuid().is_root() {
        return Err("only root can use --user; omit it, or run the daemon as root".into());
    }
    let options = MountOptions {
        is_singleton: arguments.singleton.is_some(),
        local_directory: arguments.local_dir.clone(),
        helper: arguments.helper.clone(),
        owner: arguments.user.as_ref().map(|user| (user.id, user.group)),
    };
    // The mounts look for unreplicated files themselves, once their moves have ended.
    let reporter = (arguments.local_dir.is_some())
        .then(|| Reporter::start(pairs, Vec::new(), Processes::Descendants))
        .transpose()?;
    let start = || {
        let mounts = Mount::start_all(pairs, &options).map(Arc::new);
        mounts.map(|mounts| Daemon {
            arguments,
            pairs,
            mounts,
            reporter: reporter.as_ref(),
        })
    };
    let lease = match &arguments.singleton {
        Some(name) => {
            check_program(&arguments.command[0])?;
            Some(Lease::new(name, markers)?)
        }
        // The kernel discards the signals for which a first process has no handler.
        None if std::process::id() == 1 => None,
        None => {
            let daemon = start()?;
            return daemon.run(Supervisor::new(None, &arguments.options)?);
        }
    };
    if let Some((reporter, lease)) = reporter.as_ref().zip(lease.as_ref()) {
        reporter.follow(lease);
    }
    let mut supervisor = Supervisor::new(lease, &arguments.options)?;
    let is_moving_in = |at: usize| pairs[at][1].symlink_metadata().is_ok_and(|it| it.is_file());
    match supervisor.wait_for_node(is_moving_in)? {
        true => start()?.run(supervisor),
        false => Ok(Ending::SUCCESS),
    }
}

impl Daemon<'_> {
    fn run(&self, supervisor: Supervisor) -> Outcome {
        let ending = supervisor.run(self)?;
        // A mount can kill the program before the next check.
        let has_failed = self.mounts.iter().any(Mount::is_disabled);
        Ok(if has_failed { Ending::FAILURE } else { ending })
    }

    /// Returns when the application must not continue with one of its files.
    async fn check_mounts(&self) {
        // The thread has its own timer, so that a check wakes only one thread. It ends when this
        // future is dropped.
        let (_running, dropped) = sync_channel::<()>(0);
        let mounts = self.mounts.clone();
        let check = move || loop {
            let found = (mounts.iter().enumerate()).find_map(|(at, it)| Some((at, it.problem()?)));
            if found.is_some()
                || dropped.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout)
            {
                return found;
            }
        };
        if let Some((at, problem)) = spawn_blocking(check).await.expect("a check doesn't panic") {
            tracing::error!(path = %self.pairs[at][1].display(), "stopping: {problem}");
        }
    }
}

impl Subject for Daemon<'_> {
    fn command(&self, generation: Option<u64>) -> Option<Command> {
        if let Some(generation) = generation {
            self.mounts
                .iter()
                .for_each(|it| it.set_generation(generation));
        }
        let (program, rest) = self.arguments.command.split_first()?;
        let mut command = Command::new(program);
        command.args(rest);
        if let Some(user) = &self.arguments.user {
            user.apply_to(&mut command);
        }
        if let Some(reporter) = self.reporter {
            reporter.program_starts();
        }
        Some(command)
    }

    fn on_stopped(&self) {
        if let Some(reporter) = self.reporter {
            reporter.program_has_ended();
        }
    }

    fn on_started(&self) {
        // Each of the application's connections has a socket here.
        sqlrep_disk::descriptors::raise_limit();
        for [_, path] in self.pairs {
            tracing::info!(path = %path.display(), "the database is mounted");
        }
    }

    fn failure(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.check_mounts())
    }
}
