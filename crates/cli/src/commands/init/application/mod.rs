//! The part of `sqlrep init` that concerns applications: their database files, and their services.
//!
//! [`Setup::check`] finds every mistake that it can, and changes nothing. [`Setup::apply`] can be
//! repeated after a failure.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `plan` | Which services the flags and the cluster ask for |
//! | `service`, `plain` | The set-up with and without `--service` |
//! | `move_out` | Undoing either |
//! | `mounted`, `database`, `cluster` | A service's path, an existing file, and where that goes |
//! | `units`, `drop_in`, `related` | A service's units, sqlrep's additions, and further candidates |
//! | `access` | A service's directories, and who can enter them |
//! | `undeclared` | Databases that the flags have missed |
//! | `supervised` | The command that starts a service without systemd |
//! | `wrapped` | What release 0.1.7 has set up |
//! | `store` | Writing the records and the configuration |

mod access;
mod applied;
mod cluster;
mod database;
mod drop_in;
mod mounted;
pub(super) mod move_out;
mod plain;
mod plan;
mod related;
mod service;
pub(super) mod store;
mod supervised;
mod undeclared;
mod units;
mod wrapped;

pub(super) use applied::Applied;
pub(super) use cluster::{Cluster, Member};
pub(super) use plan::choose_services;

use super::arguments::InitArguments;
use super::config::Config;
use super::directories::Directories;
use super::files::absolute;
use super::node_unit::{self, Binary};
use crate::services::{Application, Catalog, Layout, Records};
use plain::Plain;
use service::{Machine, Service};
use std::path::PathBuf;

/// A set-up that has been checked.
pub(super) struct Setup {
    machine: Machine,
    services: Vec<Service>,
    plain: Option<Plain>,
    /// The cluster's services, with those of this set-up.
    pub(super) catalog: Catalog,
    /// Whether the flags change what all machines share.
    pub(super) is_change: bool,
}

/// Returns one error for all obstacles.
fn describe(mut obstacles: Vec<String>) -> String {
    match obstacles.len() {
        1 => format!("{}. Nothing was changed", obstacles.remove(0)),
        count => format!(
            "nothing was changed, because of {count} obstacles:\n- {}",
            obstacles.join("\n- ")
        ),
    }
}

impl Setup {
    /// `known` has the services of the secret and of the cluster. Adds the mounts to `config`.
    pub(super) fn check(
        arguments: &InitArguments,
        known: Catalog,
        config: &mut Config,
        cluster: &Cluster,
    ) -> Result<Self, String> {
        let directory = PathBuf::from(absolute(&arguments.dir)?);
        let records = Records::read(&directory)?;
        let mut catalog = Catalog::default();
        catalog.merge(records.all().map(|it| &it.application));
        catalog.merge(known.entries());
        let flags = &arguments.application;
        let has_own_mount = config.get("mount").is_some() && records.wrapped.is_none();
        let wanted = choose_services(arguments, &catalog, has_own_mount)?;
        let plain_path = flags.mount.first().filter(|_| flags.service.is_none());
        let has_mount = !wanted.is_empty() || plain_path.is_some();
        if has_mount && config.get("mode") == Some("statement") {
            return Err("--mount requires page mode, but the mode is statement".to_owned());
        }
        let binary = node_unit::applies_to(&directory).then(Binary::choose);
        let mut setup = Self {
            machine: Machine {
                binary: binary.transpose()?,
                directory,
                records,
            },
            services: Vec::new(),
            plain: None,
            is_change: wanted
                .iter()
                .any(|it| catalog.find(&it.service) != Some(it)),
            catalog,
        };

        let mut obstacles = Vec::new();
        for application in wanted {
            let is_typed = !flags.mount.is_empty();
            let mut current = setup.catalog.current();
            let known = current.find(|it| it.service == application.service);
            match Service::check(application, known, is_typed, &setup.machine, cluster) {
                Ok(service) => setup.services.push(service),
                Err(found) => obstacles.extend(found),
            }
        }
        if !obstacles.is_empty() {
            return Err(describe(obstacles));
        }
        for service in &setup.services {
            setup.catalog.merge([&service.application]);
            service.configure(&setup.machine, config)?;
        }
        if let Some(path) = plain_path {
            if config.get("mount").is_some() {
                return Err(
                    "the configuration already has a mount, and sqlrep init replaces no \
                    file. Edit it, or remove that mount first"
                        .to_owned(),
                );
            }
            let node = Directories::of(arguments, config)?.service;
            // A user that has yet to be created owns no directory.
            let node = node.or(setup.machine.binary.as_ref().map(|_| (u32::MAX, u32::MAX)));
            let plain = Plain::check(path, flags, cluster, node)?;
            plain.configure(config);
            setup.plain = Some(plain);
            setup.catalog.merge([&Application::of_plain_mount()]);
        }
        Ok(setup)
    }

    pub(super) fn apply(
        self,
        arguments: &InitArguments,
        config: &Config,
        cluster: &Cluster,
    ) -> Result<Applied, String> {
        // The cluster may reject a change, and no file must have moved by then.
        if let Cluster::Running(member) = cluster {
            for service in &self.services {
                service.create_databases(member)?;
            }
            member.publish(&self.catalog, self.is_change)?;
        }
        let mut applied = Applied::default();
        if let Some(binary) = &self.machine.binary {
            applied.notes = binary.install()?;
        }
        // The node's user may be new.
        let directories = Directories::of(arguments, config)?;
        for service in self.services {
            service.apply(&self.machine, directories.service, cluster, &mut applied)?;
        }
        if let Some(plain) = self.plain {
            plain.apply(&directories, cluster, &mut applied)?;
        }
        if matches!(cluster, Cluster::New) {
            // An earlier command may have added a service before the node's first start.
            let earlier = self.machine.records.all();
            for service in earlier.chain(&applied.services) {
                let layout = Layout::of(&self.machine.directory, &service.application);
                for marker in service.application.files.iter().map(|it| layout.marker(it)) {
                    if database::is_database(&marker)? {
                        applied.seeds.insert(marker);
                    }
                }
            }
        }
        applied.notes.extend(directories.prepare()?);
        Ok(applied)
    }
}
