//! Keeps the cluster ID in the markers current, and reports copies of a marker and mounts that
//! applications can't use.
//!
//! A lost marker or socket is created again while the guard exists. Moving a database out removes
//! the guard.

use super::admission::{POLL_INTERVAL, rejection};
use super::files::MountFiles;
use super::move_in::check_original;
use super::reads::ReadWatch;
use crate::MountError;
use crate::options::Mount;
use sqlrep_core::ClusterId;
use sqlrep_node::{Ancestry, Node};
use sqlrep_service::{Task, TaskOutcome};
use std::io;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

/// Interval between checks of the mounts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between warnings about copies of one marker. The library of an earlier release
/// reads the marker for each connection.
const COPY_WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The marker of a mount that is being served.
pub(super) struct WatchedMarker {
    mount: Mount,
    files: MountFiles,
    /// The reason why applications aren't served yet.
    obstacle: watch::Sender<Option<String>>,
    /// The reason why a named database can't be served.
    reported: watch::Sender<Option<String>>,
    /// The problem that was last logged.
    problem: Option<String>,
    reads: ReadWatch,
    /// Passes a new socket to the task that accepts connections.
    sockets: mpsc::Sender<UnixListener>,
    /// When a copy was last logged.
    warned: Option<Instant>,
}

impl WatchedMarker {
    /// Takes the marker at once if that needs no other node, as after an ordinary restart.
    pub(super) fn new(
        mount: &Mount,
        mut files: MountFiles,
        node: &Node,
        sockets: mpsc::Sender<UnixListener>,
    ) -> Result<Self, MountError> {
        let named = files.cluster();
        let obstacle = match Ancestry::current(node).or(Ancestry::stored(node)?) {
            Some(ancestry) if named.is_none_or(|named| ancestry.continues(named)) => {
                let written = files.write_marker(Some(ancestry.cluster));
                written.map_err(|error| mount.error(error))?;
                None
            }
            _ => named.map(|named| format!("the node is waiting for the data of cluster {named}")),
        };
        Ok(Self {
            mount: mount.clone(),
            files,
            obstacle: watch::Sender::new(obstacle),
            reported: watch::Sender::new(None),
            problem: None,
            reads: ReadWatch::default(),
            sockets,
            warned: None,
        })
    }

    pub(super) fn obstacle(&self) -> watch::Receiver<Option<String>> {
        self.obstacle.subscribe()
    }

    /// Returns the sender of a problem that the checks then report.
    pub(super) fn report_problem(&self) -> watch::Sender<Option<String>> {
        self.reported.clone()
    }

    /// Fails if the marker belongs to a cluster that the node's cluster doesn't continue.
    fn admit(&self, ancestry: Option<Ancestry>, directory: &Path) -> Result<(), MountError> {
        if let (Some(ancestry), Some(named)) = (ancestry, self.files.cluster())
            && !ancestry.continues(named)
        {
            let cluster = ancestry.cluster;
            let cause = format!("belongs to cluster {cluster}, which hasn't been restored from it");
            let error = rejection(&self.mount, named, directory, &cause);
            self.obstacle.send_replace(Some(error.to_string()));
            return Err(error);
        }
        Ok(())
    }

    /// Writes an admitted `cluster` to the marker, and checks the mount's files.
    async fn check(&mut self, cluster: Option<ClusterId>) -> io::Result<()> {
        if cluster.is_some() {
            if cluster != self.files.cluster() {
                self.reads.reset();
                let mut files = self.files.clone();
                let write = move || files.write_marker(cluster).map(|()| files);
                self.files = tokio::task::spawn_blocking(write).await??;
            }
            self.obstacle.send_replace(None);
        }
        let sockets = self.sockets.clone();
        let (mut files, mut reads) = (self.files.clone(), std::mem::take(&mut self.reads));
        let check = move || {
            // While an earlier socket waits for its task, the next check tries again.
            let repaired = sockets.try_reserve().map_or(Ok(()), |place| {
                files
                    .repair()
                    .map(|socket| socket.map_or((), |socket| place.send(socket)))
            });
            let was_read = reads.poll(files.marker_path(), || files.check_contents());
            let others =
                (files.check_existence()).and_then(|()| check_original(files.marker_path()));
            (reads, was_read, repaired.and(others))
        };
        let (reads, was_read, others) = tokio::task::spawn_blocking(check).await?;
        self.reads = reads;
        if was_read? {
            self.log_copy();
        }
        others
    }

    fn log_copy(&mut self) {
        if (self.warned).is_none_or(|warned| warned.elapsed() >= COPY_WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            tracing::warn!(
                path = %self.mount.path.display(),
                "a program read a mount's marker as an ordinary file, but a copy of a marker \
                 contains no data; use `sqlrep backup` (with --database for a named database) or \
                 SQLite's backup API to copy the database, and `sqlrep mount` for a program that \
                 can't load libsqlrep"
            );
        }
    }

    fn log_change(&mut self, problem: Option<String>) {
        let path = self.mount.path.display();
        match &problem {
            _ if problem == self.problem => {}
            Some(problem) => tracing::error!(%path, %problem, "the check of a mount failed"),
            None => tracing::warn!(%path, "the check of a mount passes again"),
        }
        self.problem = problem;
    }
}

/// Watches the markers of the node in `directory`, and admits the node's clients once its cluster
/// is known. Returns only if a marker belongs to another cluster and the node is alone. Other
/// members may need this node's vote, for example to restore the marker's cluster.
pub(super) async fn run(
    markers: &mut [WatchedMarker],
    node: &Node,
    directory: &Path,
) -> MountError {
    if markers.is_empty() {
        return std::future::pending().await;
    }
    loop {
        let ancestry = Ancestry::current(node);
        let cluster = ancestry.map(|ancestry| ancestry.cluster);
        for marker in &mut *markers {
            let checked = match marker.admit(ancestry, directory) {
                Ok(()) => (marker.check(cluster).await).map_err(|error| error.to_string()),
                Err(error) if node.status().members.len() == 1 => return error,
                Err(error) => Err(error.to_string()),
            };
            let reported = marker.reported.borrow().clone();
            marker.log_change(checked.err().or(reported));
        }
        if cluster.is_some() {
            node.initial_data().hold_clients(false);
        }
        let problem = markers.iter().find_map(|marker| marker.problem.clone());
        let outcome = problem.map_or(TaskOutcome::Succeeded, TaskOutcome::Failed);
        node.report_task(Task::MountCheck, outcome);
        if cluster.is_some() && markers.iter().all(|it| it.files.cluster() == cluster) {
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        let changed = async {
            while Ancestry::current(node) == ancestry {
                sleep(POLL_INTERVAL).await;
            }
        };
        // The next check is due in either case.
        timeout(CHECK_INTERVAL, changed).await.ok();
    }
}
