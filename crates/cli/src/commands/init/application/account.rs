//! The user that an application runs as, and the directories that it needs.

use super::choices::{Application, Layout};
use super::database::{Owner, set_access};
use super::unit::Unit;
use crate::commands::init::directories::look_up;
use crate::commands::init::files::failed;
use std::fs::{self, File};
use std::path::Path;

pub(super) struct Account {
    /// The user that starts the application. Without one, it is the user of this process.
    starter: Option<Owner>,
    /// The user that opens the databases, which differs if the program gives up root.
    pub(super) owner: Option<Owner>,
}

impl Account {
    pub(super) fn of(application: &Application, unit: Option<&Unit>) -> Result<Self, String> {
        let given = application.user.as_deref().map(look_up).transpose()?;
        let Some(unit) = unit else {
            return Ok(Self {
                starter: given,
                owner: given,
            });
        };
        let name = Some(unit.property("User")).filter(|it| !it.is_empty());
        let starter = look_up(name.unwrap_or("root"))?;
        let may_differ = starter.0 == 0 && !application.fuse;
        if given.is_some_and(|given| given.0 != starter.0 && !may_differ) {
            return Err(format!(
                "--mount-user differs from the user of {}.service; omit it",
                application.service
            ));
        }
        Ok(Self {
            starter: Some(starter),
            owner: given.or(Some(starter)),
        })
    }

    /// Creates the local directories. The markers' directory takes the place of permissions on its
    /// files, so that the other members of the application's group get no access.
    pub(super) fn create_layout(&self, layout: &Layout, node: Option<Owner>) -> Result<(), String> {
        fs::create_dir_all(&layout.0).map_err(failed(&layout.0))?;
        create(&layout.0, None, 0o755)?;
        let own = (
            rustix::process::geteuid().as_raw(),
            rustix::process::getegid().as_raw(),
        );
        let shared = (self.owner.unwrap_or(own).0, node.unwrap_or(own).1);
        let is_shared = node.is_some() || self.owner.is_some();
        create(
            &layout.markers(),
            Some(shared),
            if is_shared { 0o770 } else { 0o700 },
        )?;
        create(&layout.daemon(), self.starter, 0o700)?;
        create(&layout.library(), self.starter, 0o755)
    }

    /// Creates a directory that systemd would create at the service's first start.
    pub(super) fn create_state_directory(&self, path: &Path, unit: &Unit) -> Result<(), String> {
        let mode = u32::from_str_radix(unit.property("StateDirectoryMode"), 8).unwrap_or(0o755);
        let missing = Vec::from_iter(path.ancestors().take_while(|it| !it.exists()));
        for directory in missing.into_iter().rev() {
            match unit.state_directories().any(|it| directory.starts_with(it)) {
                true => create(directory, self.starter, mode)?,
                false => create(directory, None, 0o755)?,
            }
        }
        Ok(())
    }
}

fn create(directory: &Path, owner: Option<Owner>, mode: u32) -> Result<(), String> {
    let created = fs::create_dir_all(directory).and_then(|()| File::open(directory));
    created
        .and_then(|opened| set_access(&opened, owner, mode))
        .map_err(failed(directory))
}
