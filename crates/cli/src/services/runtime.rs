//! The names of sqlrep's units for a service, and the files through which they steer that service.

use super::Application;
use std::path::PathBuf;

/// The name of sqlrep's drop-in, which systemd should read after the package's and the operator's.
pub(crate) const DROP_IN: &str = "zz-sqlrep.conf";

#[derive(Clone)]
pub(crate) struct Runtime {
    name: String,
}

impl Runtime {
    pub(crate) fn of(application: &Application) -> Self {
        Self {
            name: application.name(),
        }
    }

    pub(crate) fn companion_unit(&self) -> String {
        format!("sqlrep-app@{}.service", self.name)
    }

    /// The unit of the `sqlrep exec` that has this process ID. No service's name has a colon.
    pub(crate) fn task_unit(&self, process: &str) -> String {
        format!("sqlrep-task-{}:{process}.service", self.name)
    }

    /// The unit that is active from an operator's start of the service until the stop.
    pub(crate) fn intent_unit(&self) -> String {
        format!("sqlrep-wanted@{}.service", self.name)
    }

    /// The directory below `/run` that systemd deletes when that unit stops.
    pub(crate) fn intent_directory(&self) -> String {
        format!("sqlrep-wanted/{}", self.name)
    }

    /// The file that this unit writes, with other contents at each start.
    pub(crate) fn intent(&self) -> PathBuf {
        ["/run", &self.intent_directory(), "start"].iter().collect()
    }

    /// It outlasts both units, because the service needs its variables until it has stopped.
    pub(crate) fn directory(&self) -> PathBuf {
        ["/run/sqlrep-app", &self.name].iter().collect()
    }

    /// The file whose existence is the condition for starting the service's units. It is empty
    /// until the companion has queued their jobs.
    pub(crate) fn condition(&self) -> PathBuf {
        self.directory().join("active")
    }

    /// The environment file with a singleton's generation.
    pub(crate) fn generation(&self) -> PathBuf {
        self.directory().join("generation")
    }

    /// The environment file with which `unit` loads the library.
    pub(crate) fn variables(&self, unit: &str) -> PathBuf {
        self.directory().join(format!("{unit}.env"))
    }

    /// The socket at which `sqlrep exec` reaches the companion.
    pub(crate) fn socket(&self) -> PathBuf {
        self.directory().join("tasks")
    }
}
