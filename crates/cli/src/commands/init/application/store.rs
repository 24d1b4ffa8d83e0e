//! Writes this machine's [`Records`].

use super::applied::Applied;
use crate::commands::init::files;
use crate::services::{Installed, Records};
use serde::Serialize;
use sqlrep_user_file::paths::remove_if_exists;
use std::path::Path;

fn encode(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string_pretty(value).map_err(|error| error.to_string())
}

/// Returns the records of a new machine.
pub(in crate::commands::init) fn new_files(applied: &Applied) -> Result<Vec<files::File>, String> {
    let mut all = Vec::new();
    if !applied.services.is_empty() {
        all.push(files::File {
            name: Records::SERVICES,
            reader: files::Reader::Anyone,
            text: encode(&applied.services)?,
        });
    }
    if let Some(plain) = &applied.plain {
        all.push(files::File {
            name: Records::PLAIN,
            reader: files::Reader::Operator,
            text: encode(plain)?,
        });
    }
    Ok(all)
}

pub(super) fn write_services(directory: &Path, services: &[Installed]) -> Result<(), String> {
    files::replace_public(&directory.join(Records::SERVICES), &encode(&services)?)
}

pub(super) fn remove(directory: &Path, name: &str) -> Result<(), String> {
    remove_if_exists(&directory.join(name)).map_err(|error| format!("failed to delete {error}"))
}

/// Adds to the records of a configured machine, and calls `configure` when the node could read
/// them. Returns whether the services have changed.
pub(in crate::commands::init) fn update(
    directory: &Path,
    applied: &Applied,
    configure: impl FnOnce() -> Result<(), String>,
) -> Result<bool, String> {
    let mut records = Records::read(directory)?;
    let before = Vec::from_iter(records.services.iter().map(|it| it.application.clone()));
    for service in &applied.services {
        let name = &service.application.service;
        match (records.services.iter_mut()).find(|it| it.application.service == *name) {
            Some(former) => former.clone_from(service),
            None => records.services.push(service.clone()),
        }
    }
    if !applied.services.is_empty() {
        write_services(directory, &records.services)?;
    }
    if let Some(plain) = &applied.plain {
        files::replace(&directory.join(Records::PLAIN), &encode(plain)?)?;
    }
    configure()?;
    // This comes last, so that an interrupted conversion is repeated.
    if (applied.services.iter()).any(|it| records.is_wrapped(&it.application.service)) {
        remove(directory, Records::PLAIN)?;
    }
    Ok(!records
        .services
        .iter()
        .map(|it| &it.application)
        .eq(&before))
}
