//! The part of `sqlrep init` that concerns an application: its database files, and its service.
//!
//! [`Setup::check`] finds every mistake that it can, and changes nothing. [`Setup::apply`] can be
//! repeated after a failure.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `service`, `plain` | The set-up with and without `--service` |
//! | `move_out` | Undoing either |
//! | `choices`, `record` | What all machines share, and what this one has changed |
//! | `unit`, `drop_in`, `account` | The service's unit, sqlrep's additions, and its user |
//! | `database`, `cluster` | An existing file, and where it goes |

mod account;
mod applied;
mod choices;
mod cluster;
mod database;
mod drop_in;
pub(super) mod move_out;
mod plain;
mod record;
mod service;
mod unit;

pub(super) use applied::Applied;
pub(super) use choices::Application;
pub(super) use cluster::{Cluster, Member};
pub(super) use record::Record;

use super::arguments::InitArguments;
use super::config::Config;
use super::directories::Directories;
use plain::Plain;
use service::Service;

const OTHER_MOUNTS: [&str; 4] = [
    "mount-database",
    "mount-database-read-only",
    "mount-dir",
    "mount-read-only",
];

/// A set-up that has been checked.
pub(super) enum Setup {
    Service(Box<Service>),
    Plain(Plain),
}

impl Setup {
    /// Returns `None` for a machine without an application. Otherwise it adds the mounts to
    /// `config`.
    pub(super) fn check(
        arguments: &InitArguments,
        application: Option<Application>,
        config: &mut Config,
        cluster: &Cluster,
    ) -> Result<Option<Self>, String> {
        let flags = &arguments.application;
        let has_mount = application.is_some() || !flags.mount.is_empty();
        if has_mount && config.get("mode") == Some("statement") {
            return Err("--mount requires page mode, but the mode is statement".to_owned());
        }
        if let Some(application) = application {
            let place = (arguments.dir.as_path(), arguments.is_service());
            let service = Service::check(application, flags.service.is_some(), place, cluster)?;
            service.configure(config);
            return Ok(Some(Self::Service(Box::new(service))));
        }
        let Some(path) = flags.mount.first() else {
            return Ok(None);
        };
        let node = Directories::of(arguments, config)?.service;
        let plain = Plain::check(path, flags, cluster, node)?;
        plain.configure(config);
        Ok(Some(Self::Plain(plain)))
    }

    pub(super) fn apply(
        self,
        directories: &Directories,
        cluster: &Cluster,
    ) -> Result<Applied, String> {
        match self {
            Self::Service(service) => service.apply(directories.service, cluster),
            Self::Plain(plain) => plain.apply(directories, cluster),
        }
    }
}

/// Fails unless `wanted` can be set up on a machine that has this configuration and `record`. A
/// service that is set up again takes over the former attributes of its files.
pub(super) fn check_addition(
    wanted: Option<&mut Application>,
    record: Option<&Record>,
    config: &Config,
) -> Result<(), String> {
    let former = record.and_then(|it| it.application.as_ref());
    match (wanted, former) {
        (Some(wanted), Some(former))
            if wanted.service == former.service && wanted.files == former.files =>
        {
            wanted.attributes.clone_from(&former.attributes);
            Ok(())
        }
        _ if record.is_some() => Err("this machine already has an application, and sqlrep init \
            replaces no file. To change its service or its paths, run sqlrep init move-out first"
            .to_owned()),
        (wanted, _) => {
            // A service's --mount-mode would open the others to every user.
            let has_other =
                wanted.is_some() && OTHER_MOUNTS.iter().any(|it| config.0.contains_key(*it));
            match config.get("mount").is_some() || has_other {
                true => Err(
                    "the configuration already has a mount, and sqlrep init replaces no \
                    file. Edit it, or remove that mount first"
                        .to_owned(),
                ),
                false => Ok(()),
            }
        }
    }
}
