//! Writes the library of a service, and the variables with which its units load it.
//!
//! A unit's own `EnvironmentFile=` would override `Environment=` in a drop-in, and with it
//! `LD_PRELOAD`. Each unit therefore gets a last file, in which its own values are extended. That
//! happens at every start, so a new release of sqlrep and a changed unit take effect then.

use crate::commands::library;
use crate::services::{Installed, Layout, Runtime};
use crate::systemd::{Unit, environment_file};
use std::error::Error;
use std::ffi::OsString;

pub(super) fn write(service: &Installed, layout: &Layout) -> Result<(), Box<dyn Error>> {
    let application = &service.application;
    if application.fuse {
        return Ok(());
    }
    let runtime = Runtime::of(application);
    let units = Unit::show_all(&service.units)?;
    let program = units[0].program().unwrap_or_default();
    let library = library::install_at(&layout.library(), program.as_os_str())?;
    let markers = std::env::join_paths(&application.files)?;
    for unit in units.iter().filter(|it| !it.is_socket()) {
        let own = unit.environment(&runtime.directory());
        let variables = library::variables(&library, |name| own.get(name).map(OsString::from));
        let mut text = String::new();
        for (name, value) in variables
            .iter()
            .chain([&("SQLREP_MARKERS", markers.clone())])
        {
            text += &environment_file::line(name, &value.to_string_lossy());
        }
        // A timer's service can start at any moment, so the file is replaced in one step.
        library::replace_file(&runtime.variables(&unit.name), text.as_bytes())?;
    }
    Ok(())
}
