//! Creates a service's directories, and checks that its programs can open its databases.
//!
//! Directories take the place of permissions on the mounts' files, so that other services, and the
//! other members of the application's group, get no access. The FUSE daemon runs as root, so the
//! service's user must not be able to change what it reads.

use super::database::set_access;
use super::units::Units;
use crate::commands::init::files::failed;
use crate::services::{Account, Application, Layout, Owner, look_up};
use crate::systemd::{Unit, output_of};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

fn create(directory: &Path, owner: Option<Owner>, mode: u32) -> Result<(), String> {
    let created = fs::create_dir_all(directory).and_then(|()| File::open(directory));
    created
        .and_then(|opened| set_access(&opened, owner, mode))
        .map_err(failed(directory))
}

/// Creates the missing directories down to `path`, which every user can search whatever the umask
/// is. The `managed` ones become what systemd would create for `user` at the service's first start.
pub(super) fn create_missing(
    path: &Path,
    managed: &[(PathBuf, u32)],
    user: Option<Owner>,
) -> Result<(), String> {
    let missing = Vec::from_iter(path.ancestors().take_while(|it| !it.exists()));
    for directory in missing.into_iter().rev() {
        match managed.iter().find(|(root, _)| directory.starts_with(root)) {
            Some((_, mode)) => create(directory, user, *mode)?,
            None => create(directory, None, 0o755)?,
        }
    }
    Ok(())
}

fn own_ids() -> Owner {
    let user = rustix::process::geteuid().as_raw();
    (user, rustix::process::getegid().as_raw())
}

/// Creates the directories for a supervisor, which runs as the application's user.
pub(super) fn create_for_supervisor(
    layout: &Layout,
    user: Option<Owner>,
    node: Option<Owner>,
) -> Result<(), String> {
    create_missing(&layout.0, &[], None)?;
    let shared = (
        user.unwrap_or_else(own_ids).0,
        node.unwrap_or_else(own_ids).1,
    );
    let is_shared = node.is_some() || user.is_some();
    let mode = if is_shared { 0o770 } else { 0o700 };
    create(&layout.markers(), Some(shared), mode)?;
    create(&layout.daemon(), user, 0o700)?;
    create(&layout.library_cache(), user, 0o755)
}

/// Returns the ID of a group, which is created if necessary.
fn ensure_group(name: &str) -> Result<u32, String> {
    output_of("groupadd", &["--system", "--force", name])?;
    let entry = output_of("getent", &["group", name])?;
    let id = entry.split(':').nth(2).and_then(|it| it.parse().ok());
    id.ok_or_else(|| format!("getent doesn't show the ID of the group {name}"))
}

/// Creates the directories for a service under systemd.
pub(super) fn create_for_unit(
    application: &Application,
    layout: &Layout,
    account: &Account,
    node: Owner,
) -> Result<(), String> {
    const ROOT: Owner = (0, 0);
    create_missing(&layout.0, &[], None)?;
    let (markers, daemon, daemon_mode) = match account {
        Account::Group(name) => {
            let group = ensure_group(name)?;
            ((node.0, group), (0, group), 0o750)
        }
        // The daemon gives its files to that user.
        _ => ((account.owner().unwrap_or(ROOT).0, node.1), ROOT, 0o755),
    };
    let markers = if application.fuse { node } else { markers };
    create(&layout.markers(), Some(markers), 0o770)?;
    create(&layout.daemon(), Some(daemon), daemon_mode)?;
    create(&layout.library(), Some(ROOT), 0o755)
}

/// Returns why a program of the service couldn't open its databases.
pub(super) fn obstacles(
    application: &Application,
    account: &Account,
    units: &Units,
) -> Vec<String> {
    let Some((user, _)) = account.owner() else {
        return Vec::new();
    };
    let mut obstacles = Vec::new();
    let name = application.user.as_deref().unwrap_or(units.own().user());
    for path in &application.files {
        let found = match user {
            0 if application.user.is_none() => check_root_is_user(path, units.own()),
            _ => check_reachable(path, name, units.own()),
        };
        obstacles.extend(found.err().filter(|it| !obstacles.contains(it)));
    }
    for unit in units.services().skip(1) {
        let other = look_up(unit.user())
            .ok()
            .filter(|_| !unit.is_on("DynamicUser"));
        if other.is_none_or(|(other, _)| other != 0 && other != user) {
            obstacles.push(format!(
                "{} has another user than {name}, so it couldn't open the databases; give it that \
                 user with systemctl edit, or omit its --unit",
                unit.name
            ));
        }
    }
    obstacles
}

/// A service that starts as root, but whose database isn't root's, has workers with another user.
fn check_root_is_user(path: &Path, unit: &Unit) -> Result<(), String> {
    let found = path.symlink_metadata().ok().filter(fs::Metadata::is_file);
    let found = found.or_else(|| path.parent()?.metadata().ok());
    let Some(owner) = found.map(|it| it.uid()).filter(|owner| *owner != 0) else {
        return Ok(());
    };
    let owner = owner.to_string();
    let name = output_of("id", &["--user", "--name", &owner]).unwrap_or(owner);
    Err(format!(
        "{} starts as root, but its data belongs to {1}, who couldn't open the mount; add \
         --mount-user {1}, or --mount-user root if no process changes its user",
        unit.name,
        name.trim()
    ))
}

fn check_reachable(path: &Path, user: &str, unit: &Unit) -> Result<(), String> {
    let directory = path.with_file_name("");
    // systemd grants this access only when it starts the service.
    let managed = unit.managed_directories();
    let is_granted = managed.iter().any(|(root, _)| directory.starts_with(root))
        || !unit.property("SupplementaryGroups").is_empty()
        || !unit.property("AmbientCapabilities").is_empty();
    if is_granted || !directory.exists() {
        return Ok(());
    }
    let shown = directory.to_string_lossy();
    let group = match unit.property("Group") {
        "" => look_up(user)?.1.to_string(),
        group => group.to_owned(),
    };
    let switch = ["--reuid", user, "--regid", &group, "--init-groups"];
    let test = output_of("setpriv", &[&switch[..], &["test", "-x", &shown]].concat());
    test.map(drop).map_err(|_| {
        format!("{user} can't enter {shown}; correct its permissions, or give another --mount-user")
    })
}
