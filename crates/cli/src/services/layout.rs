//! The directories on each machine's own disk that a service's links lead to.

use super::Application;
use super::application::file_name;
use crate::client::profile::SYSTEM_DIRECTORY;
use std::path::{Path, PathBuf};

const SYSTEM_ROOT: &str = "/var/lib/sqlrep-mounts";

/// The directory of one service.
#[derive(Clone)]
pub(crate) struct Layout(pub(crate) PathBuf);

impl Layout {
    /// Returns the directory of all services, for the configuration in the absolute `directory`.
    pub(crate) fn root(directory: &Path) -> PathBuf {
        match directory == Path::new(SYSTEM_DIRECTORY) {
            true => SYSTEM_ROOT.into(),
            false => directory.join("mounts"),
        }
    }

    pub(crate) fn of(directory: &Path, application: &Application) -> Self {
        let root = Self::root(directory);
        Self(match application.is_further {
            true => root.join("services").join(application.name()),
            false => root,
        })
    }

    /// The node's mounts. Who can enter the directory can open them.
    pub(crate) fn markers(&self) -> PathBuf {
        self.0.join("markers")
    }

    /// The files of the FUSE daemon.
    pub(crate) fn daemon(&self) -> PathBuf {
        self.0.join("fuse")
    }

    /// The library of a service under systemd. Only root can write it, because root loads it too.
    pub(crate) fn library(&self) -> PathBuf {
        self.0.join("lib")
    }

    /// The library of a supervisor, which runs as the application's user.
    pub(crate) fn library_cache(&self) -> PathBuf {
        self.0.join("library")
    }

    pub(crate) fn marker(&self, file: &Path) -> PathBuf {
        self.markers().join(file_name(file))
    }

    /// Returns the target of the link at `file`.
    pub(crate) fn target(&self, file: &Path, fuse: bool) -> PathBuf {
        match fuse {
            #[cfg(target_os = "linux")]
            true => sqlrep_fuse::link_target(file, &self.daemon()),
            _ => self.marker(file),
        }
    }

    /// Returns whether `file` is a link into this layout.
    pub(crate) fn is_linked(&self, file: &Path) -> bool {
        let targets = [false, true].map(|fuse| self.target(file, fuse));
        file.read_link().is_ok_and(|it| targets.contains(&it))
    }
}
