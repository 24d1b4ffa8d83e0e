//! The node as a systemd service, and what the package would have installed for it.

use super::files::failed;
use super::unit_files;
use crate::client::profile::SYSTEM_DIRECTORY;
use crate::commands::library::replace_file;
use crate::output::waiting;
use crate::services::look_up;
use crate::systemd::{self, Unit, output_of, quote};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

pub(super) const USER: &str = "sqlrep";
pub(super) const UNIT: &str = "sqlrep.service";

/// What the unit hides from the node.
pub(super) const HIDDEN: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

const UNIT_TEXT: &str = include_str!("sqlrep.service");

/// Where systemd finds the unit's program, in the order of its search.
const INSTALLED: [&str; 2] = ["/usr/local/bin/sqlrep", "/usr/bin/sqlrep"];

/// Returns whether a node with this configuration directory runs under systemd.
pub(super) fn applies_to(directory: &Path) -> bool {
    directory == Path::new(SYSTEM_DIRECTORY) && systemd::is_running()
}

/// The binary that the units run.
pub(super) struct Binary {
    pub(super) path: PathBuf,
    /// This process's binary, if it has yet to be copied to `path`.
    source: Option<PathBuf>,
}

/// Returns whether root can safely run `binary` from a unit, and the node can see it.
fn is_lasting(binary: &Path) -> bool {
    let is_roots = |path: &Path| {
        (path.metadata()).is_ok_and(|found| found.uid() == 0 && found.mode() & 0o023 == 0o001)
    };
    INSTALLED.iter().any(|it| binary == Path::new(it))
        || (!HIDDEN.iter().any(|it| binary.starts_with(it)) && binary.ancestors().all(is_roots))
}

impl Binary {
    /// Changes nothing.
    pub(super) fn choose() -> Result<Self, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("only root can set up a service; use sudo, or choose another --dir".into());
        }
        let own = std::env::current_exe();
        let own = own.map_err(|error| format!("failed to find this binary: {error}"))?;
        let installed = INSTALLED
            .into_iter()
            .map(PathBuf::from)
            .find(|it| it.exists());
        let read = |path: &Path| fs::read(path).map_err(failed(path));
        let (path, source) = match installed {
            _ if is_lasting(&own) => (own, None),
            None => (INSTALLED[0].into(), Some(own)),
            Some(installed) if read(&installed)? == read(&own)? => (installed, None),
            Some(installed) => {
                return Err(format!(
                    "the services would run {0}, which differs from this binary; run {0} init, \
                     or replace that file first",
                    installed.display()
                ));
            }
        };
        Ok(Self { path, source })
    }

    /// Installs whichever of the binary, the node's user and its unit are missing. Returns what the
    /// operator has to know.
    pub(super) fn install(&self) -> Result<Vec<String>, String> {
        let mut notes = Vec::new();
        let shown = self.path.display();
        if let Some(source) = &self.source {
            let copied = File::open(source).and_then(|it| replace_file(&self.path, it));
            copied.map_err(failed(&self.path))?;
            notes.push(format!("Copied this binary to {shown}."));
        }
        if look_up(USER).is_err() {
            let flags =
                "--system --user-group --home-dir /var/lib/sqlrep --shell /usr/sbin/nologin";
            output_of("useradd", &Vec::from_iter(flags.split(' ').chain([USER])))?;
            notes.push(format!("Created the user {USER}."));
        }
        // The group of this directory gets to read the node's files.
        let directory = Path::new(SYSTEM_DIRECTORY);
        if !directory.metadata().is_ok_and(|it| it.gid() != 0) {
            let group = look_up(USER)?.1;
            fs::create_dir_all(directory)
                .and_then(|()| chown(directory, None, Some(group)))
                .and_then(|()| fs::set_permissions(directory, Permissions::from_mode(0o755)))
                .map_err(failed(directory))?;
        }
        if Unit::show(UNIT)?.property("LoadState") == "not-found" {
            unit_files::install(UNIT, &self.unit_text())?;
            notes.push(format!("Wrote {}.", unit_files::path_of(UNIT).display()));
        }
        Ok(notes)
    }

    fn unit_text(&self) -> String {
        // The search also finds the binary of a package that is installed later.
        if INSTALLED.iter().any(|it| self.path == Path::new(it)) {
            return UNIT_TEXT.to_owned();
        }
        let start = format!("ExecStart={} ", quote(&self.path.to_string_lossy()));
        UNIT_TEXT.replace("ExecStart=sqlrep ", &start)
    }
}

/// Makes a running node use its changed configuration. Returns what the operator has to know.
pub(super) fn restart(directory: &Path) -> Result<String, String> {
    if !applies_to(directory) {
        return Ok("Restart the node.".to_owned());
    }
    waiting::show("restarting the node", || {
        systemd::control(&["try-restart", UNIT])
    })?;
    Ok("The node was restarted, unless it is stopped.".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_names_a_binary_that_systemd_would_not_find() {
        let binary = Binary {
            path: "/opt/my sqlrep".into(),
            source: None,
        };
        assert!(
            binary
                .unit_text()
                .contains("\nExecStart=\"/opt/my sqlrep\" node ")
        );
        assert!(!is_lasting(Path::new("/tmp/sqlrep")));
    }
}
