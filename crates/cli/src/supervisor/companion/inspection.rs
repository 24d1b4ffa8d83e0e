//! Looks for what would keep the service from working on this machine.
//!
//! A standby runs nothing, so a fault would otherwise show only at a takeover. Only a broken link
//! keeps the service from running, because it would write to a local file. Any other obstacle is
//! reported, and the service may still try: the same change has often reached all machines.

use super::blocking::blocking;
use crate::services::{Account, DROP_IN, Installed, Layout, suitability};
use crate::supervisor::Reporter;
use crate::systemd::Unit;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const LINK_INTERVAL: Duration = Duration::from_secs(1);

/// The units are inspected once in this many checks of the links.
const UNIT_PERIOD: usize = 15;

const REPEAT_INIT: &str = "stop the service, and run sqlrep init";

pub(super) struct Inspection {
    subject: Arc<Subject>,
    has_links: Cell<bool>,
    in_units: RefCell<Option<String>>,
}

struct Subject {
    service: Installed,
    layout: Layout,
}

impl Inspection {
    pub(super) fn new(service: Installed, layout: Layout) -> Self {
        Self {
            subject: Arc::new(Subject { service, layout }),
            has_links: Cell::new(false),
            in_units: RefCell::default(),
        }
    }

    pub(super) fn has_links(&self) -> bool {
        self.has_links.get()
    }

    async fn check_links(&self, reporter: &Reporter) {
        let subject = self.subject.clone();
        let broken = blocking(move || subject.broken_link()).await;
        if self.has_links.replace(broken.is_none())
            && let Some(why) = &broken
        {
            tracing::error!("{why}");
        }
        reporter.set_obstacle(broken.or(self.in_units.borrow().clone()));
    }

    pub(super) async fn wait_for_links(&self, reporter: &Reporter) {
        self.check_links(reporter).await;
        while !self.has_links() {
            sleep(LINK_INTERVAL).await;
            self.check_links(reporter).await;
        }
    }

    pub(super) async fn repeat(&self, reporter: &Reporter) -> Infallible {
        loop {
            let subject = self.subject.clone();
            match blocking(move || subject.obstacles()).await {
                Ok(all) => *self.in_units.borrow_mut() = (!all.is_empty()).then(|| all.join("; ")),
                Err(error) => tracing::warn!(%error, "failed to inspect the service; retrying"),
            }
            for _ in 0..UNIT_PERIOD {
                self.check_links(reporter).await;
                sleep(LINK_INTERVAL).await;
            }
        }
    }
}

impl Subject {
    /// Creates each link that is missing, as after a cache's directory was emptied.
    fn broken_link(&self) -> Option<String> {
        let application = &self.service.application;
        application.files.iter().find_map(|path| {
            let target = self.layout.target(path, application.fuse);
            let shown = path.display();
            match path.read_link() {
                Ok(found) if found == target => None,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    // On shared storage, another machine may be first.
                    let error = symlink(&target, path)
                        .err()
                        .filter(|_| !path.is_symlink())?;
                    Some(format!("failed to create the link {shown}: {error}"))
                }
                // Other errors are no evidence, because shared storage can fail for a while.
                Err(error) if error.kind() != ErrorKind::InvalidInput => None,
                _ => Some(format!(
                    "{shown} is no longer a link to {}, so it isn't replicated; move it away, and \
                     use `sqlrep load` if it is to replace the cluster's database",
                    target.display()
                )),
            }
        })
    }

    fn obstacles(&self) -> Result<Vec<String>, String> {
        let application = &self.service.application;
        let units = Unit::show_all(&self.service.units)?;
        let mut obstacles = Vec::from_iter(units.iter().filter_map(suitability::absence));
        if !obstacles.is_empty() {
            return Ok(obstacles);
        }
        for unit in &units {
            if !unit.is_socket() {
                obstacles.extend(suitability::obstacles(application, &self.layout, unit));
            }
            let change = self.change_of(unit);
            obstacles.extend(change.map(|what| format!("{} {what}; {REPEAT_INIT}", unit.name)));
        }
        match Account::of(application, Some(&units[0])) {
            Ok(Account::User((user, _))) if !application.fuse => {
                let markers = self.layout.markers().metadata();
                if user != 0 && markers.is_ok_and(|it| it.uid() != user) {
                    obstacles.push(format!("its user has changed; {REPEAT_INIT}"));
                }
            }
            account => obstacles.extend(account.err()),
        }
        Ok(obstacles)
    }

    /// Returns how `unit` has changed in a way that needs another drop-in.
    fn change_of(&self, unit: &Unit) -> Option<String> {
        let drop_ins = unit.words("DropInPaths");
        if !drop_ins.iter().any(|it| Path::new(it).ends_with(DROP_IN)) {
            return Some(format!("has lost {DROP_IN}"));
        }
        let writable = unit.paths("ReadWritePaths");
        let is_writable = writable.iter().any(|it| self.layout.0.starts_with(it));
        if suitability::has_read_only_state(unit) && !is_writable {
            return Some(format!("can't write in {}", self.layout.0.display()));
        }
        let mut sockets = suitability::sockets(unit).into_iter();
        let added = sockets.find(|socket| !self.service.units.contains(socket));
        added.map(|socket| format!("has gained {socket}"))
    }
}
