//! Tells the node whether the program is running, what is wrong with it, and which of its databases
//! aren't replicated. The node may lack access to the program's directory.
#![expect(
    clippy::disallowed_methods,
    reason = "a supervisor never runs in a simulation"
)]

#[cfg(target_os = "linux")]
mod closes;
mod port;
mod processes;
mod strays;

pub(crate) use processes::Processes;

use super::lease::{Lease, View};
use port::PortCheck;
use sqlrep_env::Lock;
use sqlrep_extension::Error;
use sqlrep_extension::direct::{notify, read_marker, report_application, report_troubles};
use sqlrep_pages_wire::opening::{Application, Opening, Troubles};
use sqlrep_user_file::unreplicated::{INTERVAL, Watch};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use strays::Strays;
use tokio::sync::watch;

/// The pause before the first report, so that a supervisor that fails at once isn't a standby.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Time for which a standby may be unable to reach the leader, as during a restart of its node.
const OBSTACLE_MAX: Duration = Duration::from_secs(30);

/// A handle to the reporting thread, which ends when the handle is dropped.
pub(crate) struct Reporter {
    known: Arc<Lock<Known>>,
    wake: SyncSender<()>,
}

/// What the supervisor has told the thread.
#[derive(Clone, Default)]
struct Known {
    /// When the program started, if it is running.
    started: Option<Instant>,
    /// Whether the operator has stopped the service, which the node concludes from the silence.
    is_silent: bool,
    failure: Option<String>,
    obstacle: Option<String>,
    view: Option<watch::Receiver<View>>,
    /// The files that the program has closed since the last report.
    closed: BTreeSet<PathBuf>,
}

struct Mount {
    marker: PathBuf,
    path: PathBuf,
    /// The start of the last instance that is known to have opened the mount.
    opened_by: Option<Instant>,
}

/// The state of the thread. The first mount gets the reports that concern the whole application.
struct Reports {
    mounts: Vec<Mount>,
    watches: Vec<Watch>,
    strays: Strays,
    port: PortCheck,
    /// Since when the lease's view has had an obstacle.
    blocked_since: Option<Instant>,
    was_running: bool,
}

impl Reporter {
    /// `pairs` has the marker and the program's path of each mount, and isn't empty.
    pub(crate) fn start(
        pairs: &[[PathBuf; 2]],
        watches: Vec<Watch>,
        processes: Processes,
    ) -> io::Result<Self> {
        let mounts = pairs.iter().cloned().map(|[marker, path]| Mount {
            marker,
            path,
            opened_by: None,
        });
        let mut reports = Reports {
            mounts: mounts.collect(),
            watches,
            strays: Strays::new(pairs, processes),
            port: PortCheck::default(),
            blocked_since: None,
            was_running: false,
        };
        let known = Arc::new(Lock::new(Known::default()));
        let (wake, woken) = sync_channel(1);
        let shared = known.clone();
        let thread = std::thread::Builder::new().name("reporter".into());
        thread.spawn(move || {
            let mut pause = FIRST_PAUSE;
            while woken.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
                let closed = std::mem::take(&mut shared.lock().closed);
                reports.strays.add_closed(closed);
                let known = shared.lock().clone();
                reports.send(&known);
                pause = INTERVAL;
            }
        })?;
        Ok(Self { known, wake })
    }

    /// Also reports a standby that can't take over, and a program that doesn't listen.
    pub(crate) fn follow(&self, lease: &Lease) {
        self.known.lock().view = Some(lease.view());
    }

    /// Also notices a database that the `processes` have open only for a moment.
    #[cfg(target_os = "linux")]
    pub(super) fn watch_closes(&self, processes: Processes) -> io::Result<()> {
        let closes = closes::Closes::watch()?;
        let known = self.known.clone();
        let watch = move || loop {
            // Each failure has used up an event, such as that of a file that can't be opened.
            let paths = closes.next(&processes).unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to read a closed file");
                Vec::new()
            });
            for path in paths.into_iter().filter(|it| strays::is_stray(it)) {
                let closed = &mut known.lock().closed;
                if closed.len() < strays::FOUND_MAX {
                    closed.insert(path);
                }
            }
        };
        let thread = std::thread::Builder::new().name("closes".into());
        thread.spawn(watch).map(drop)
    }

    #[cfg(not(target_os = "linux"))]
    #[expect(clippy::unused_self, reason = "only Linux has fanotify")]
    pub(super) fn watch_closes(&self, _: Processes) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Must be called before the program can connect.
    pub(crate) fn program_starts(&self) {
        self.set_started(Some(Instant::now()));
    }

    pub(crate) fn program_has_ended(&self) {
        self.set_started(None);
    }

    pub(super) fn set_started(&self, started: Option<Instant>) {
        self.set(|known| &mut known.started, started);
    }

    pub(super) fn set_silent(&self, is_silent: bool) {
        self.set(|known| &mut known.is_silent, is_silent);
    }

    pub(super) fn set_failure(&self, failure: Option<String>) {
        self.set(|known| &mut known.failure, failure);
    }

    pub(super) fn set_obstacle(&self, obstacle: Option<String>) {
        self.set(|known| &mut known.obstacle, obstacle);
    }

    fn set<T: PartialEq>(&self, field: impl FnOnce(&mut Known) -> &mut T, value: T) {
        let mut known = self.known.lock();
        let field = field(&mut known);
        if *field != value {
            *field = value;
            // A full channel already wakes the thread.
            self.wake.try_send(()).ok();
        }
    }
}

impl Reports {
    fn send(&mut self, known: &Known) {
        // The node would show the program as running until the last report expires.
        let was_running = std::mem::replace(&mut self.was_running, known.started.is_some());
        if !known.is_silent || was_running {
            for mount in &mut self.mounts {
                log_failure(mount.report(known.started));
            }
            log_failure(self.report_troubles(known));
        }
        log_failure(self.report_unreplicated());
    }

    fn report_troubles(&mut self, known: &Known) -> Result<(), Error> {
        let view = known.view.as_ref().map(|it| it.borrow().clone());
        let view = view.unwrap_or_default();
        let since = self.blocked_since.unwrap_or_else(Instant::now);
        self.blocked_since = view.obstacle.is_some().then_some(since);
        let blocked = view.obstacle.filter(|_| since.elapsed() >= OBSTACLE_MAX);
        let obstacle = known.obstacle.clone().or(blocked);
        let troubles = Troubles {
            failure: known.failure.clone(),
            obstacle: obstacle.map(|why| format!("couldn't start on this machine: {why}")),
            port: self.port.step(view.active.as_ref()),
        };
        let written = report_troubles(read_marker(&self.mounts[0].marker)?, troubles)?;
        self.strays.add(written);
        Ok(())
    }

    fn report_unreplicated(&mut self) -> Result<(), Error> {
        let found = self.watches.iter_mut().filter_map(Watch::step);
        for (directory, problem) in found.chain(self.strays.step()) {
            let report = Opening::Unreplicated { directory, problem };
            notify(read_marker(&self.mounts[0].marker)?, &report)?;
        }
        Ok(())
    }
}

impl Mount {
    fn report(&mut self, started: Option<Instant>) -> Result<(), Error> {
        let marker = read_marker(&self.marker)?;
        let running_ms = started.and_then(|at| u64::try_from(at.elapsed().as_millis()).ok());
        let report = Application {
            path: self.path.display().to_string(),
            running_ms,
            has_opened: started.is_some() && self.opened_by == started,
        };
        if report_application(marker, report)? {
            self.opened_by = started;
        }
        Ok(())
    }
}

/// The next report follows in a few seconds, and the node notices if none arrives.
fn log_failure(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "failed to report to the node");
    }
}
