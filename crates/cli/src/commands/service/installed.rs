//! Finds a service that has a companion on this machine.

use crate::client::profile::SYSTEM_DIRECTORY;
use crate::services::{Installed, Layout, Records, Runtime};
use crate::systemd;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Also creates the service's directory in `/run`.
pub(super) fn find(service: &str) -> Result<(Installed, Layout), String> {
    if !systemd::is_running() {
        return Err(
            "this needs systemd; without it, use the command that sqlrep init has printed".into(),
        );
    }
    if !rustix::process::geteuid().is_root() {
        return Err("only root can act for a service; use sudo".into());
    }
    let directory = Path::new(SYSTEM_DIRECTORY);
    let records = Records::read(directory)?;
    if records.is_wrapped(service) {
        return Err(format!(
            "{service} has the set-up of release 0.1.7; stop it on this machine, and run sqlrep init"
        ));
    }
    let installed = records.require(service)?.clone();
    let run = Runtime::of(&installed.application).directory();
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&run);
    created.map_err(|error| format!("failed to create {}: {error}", run.display()))?;
    let layout = Layout::of(directory, &installed.application);
    Ok((installed, layout))
}
