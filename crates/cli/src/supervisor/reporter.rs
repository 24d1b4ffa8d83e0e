//! Tells the node whether the program is running, and which files beside its databases aren't
//! replicated. The node may lack access to the program's directory.

use sqlrep_env::Lock;
use sqlrep_extension::Error;
use sqlrep_extension::direct::{notify, read_marker, report_application};
use sqlrep_pages_wire::opening::{Application, Opening};
use sqlrep_user_file::unreplicated::{INTERVAL, Watch};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Instant;

/// A handle to the reporting thread, which ends when the handle is dropped.
pub(crate) struct Reporter {
    /// When the program started, if it is running.
    started: Arc<Lock<Option<Instant>>>,
    wake: SyncSender<()>,
}

struct Mount {
    marker: PathBuf,
    path: PathBuf,
    /// The start of the last instance that is known to have opened the mount.
    opened_by: Option<Instant>,
}

#[expect(
    clippy::disallowed_methods,
    reason = "a supervisor never runs in a simulation"
)]
impl Reporter {
    /// `pairs` has the marker and the program's path of each mount.
    pub(crate) fn start(pairs: &[[PathBuf; 2]], mut watches: Vec<Watch>) -> io::Result<Self> {
        let mut mounts = Vec::from_iter(pairs.iter().cloned().map(|[marker, path]| Mount {
            marker,
            path,
            opened_by: None,
        }));
        let started = Arc::new(Lock::new(None));
        let (wake, woken) = sync_channel(1);
        let shared = started.clone();
        let thread = std::thread::Builder::new().name("reporter".into());
        thread.spawn(move || {
            loop {
                let started = *shared.lock();
                for mount in &mut mounts {
                    log_failure(mount.report(started));
                }
                if let Some(first) = mounts.first() {
                    log_failure(report_neighbors(&first.marker, &mut watches));
                }
                if woken.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        })?;
        Ok(Self { started, wake })
    }

    /// Must be called before the program can connect.
    pub(crate) fn program_starts(&self) {
        self.set(Some(Instant::now()));
    }

    pub(crate) fn program_has_ended(&self) {
        self.set(None);
    }

    fn set(&self, started: Option<Instant>) {
        *self.started.lock() = started;
        // A full channel already wakes the thread.
        self.wake.try_send(()).ok();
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

fn report_neighbors(marker: &Path, watches: &mut [Watch]) -> Result<(), Error> {
    for (directory, problem) in watches.iter_mut().filter_map(Watch::step) {
        let report = Opening::Unreplicated { directory, problem };
        notify(read_marker(marker)?, &report)?;
    }
    Ok(())
}

/// The next report follows in a few seconds, and the node notices if none arrives.
fn log_failure(result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "failed to report to the node");
    }
}
