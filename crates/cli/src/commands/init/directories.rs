//! Creates the directories in which the node writes, and gives it and the application access.

use super::arguments::InitArguments;
use super::config::Config;
use super::files::{absolute, failed};
use super::node_unit::{HIDDEN, USER};
use super::unit_files;
use crate::services::{Layout, look_up};
use crate::systemd::{self, quote};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

/// What `deploy/sqlrep.service` lets the node write to.
const WRITABLE: [&str; 3] = ["/var/lib/sqlrep", "/run/sqlrep", "/srv"];

const DROP_IN: &str = "sqlrep.service.d/init.conf";

/// The directories of a configuration.
pub(super) struct Directories {
    pub(super) data: PathBuf,
    mount: Option<PathBuf>,
    /// The directory of all services, if there are any.
    services: Option<PathBuf>,
    backup: Option<PathBuf>,
    /// The user and group of the service, if root configures it. A container may lack them.
    pub(super) service: Option<(u32, u32)>,
}

impl Directories {
    pub(super) fn of(arguments: &InitArguments, config: &Config) -> Result<Self, String> {
        let is_for_service = arguments.is_service() && rustix::process::geteuid().is_root();
        let backup = config
            .get("backup")
            .map(|url| url.trim_start_matches("file://"));
        let services = Layout::root(absolute(&arguments.dir)?.as_ref());
        Ok(Self {
            services: config.get("services").map(|_| services),
            data: config.require("data-dir")?.into(),
            mount: config
                .get("mount")
                .and_then(|file| Path::new(file).parent())
                .map(Into::into),
            backup: backup
                .filter(|it| it.starts_with('/') && !it.contains(['?', '%']))
                .map(Into::into),
            service: is_for_service.then(|| look_up(USER).ok()).flatten(),
        })
    }

    /// Creates a directory for the node, unless it exists.
    pub(super) fn create(&self, path: &Path) -> Result<(), String> {
        if path.is_dir() {
            return Ok(());
        }
        fs::create_dir_all(path).map_err(failed(path))?;
        self.hand_over(path, self.service.map(|it| it.1), 0o700)
    }

    fn hand_over(&self, path: &Path, group: Option<u32>, mode: u32) -> Result<(), String> {
        chown(path, self.service.map(|it| it.0), group).map_err(failed(path))?;
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed(path))
    }

    /// Sets up the directory of a mount without a service. Returns what the operator has to know.
    pub(super) fn prepare_mount(&self, application: Option<&str>) -> Result<Vec<String>, String> {
        let mut notes = Vec::new();
        if let Some(directory) = &self.mount {
            let ids = application.map(look_up).transpose()?;
            self.create(directory)?;
            if let Some((name, ids)) = application.zip(ids) {
                self.share(directory, ids)?;
                notes.push(format!(
                    "The node and the group of {name} can now write in {}.",
                    directory.display()
                ));
            } else if self.service.is_some() {
                notes.push(format!(
                    "Without --mount-user, only {USER} and root can open the mount."
                ));
            }
        }
        Ok(notes)
    }

    /// Sets up the node's own directories. Returns what the operator has to know.
    pub(super) fn prepare(&self) -> Result<Vec<String>, String> {
        if self.service.is_none() {
            return Ok(Vec::new());
        }
        for path in [&self.data].into_iter().chain(&self.backup) {
            self.create(path)?;
        }
        let mut notes = self.write_drop_in()?;
        notes.extend(self.foreign_backup());
        Ok(notes)
    }

    /// Returns a note if the backup's shared directory belongs to another machine's user.
    fn foreign_backup(&self) -> Option<String> {
        let backup = self.backup.as_ref()?;
        let found = backup.metadata().ok()?;
        let (user, _) = self.service?;
        (found.uid() != user && found.mode() & 0o022 == 0).then(|| {
            format!(
                "The node can't write in {}, which belongs to the user ID {}. Give {USER} the same \
                 ID on all machines.",
                backup.display(),
                found.uid()
            )
        })
    }

    /// The setgid bit gives the mount's files the application's group.
    fn share(&self, directory: &Path, (user, group): (u32, u32)) -> Result<(), String> {
        let found = directory.metadata().map_err(failed(directory))?;
        let is_empty = directory
            .read_dir()
            .map_err(failed(directory))?
            .next()
            .is_none();
        let is_theirs = (found.uid() == user || found.gid() == group) && user != 0;
        if !(is_empty || is_theirs) || directory.parent().is_none_or(|it| it == Path::new("/")) {
            return Err(format!(
                "{} isn't the application's own directory; give --mount a path in a new one",
                directory.display()
            ));
        }
        self.hand_over(directory, Some(group), found.mode() & 0o7 | 0o2770)
    }

    /// Makes the node wait for the file systems of its directories, which `nofail` can delay.
    fn ordering(&self) -> Result<Vec<String>, String> {
        let mut lines = vec!["[Unit]\n".to_owned()];
        let required = [&self.data].into_iter().chain(&self.mount);
        for path in required.chain(&self.services) {
            lines.push(format!(
                "RequiresMountsFor={}\n",
                quote(&path.to_string_lossy())
            ));
        }
        // A node also works without its backup. `WantsMountsFor=` needs systemd 256.
        if let Some(backup) = self.backup.as_ref().filter(|_| systemd::is_running()) {
            let paths = Vec::from_iter(backup.ancestors().filter_map(Path::to_str));
            let words = [&["--path", "--suffix=mount"], &paths[..]].concat();
            lines.push(format!(
                "After={}",
                systemd::output_of("systemd-escape", &words)?
            ));
        }
        Ok(lines)
    }

    /// Lets the node write outside its usual directories. Returns a note for each hidden one.
    fn write_drop_in(&self) -> Result<Vec<String>, String> {
        let mut lines = Vec::new();
        let mut notes = Vec::new();
        for path in [&self.data]
            .into_iter()
            .chain(&self.mount)
            .chain(&self.services)
            .chain(&self.backup)
        {
            let text = path.display().to_string();
            if HIDDEN.iter().any(|it| path.starts_with(it)) || text.contains(char::is_control) {
                notes.push(format!(
                    "The systemd service can't reach {text}; use a path in /srv."
                ));
            } else if !WRITABLE.iter().any(|it| path.starts_with(it)) {
                lines.push(format!("ReadWritePaths={}\n", quote(&format!("-{text}"))));
            }
        }
        // A container without systemd may be unable to write the file, and seldom needs it.
        if systemd::is_running() || !lines.is_empty() {
            let text = format!("{}[Service]\n{}", self.ordering()?.concat(), lines.concat());
            unit_files::install(DROP_IN, &text)?;
        }
        Ok(notes)
    }
}
