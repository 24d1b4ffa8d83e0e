//! The `--mount*` flags, which let applications open the cluster's database as a file.

use super::arguments::NodeArguments;
use super::mount_values::{Begin, Commits, NamedPath, Reads};
use crate::services::{Application, Layout, Records};
use sqlrep_server::{BeginMode, Mount, MountReads};
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::path::{Path, PathBuf};

/// Returns the services in `--services`, each with its directory.
pub(super) fn services(arguments: &NodeArguments) -> Result<Vec<(Application, Layout)>, String> {
    let Some(file) = &arguments.services else {
        return Ok(Vec::new());
    };
    let file = std::path::absolute(file).map_err(|error| format!("--services: {error}"))?;
    let directory = file.parent().unwrap_or(Path::new("/"));
    let services = Records::read_services(&file).map_err(|why| format!("--services: {why}"))?;
    let with_layout = |application: Application| {
        let layout = Layout::of(directory, &application);
        (application, layout)
    };
    Ok(services
        .into_iter()
        .map(|it| with_layout(it.application))
        .collect())
}

/// Returns the `--init-from` of the default database.
pub(super) fn seed_file(arguments: &NodeArguments) -> Result<Option<PathBuf>, String> {
    let mut of_services = Vec::new();
    for (application, layout) in services(arguments)? {
        let named = application
            .files
            .iter()
            .filter(|it| application.database(it).is_some());
        of_services.extend(named.map(|file| layout.marker(file)));
    }
    let named = arguments
        .mount_database
        .iter()
        .chain(&arguments.mount_database_read_only);
    let mut files = arguments
        .init_from
        .iter()
        .filter(|file| !named.clone().any(|it| it.takes(file)) && !of_services.contains(file));
    match (files.next(), files.next()) {
        (Some(one), Some(other)) => Err(format!(
            "--init-from has both {} and {} for the default database; every other file must be the \
             path of a --mount-database",
            one.display(),
            other.display()
        )),
        (file, _) => Ok(file.cloned()),
    }
}

pub(super) fn mounts(arguments: &NodeArguments) -> Result<Vec<Mount>, String> {
    let timeout = arguments.mount_writer_timeout.map(|period| period.0);
    if timeout.is_some_and(|timeout| timeout.is_zero()) {
        return Err("--mount-writer-timeout is 0; it must be positive".to_owned());
    }
    let mount = |path: &PathBuf, read_only: bool| {
        let mut mount = Mount::new(path);
        mount.read_only = read_only;
        if arguments.mount_reads == Some(Reads::Local) {
            mount.reads = MountReads::Local;
        }
        mount.leases = arguments.mount_reads == Some(Reads::Lease);
        mount.chains = arguments.mount_commits != Some(Commits::Separate);
        if arguments.mount_begin == Some(Begin::Immediate) && !read_only {
            mount.begin = BeginMode::Immediate;
        }
        mount.permissions = arguments
            .mount_mode
            .map_or(mount.permissions, |mode| mode.0);
        match timeout {
            Some(timeout) => mount.writer_timeout = timeout,
            None => mount.working_timeout = Mount::WORKING_TIMEOUT,
        }
        mount
    };
    let writable = arguments.mount.iter().map(|path| {
        let mut mount = mount(path, false);
        mount.application.clone_from(&arguments.mount_application);
        mount
    });
    let read_only = arguments.mount_read_only.iter();
    let read_only = read_only.map(|path| mount(path, true));
    let named = |(named, read_only): (&NamedPath, bool)| {
        let mut mount = mount(&named.path, read_only);
        mount.database = Some(named.name.clone()).filter(|name| name != DEFAULT_DATABASE);
        mount.application = arguments.mount_application.clone().filter(|_| !read_only);
        mount.moves_in = arguments.init_from.iter().any(|file| named.takes(file));
        mount
    };
    let others = arguments.mount_database.iter().map(|it| (it, false));
    let others = others.chain(
        arguments
            .mount_database_read_only
            .iter()
            .map(|it| (it, true)),
    );
    let directory = arguments.mount_dir.iter();
    let directory = directory.map(|path| mount(&Mount::of_directory(path).path, false));
    let mut all = Vec::from_iter(
        writable
            .chain(read_only)
            .chain(others.map(named))
            .chain(directory),
    );
    for (application, layout) in services(arguments)? {
        for file in &application.files {
            let mut mount = mount(&layout.marker(file), false);
            mount.database = application.database(file);
            mount.moves_in = mount.database.is_some() && arguments.init_from.contains(&mount.path);
            mount.application = Some(application.service.clone());
            mount.application_revision = application.revision;
            // The markers' directory restricts the access.
            mount.permissions = 0o666;
            let is_deferred = match application.begin.as_deref() {
                Some(begin) => begin == "deferred",
                None => arguments.mount_begin == Some(Begin::Deferred),
            };
            // FUSE doesn't see BEGIN.
            mount.begin = match application.fuse || is_deferred {
                true => BeginMode::Deferred,
                false => BeginMode::Immediate,
            };
            all.push(mount);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::node::mount_values::FileMode;

    #[test]
    fn read_only_mount_shares_the_options_but_never_takes_the_writer() {
        let arguments = NodeArguments {
            mount: Some("a".into()),
            mount_read_only: Some("b".into()),
            mount_reads: Some(Reads::Local),
            mount_begin: Some(Begin::Immediate),
            mount_mode: "660".parse().ok(),
            ..NodeArguments::default()
        };
        let summary = |it: Mount| (it.read_only, it.reads, it.begin, it.permissions);
        assert_eq!(
            Vec::from_iter(mounts(&arguments).unwrap().into_iter().map(summary)),
            [
                (false, MountReads::Local, BeginMode::Immediate, 0o660),
                (true, MountReads::Local, BeginMode::Deferred, 0o660),
            ]
        );
        assert!(mounts(&NodeArguments::default()).unwrap().is_empty());
        for invalid in ["0644", "rw", "", "4660"] {
            assert!(invalid.parse::<FileMode>().is_err(), "{invalid}");
        }
    }
}
