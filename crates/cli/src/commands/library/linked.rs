//! `sqlrep run --marker-dir`, with which the program's paths are links to markers elsewhere.
//!
//! SQLite resolves a link before it opens a file, so the library sees the marker next to its
//! socket. The program's directory needs nothing of the node's, and other machines can share it.

use super::preloaded::Preloaded;
use crate::commands::mount::{check_distinct_names, create_databases, wait_until_served};
use crate::supervisor::{Lease, Outcome, Processes, Reporter, Subject, Supervisor};
use futures_util::future::LocalBoxFuture;
use sqlrep_user_file::paths::sync_parent;
use sqlrep_user_file::unreplicated::Watch;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::task::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Linked<'a> {
    program: &'a Preloaded<'a>,
    /// The marker and the program's path of each mount.
    pairs: Vec<[PathBuf; 2]>,
    reporter: Reporter,
}

pub(super) fn supervise(program: &Preloaded<'_>, directory: &Path) -> Outcome {
    let arguments = program.arguments;
    let paths = arguments.mounts();
    if paths.is_empty() {
        return Err("--marker-dir needs the program's paths in SQLREP_MARKERS".into());
    }
    check_distinct_names(paths.iter().map(PathBuf::as_path))?;
    let mut pairs = Vec::new();
    for path in &paths {
        let path = std::path::absolute(path)?;
        let marker = std::path::absolute(directory)?.join(path.file_name().unwrap_or_default());
        create_link(&marker, &path)?;
        pairs.push([marker, path]);
    }
    let watches = Watch::of(pairs.iter().map(|[_, path]| path.as_path()), &[]);
    let reporter = Reporter::start(&pairs, watches, Processes::Descendants)?;
    let markers = Vec::from_iter(pairs.iter().map(|[marker, _]| marker.clone()));
    if arguments.create_databases {
        create_databases(&markers)?;
    }
    let lease = match &arguments.singleton {
        Some(name) => Some(Lease::new(name, markers)?),
        None => wait_until_served(&markers).map(|()| None)?,
    };
    if let Some(lease) = &lease {
        reporter.follow(lease);
    }
    Supervisor::new(lease, &arguments.options)?.run(&Linked {
        program,
        pairs,
        reporter,
    })
}

fn create_link(marker: &Path, path: &Path) -> Result<(), String> {
    let created = symlink(marker, path).and_then(|()| sync_parent(path));
    let shown = path.display();
    match created {
        // An earlier start or another machine has created it.
        Err(_) if fs::read_link(path).is_ok_and(|target| target == marker) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(format!(
            "{shown} isn't a link to {}, so it isn't replicated; move it away, and use `sqlrep \
             load` if it is to replace the cluster's database",
            marker.display()
        )),
        created => created.map_err(|error| format!("failed to create the link {shown}: {error}")),
    }
}

/// Other errors are no evidence, because shared storage can fail for a while.
fn is_replaced([marker, path]: &[PathBuf; 2]) -> bool {
    match fs::read_link(path) {
        Ok(target) => target != *marker,
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidInput),
    }
}

impl Subject for Linked<'_> {
    fn command(&self, _: Option<u64>) -> Option<Command> {
        self.reporter.program_starts();
        Some(self.program.build())
    }

    fn on_stopped(&self) {
        self.reporter.program_has_ended();
    }

    fn failure(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                // Storage that hangs must not delay the renewal of a lease.
                let pairs = self.pairs.clone();
                let found = spawn_blocking(move || pairs.into_iter().find(is_replaced)).await;
                if let Some([_, path]) = found.expect("a check doesn't panic") {
                    tracing::error!(
                        path = %path.display(),
                        "stopping: a program has deleted or replaced the link; a file at its path \
                         isn't replicated"
                    );
                    return;
                }
            }
        })
    }
}
